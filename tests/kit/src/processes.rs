//! Checks on every server process of a run, including those that have exited.
//!
//! Under any fault, a server must exit as `docs/operating/troubleshooting.md` says, must not panic, and must
//! keep its resource use bounded. The checks are read-only and never wait.

use std::path::{Path, PathBuf};

use crate::cluster::Cluster;

/// The only documented exit status that means a bug.
const BROKEN: i32 = 70;
/// The limit on a server's peak resident memory.
const MEMORY_MAX_KIB: u64 = 512 << 10;
/// A generous limit on open connections and files.
const DESCRIPTORS_MAX: usize = 2_000;
/// The disk space allowed on top of ten times the state's size.
const DATA_BESIDE_MAX_BYTES: u64 = 64 << 20;
/// The smallest assumed state size, which also applies before the first snapshot.
const LIVE_MIN_BYTES: u64 = 600 << 10;

/// Returns the unexpected exits, panics and exceeded resource limits of the cluster's servers.
pub fn violations(cluster: &mut Cluster) -> Vec<String> {
    let mut found = Vec::new();
    for number in cluster.running() {
        if cluster.has_ended(number) {
            found.push(format!("server {number} ended by itself"));
        } else {
            let excess = Taken::by(cluster.pid(number)).and_then(Taken::excess);
            found.extend(excess.map(|what| format!("server {number}: {what}")));
        }
    }
    let documented = documented_statuses();
    for ending in &cluster.endings {
        let is_fine = ending.is_kill() || ending.status.code().is_some_and(|code| documented.contains(&code));
        if !is_fine {
            found.push(format!("server {} ended with {}", ending.number, ending.status));
        }
    }
    for number in 0..cluster.servers.len() {
        found.extend(panic_in(&cluster.log(number)).map(|line| format!("server {number}: {line}")));
    }
    for directory in data_directories(cluster.folder()) {
        let (bytes, most) = (bytes_below(&directory), data_max_bytes(&directory));
        if bytes > most {
            found.push(format!("{}: {bytes} bytes of data, at most {most}", directory.display()));
        }
    }
    found
}

/// The data directories below the folder of a cluster: those of its servers, and those of servers that took
/// the place of one.
pub fn data_directories(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let is_one = |file: &std::fs::DirEntry| {
        let name = file.file_name();
        let name = name.to_string_lossy();
        file.path().is_dir() && (name.starts_with("data-") || name.starts_with("new-data-"))
    };
    files.filter(is_one).map(|file| file.path()).collect()
}

/// The size limit of a data directory. The largest snapshot serves as the state's size.
pub fn data_max_bytes(directory: &Path) -> u64 {
    let snapshots = std::fs::read_dir(directory.join("snapshots")).into_iter().flatten().flatten();
    let sizes = snapshots.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len());
    DATA_BESIDE_MAX_BYTES + 10 * sizes.max().unwrap_or_default().max(LIVE_MIN_BYTES)
}

/// The statuses of the table of `docs/operating/troubleshooting.md` with which a sound program ends.
pub fn documented_statuses() -> Vec<i32> {
    let page = crate::tutorial::page("docs/operating/troubleshooting.md");
    let rows = page.lines().skip_while(|line| !line.starts_with("| Exit status |")).skip(2);
    let rows = rows.take_while(|line| line.starts_with('|'));
    let statuses = rows.map(|row| row.split('|').nth(1).unwrap_or_default().trim().parse());
    let statuses: Vec<i32> = statuses.map(|status| status.expect("a row begins with a status")).collect();
    assert!(statuses.contains(&BROKEN), "the table of exit statuses is gone");
    statuses.into_iter().filter(|status| *status != BROKEN).collect()
}

/// The first panic in a log. Ignores panics logged as part of a shutdown, which openraft can cause.
pub fn panic_in(log: &str) -> Option<&str> {
    let panicked = || log.lines().filter(|line| line.contains("panicked at"));
    let ending = log.matches("a panic while the process ends").count();
    let told = log.lines().find(|line| {
        line.contains("a panic: the process ends") || line.contains("a panic in the handling of a request")
    });
    told.or_else(|| panicked().nth(ending))
}

/// The resource use of a running server.
#[derive(Debug, Default, Clone, Copy)]
pub struct Taken {
    /// Peak resident memory.
    pub peak_kib: u64,
    /// Open file descriptors.
    pub descriptors: usize,
}

impl Taken {
    /// Measures a process. `None` if it has exited.
    pub fn by(pid: u32) -> Option<Self> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        let peak_kib = peak.trim().strip_suffix(" kB")?.parse().ok()?;
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
        Some(Self { peak_kib, descriptors })
    }

    /// Describes the use if it exceeds a limit.
    pub fn excess(self) -> Option<String> {
        let is_within = self.peak_kib <= MEMORY_MAX_KIB && self.descriptors <= DESCRIPTORS_MAX;
        (!is_within).then(|| format!("{} KiB at its peak, {} descriptors", self.peak_kib, self.descriptors))
    }
}

/// Sizes of all files below a folder; files come and go meanwhile.
pub fn bytes_below(folder: &Path) -> u64 {
    let Ok(files) = std::fs::read_dir(folder) else { return 0 };
    let size = |file: std::fs::DirEntry| match file.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&file.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    files.flatten().map(size).sum()
}

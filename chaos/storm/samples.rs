//! Samples every server's resource use once a second. The harness's `processes` has the limits.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::processes::{Taken, bytes_below, data_directories};

/// The peak resource use of each server, by the name of its data directory.
#[derive(Default)]
pub struct Samples(Mutex<BTreeMap<String, Taken>>);

impl Samples {
    /// Looks at all servers with data below `folder` again and again, until the task is ended.
    pub async fn watch(&self, folder: &Path) {
        loop {
            for (name, pid) in servers_below(folder) {
                // The process may have just exited.
                let Some(taken) = Taken::by(pid) else { continue };
                let mut seen = self.seen();
                let most = seen.entry(name).or_default();
                most.peak_kib = most.peak_kib.max(taken.peak_kib);
                most.descriptors = most.descriptors.max(taken.descriptors);
            }
            // The sampling interval.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Describes each server that exceeded a limit.
    pub fn violations(&self) -> Vec<String> {
        let excess = |(name, taken): (&String, &Taken)| Some(format!("{name}: {}", taken.excess()?));
        self.seen().iter().filter_map(excess).collect()
    }

    /// The highest memory and descriptor use of any server, and the largest data directory.
    pub fn summary(&self, folder: &Path) -> String {
        let seen = self.seen();
        let memory_kib = seen.values().map(|taken| taken.peak_kib).max().unwrap_or_default();
        let descriptors = seen.values().map(|taken| taken.descriptors).max().unwrap_or_default();
        let data = data_directories(folder).iter().map(|directory| bytes_below(directory)).max();
        let (memory_mib, data_mib) = (memory_kib >> 10, data.unwrap_or_default() >> 20);
        format!("a server took at most {memory_mib} MiB, {descriptors} descriptors, {data_mib} MiB of disk")
    }

    fn seen(&self) -> MutexGuard<'_, BTreeMap<String, Taken>> {
        self.0.lock().expect("no looker panics while it holds the samples")
    }
}

/// The data directory's name and the process id of each server whose data is below `folder`.
fn servers_below(folder: &Path) -> Vec<(String, u32)> {
    let server = |process: std::fs::DirEntry| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let words = std::fs::read_to_string(process.path().join("cmdline")).ok()?;
        let data_dir = words.split('\0').skip_while(|word| *word != "--data-dir").nth(1)?;
        let name = Path::new(data_dir).strip_prefix(folder).ok()?;
        Some((name.display().to_string(), pid))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(server).collect()
}

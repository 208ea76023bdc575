//! What Linux tells about processes and the machine in `/proc`. On other systems every read fails.

use std::time::Duration;
use std::{fs, io};

pub use procfs_core::process::Stat;
use procfs_core::process::Status;
use procfs_core::{ExplicitSystemInfo, FromRead as _, FromReadSI as _, KernelStats};

/// The unit of times in `/proc`, which Linux fixes for all programs.
pub const TICK: Duration = Duration::from_millis(10);

/// The file `stat` of a `process`, which is an id, `self` or `ID/task/THREAD`.
pub fn stat(process: impl std::fmt::Display) -> io::Result<Stat> {
    parse_stat(&fs::read(format!("/proc/{process}/stat"))?)
}

pub fn parse_stat(line: &[u8]) -> io::Result<Stat> {
    Stat::from_read(line).map_err(io::Error::other)
}

/// The start of the machine, in seconds since the Unix epoch.
pub fn boot_seconds() -> Option<u64> {
    // The parser uses these only for other figures.
    let system =
        ExplicitSystemInfo { ticks_per_second: 100, boot_time_secs: 0, page_size: 0, is_little_endian: true };
    Some(KernelStats::from_file("/proc/stat", &system).ok()?.btime)
}

pub fn resident_bytes() -> Option<u64> {
    Some(Status::from_file("/proc/self/status").ok()?.vmrss? << 10)
}

/// Whether this process ignores SIGHUP, as under `nohup`.
pub fn ignores_hangup() -> bool {
    // The lowest bit is signal 1.
    stat("self").is_ok_and(|own| own.sigignore & 1 == 1)
}

/// Differs after each start of the machine.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

pub fn host_name() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_name_with_spaces_and_brackets_does_not_shift_the_fields() {
        let line =
            format!("7 (a) Z (b) S 5 7 6 0 -1 4194304 90 0 0 0 21 8 0 0 20 0 1 0 1234{}", " 0".repeat(30));
        let stat = parse_stat(line.as_bytes()).unwrap();

        assert_eq!((stat.pid, stat.state, stat.ppid, stat.session), (7, 'S', 5, 6));
        assert_eq!((stat.utime, stat.stime, stat.num_threads, stat.starttime), (21, 8, 1, 1234));
        assert!(parse_stat(b"7 (a) S 5").is_err());
    }
}

//! Keeps the directories of ended allocations within a number and a size, on a thread of its own.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use tracing::warn;

use super::config::LaunchConfig;
use super::work_dir::AllocationDir;
use crate::files::{remove_tree, tree_bytes};

/// The pause before failed removals are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

struct Retention {
    count_max: usize,
    bytes_max: u64,
    /// Oldest first, with their sizes.
    kept: VecDeque<(AllocationDir, u64)>,
    bytes: u64,
    not_removed: Vec<PathBuf>,
}

/// Starts the thread. It takes the directories of allocations that have ended, oldest first.
pub(super) fn start(config: &LaunchConfig) -> io::Result<Sender<AllocationDir>> {
    let (sender, ended) = mpsc::channel();
    let mut retention = Retention::new(config.ended_kept, config.ended_kept_bytes);
    std::thread::Builder::new().name("launch-retention".to_owned()).spawn(move || {
        loop {
            match ended.recv_timeout(RETRY_PAUSE) {
                Ok(dir) => retention.add(dir),
                Err(RecvTimeoutError::Timeout) => {
                    retention.not_removed.retain(|path| remove_tree(path).is_err())
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    })?;
    Ok(sender)
}

impl Retention {
    fn new(count_max: usize, bytes_max: u64) -> Self {
        Self { count_max, bytes_max, kept: VecDeque::new(), bytes: 0, not_removed: Vec::new() }
    }

    fn add(&mut self, dir: AllocationDir) {
        if dir.ended_at().is_none() {
            dir.mark_ended();
        }
        self.remove(&dir.scratch());
        let mut bytes = tree_bytes(&dir.0);
        if bytes > self.bytes_max {
            // It would displace all others, and then go itself with the logs that explain its size.
            self.remove(&dir.work());
            bytes = tree_bytes(&dir.0).saturating_sub(tree_bytes(&dir.work()));
        }
        self.bytes += bytes;
        self.kept.push_back((dir, bytes));
        while (self.kept.len() > self.count_max || self.bytes > self.bytes_max)
            && let Some((oldest, bytes)) = self.kept.pop_front()
        {
            self.bytes -= bytes;
            self.remove(&oldest.0);
        }
    }

    fn remove(&mut self, path: &Path) {
        if let Err(error) = remove_tree(path) {
            warn!(path = %path.display(), %error, "files of an ended allocation cannot be removed");
            self.not_removed.push(path.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn the_oldest_go_beyond_either_limit_and_one_that_is_too_large_keeps_its_logs() {
        let base = tempfile::tempdir().unwrap();
        let mut retention = Retention::new(3, 5 << 20);
        let mut end = |name: &str, bytes| {
            let dir = AllocationDir(base.path().join(name));
            dir.create(serde_json::Value::Null).unwrap();
            for (file, bytes) in [("work/result", bytes), ("scratch/state", 9 * MIB), ("stdout.log", 1)] {
                fs::write(dir.0.join(file), vec![1; bytes]).unwrap();
            }
            retention.add(dir);
            let names = fs::read_dir(base.path()).unwrap().map(|entry| entry.unwrap().file_name());
            let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
            names.sort();
            names.concat()
        };
        let kept = [("a", 2 * MIB), ("b", 2 * MIB), ("c", 2 * MIB), ("d", 6 * MIB), ("e", 1)];
        assert_eq!(kept.map(|(name, bytes)| end(name, bytes)), ["a", "ab", "bc", "bcd", "cde"]);
        let exists = ["c/work/result", "c/scratch", "d/work", "d/stdout.log"]
            .map(|file| base.path().join(file).exists());
        assert_eq!(exists, [true, false, false, true]);
    }
}

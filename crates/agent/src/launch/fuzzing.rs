//! The supervisor's messages and the files of a work directory, for `chaos/fuzz/`. Nothing here acts on them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::journal::Processes;
use super::process::log_files;
use super::process::protocol::{Hello, Notice, Open, Request};
use super::work_dir::{AllocationDir, WorkDir};
use slotkeeper_base::fuzzing::is_json;

pub fn is_supervisor_message(line: &[u8]) -> bool {
    is_json::<Open>(line) | is_json::<Hello>(line) | is_json::<Request>(line) | is_json::<Notice>(line)
}

/// Reads `bytes` as each kind of record in the empty directory `dir`.
pub fn is_work_record(dir: &Path, bytes: &[u8]) -> bool {
    for name in ["agent.json", "open", "exit"] {
        fs::write(dir.join(name), bytes).expect("the directory is writable");
    }
    let allocation = AllocationDir(dir.to_owned());
    WorkDir(dir.to_owned()).sessions().is_ok_and(|sessions| !sessions.session_ids.is_empty())
        | allocation.record().is_ok_and(|record| record.allocation.is_some())
        | allocation.has_exited()
        | serde_json::from_slice::<Processes>(bytes).is_ok_and(|record| record.leader.is_some())
}

/// Reads a log in the empty directory `dir` through `index`, where `@` stands for the log's inode. Whatever
/// the index says, the reader must return a part of the log.
pub fn is_log_index(dir: &Path, index: &str) -> bool {
    const LOG: &str = "one\ntwo\nthree\n";
    let path = dir.join("stdout.log");
    fs::write(&path, LOG).expect("the directory is writable");
    let inode = path.metadata().expect("the log exists").ino().to_string();
    fs::write(dir.join("stdout.log.index"), index.replace('@', &inode)).expect("the directory is writable");
    let mut is_used = false;
    for (offset, tail) in [(0, None), (0, Some(2)), (u64::MAX - 1, None)] {
        let piece = log_files::read(&path, offset, tail, true).expect("the log is readable");
        assert!(piece.offset >= offset && LOG.contains(&*String::from_utf8_lossy(&piece.data)), "{piece:?}");
        is_used |= piece.size > LOG.len() as u64;
    }
    is_used
}

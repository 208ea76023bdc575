//! Clock skew injection with libfaketime.
//!
//! A command prefix gives a server the requested clock. The actual skew is read from its log, never assumed.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The library of libfaketime for programs with threads, wherever this machine's architecture has it.
pub fn library() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten().map(|folder| folder.path());
    let mut candidates = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    candidates.find(|candidate| candidate.exists())
}

/// The command prefix that runs a program under these libfaketime settings. File times are not faked.
pub fn words(library: &Path, settings: &[String]) -> Vec<String> {
    let preload = format!("LD_PRELOAD={}", library.display());
    [&["env".to_owned(), preload, "NO_FAKE_STAT=1".to_owned()], settings].concat()
}

/// A program's clock offset in seconds: the last timestamp in its log minus the file's modification time.
/// `None` if no line has a timestamp.
pub fn ahead(log: &Path) -> Option<f64> {
    let text = std::fs::read_to_string(log).ok()?;
    let time = |line: &str| humantime::parse_rfc3339(line.split_whitespace().next()?).ok();
    let told = text.lines().rev().find_map(time)?;
    let written = std::fs::metadata(log).ok()?.modified().ok()?;
    let since = |time: SystemTime| Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs_f64());
    Some(since(told)? - since(written)?)
}

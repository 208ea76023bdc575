//! Files that exist in an allocation's directory before its process starts.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One such file. It may hold a secret, so `Debug` omits its content.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StartFile {
    /// Relative to the allocation's directory, such as `work/train.py`.
    pub(crate) path: PathBuf,
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub(crate) bytes: Vec<u8>,
    pub(crate) mode: u32,
}

impl StartFile {
    /// Creates the file and its parents in `dir`, which no process of the work has touched yet.
    pub(crate) fn create(&self, dir: &Path) -> io::Result<()> {
        if !self.path.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::other("the path leads out of the allocation's directory"));
        }
        let path = dir.join(&self.path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;

        let mut file = File::options().write(true).create_new(true).mode(self.mode & 0o777).open(&path)?;
        file.write_all(&self.bytes)?;
        close_written(file, &path, self.mode);
        Ok(())
    }
}

/// Closes a new file. If it is executable, waits until no process has it open for writing.
///
/// A child that another thread starts inherits the descriptor until its `exec`, and running the file
/// meanwhile fails with `ETXTBSY`. An `flock` lasts exactly as long as those descriptors. Without locks, or
/// after the timeout, the start goes on and reports its own error.
pub(crate) fn close_written(file: File, path: &Path, mode: u32) {
    let is_executable = mode & 0o111 != 0;
    if !is_executable || file.try_lock().is_err() {
        return;
    }
    drop(file);

    let Ok(reader) = File::open(path) else { return };
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while matches!(reader.try_lock_shared(), Err(TryLockError::WouldBlock)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }

    // A child may inherit this descriptor too, and some scripts lock their own file.
    let _closing_also_unlocks = reader.unlock();
}

impl fmt::Debug for StartFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartFile").field("path", &self.path).finish_non_exhaustive()
    }
}

fn to_hex<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(bytes))
}

fn from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    hex::decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_script_runs_although_another_child_inherited_its_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("script");
        let mut file = File::options().write(true).create_new(true).mode(0o755).open(&path).unwrap();
        file.write_all(b"#!/bin/sh\n").unwrap();
        let mut slow_child =
            Command::new("sleep").arg("0.5").stdout(file.try_clone().unwrap()).spawn().unwrap();

        close_written(file, &path, 0o755);
        let ran = Command::new(&path).status();

        slow_child.wait().unwrap();
        assert!(ran.unwrap().success());
    }
}

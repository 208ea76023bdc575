//! Files that exist in an allocation's directory before its process starts.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One such file. It may hold a secret, so `Debug` omits its content.
#[derive(Serialize, Deserialize)]
pub(super) struct StartFile {
    /// Relative to the allocation's directory, such as `work/train.py`.
    pub(super) path: PathBuf,
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub(super) bytes: Vec<u8>,
    pub(super) mode: u32,
}

impl StartFile {
    /// Creates the file and its parents in `dir`, which no process of the work has touched yet.
    pub(super) fn create(&self, dir: &Path) -> io::Result<()> {
        if !self.path.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::other("the path leads out of the allocation's directory"));
        }
        let path = dir.join(&self.path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::options()
            .write(true)
            .create_new(true)
            .mode(self.mode & 0o777)
            .open(path)?
            .write_all(&self.bytes)
    }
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

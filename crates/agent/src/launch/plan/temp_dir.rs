//! The `TMPDIR` of a task.
//!
//! It is not in the work directory, because programs create Unix sockets in it, and the path of a socket has
//! only about 100 bytes.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use slotkeeper_base::files::remove_tree;

use crate::launch::user::{User, as_user};

const PARENT_BYTES_MAX: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TempDir {
    path: PathBuf,
    user: Option<User>,
}

fn name_prefix(supervisor: u32) -> String {
    format!("task-{supervisor:08x}")
}

impl TempDir {
    /// Chooses a name that no other user can guess. The directory does not exist yet.
    pub(crate) fn new(user: Option<User>, supervisor: u32) -> Self {
        // Another user may be unable to enter this process's own `TMPDIR`.
        let own = std::env::temp_dir();
        let is_usable = user.is_none() && own.is_absolute() && own.as_os_str().len() <= PARENT_BYTES_MAX;
        let parent = if is_usable { own } else { "/tmp".into() };

        let (random, ..) = uuid::Uuid::new_v4().as_fields();
        Self { path: parent.join(format!("{}{random:08x}", name_prefix(supervisor))), user }
    }

    /// Removes the empty directories of a dead supervisor. Blocks.
    pub(crate) fn remove_empty(supervisor: u32) {
        let parents = [std::env::temp_dir(), "/tmp".into()];
        let entries = parents.iter().flat_map(fs::read_dir).flatten().flatten();
        let prefix = name_prefix(supervisor);
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)) {
            let remove = || fs::remove_dir(entry.path());
            let _it_is_not_empty =
                remove().or_else(|_| as_user(Some(&User::owner_of(&entry.metadata()?)), remove));
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Also opens it, which may be impossible once it belongs to the work's user.
    pub(crate) fn create(&self) -> io::Result<File> {
        DirBuilder::new().mode(0o700).create(&self.path)?;
        let opened = File::open(&self.path)?;
        if let Some(user) = &self.user {
            std::os::unix::fs::fchown(&opened, Some(user.uid), Some(user.gid))?;
        }
        Ok(opened)
    }

    /// Blocks.
    pub(crate) fn remove(&self) -> io::Result<()> {
        // Most are empty, and need no change of user.
        if fs::remove_dir(&self.path).is_ok() || !self.path.exists() {
            return Ok(());
        }
        as_user(self.user.as_ref(), || remove_tree(&self.path))
    }
}

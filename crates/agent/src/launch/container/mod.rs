//! Containers: the agent's plan of one, and the supervisor's handle of it.
//!
//! crun or runc sets up the namespaces and the mounts (`runtime`). The supervisor then starts the work in
//! them as its own child. So signals, exit statuses, limits and adoption are those of any process.

mod accounts;
pub(super) mod cdi;
pub(super) mod runtime;
mod specification;
pub(super) mod start;

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::root_dir::RootDir;

/// What a supervisor needs to set up a container.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerPlan {
    pub(super) runtime: PathBuf,
    /// Entries of the image cache, the top layer first.
    pub(super) layers: Vec<PathBuf>,
    pub(super) mounts: Vec<Mount>,
    /// The hooks of its devices, as the runtime's specification has them.
    pub(super) hooks: serde_json::Map<String, serde_json::Value>,
    /// The image's user, if the work is to get that user's home directory.
    pub(super) home_of: Option<String>,
    pub(super) code: Option<start::Code>,
}

/// A file or directory of the machine that a container sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mount {
    pub(super) source: PathBuf,
    pub(super) destination: PathBuf,
    pub(super) is_read_only: bool,
}

impl Mount {
    /// A mount that has the same path in the container.
    pub(super) fn writable(path: impl Into<PathBuf>) -> Self {
        let source = path.into();
        Self { destination: source.clone(), source, is_read_only: false }
    }

    /// Like [`Self::writable`], but the container cannot change the files.
    pub(super) fn read_only(path: impl Into<PathBuf>) -> Self {
        Self { is_read_only: true, ..Self::writable(path) }
    }

    /// Reads `SOURCE[:DESTINATION][:ro]`, and checks that the source exists.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let read_only = text.strip_suffix(":ro");
        let paths = read_only.or(text.strip_suffix(":rw")).unwrap_or(text);
        let (source, destination) = paths.split_once(':').unwrap_or((paths, paths));
        let destination = Path::new(destination);
        let is_valid = source.starts_with('/') && destination.is_absolute() && destination.parent().is_some();
        if !is_valid || paths.matches(':').count() > 1 {
            return Err(format!(
                "`{text}` in `mounts` is not `SOURCE[:DESTINATION][:ro]` with absolute paths below `/`"
            ));
        }
        // The agent may lack the right to look, where the launcher's user has it.
        if Path::new(source).try_exists().is_ok_and(|exists| !exists) {
            return Err(format!("`{source}` in `mounts` does not exist"));
        }
        Ok(Self {
            source: source.into(),
            destination: destination.to_owned(),
            is_read_only: read_only.is_some(),
        })
    }
}

/// A container that processes can enter. It ends with this handle and its last process.
pub(super) struct Container {
    /// Of users, mounts and IPC, and perhaps a nested one of users.
    pub(super) namespaces: Vec<File>,
    pub(super) root: RootDir,
    pub(super) home: Option<PathBuf>,
    /// The image's `WORKDIR`, if the command names a file in it.
    pub(super) code_dir: Option<PathBuf>,
    /// Whether `/sys/fs/cgroup` is the slot's cgroup, so that its processes need a namespace of cgroups.
    pub(super) has_cgroup_namespace: bool,
    /// Shared locks, which keep the layers in the cache.
    _layers: Vec<File>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_written_as_for_docker() {
        assert_eq!(Mount::parse("/etc:ro"), Ok(Mount::read_only("/etc")));
        let moved = Mount { destination: "/data".into(), ..Mount::writable("/etc") };
        assert_eq!(Mount::parse("/etc:/data:rw"), Ok(moved));
        for refused in ["etc", "/etc:data", "/etc:/", "/etc:/a:z", "/no/such/folder"] {
            assert!(Mount::parse(refused).is_err(), "{refused}");
        }
    }
}

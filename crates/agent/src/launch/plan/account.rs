//! The name and the home directory of the user that work runs as.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Access, StatVfsMountFlags};

use crate::launch::user::User;

#[derive(Debug, Clone)]
pub(crate) struct Account {
    /// The number, if the system has no name for it.
    pub(crate) name: String,
    pub(crate) home: Option<PathBuf>,
}

impl Account {
    /// `None` is the agent's own user. Blocks.
    pub(crate) fn of(user: Option<&User>) -> Self {
        let uid = user.map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
        let mut account = Self::find(uid).unwrap_or_else(|| Self { name: uid.to_string(), home: None });
        if let (None, Some(home)) = (user, std::env::var_os("HOME")) {
            account.home = Some(home.into());
        }
        account
    }

    /// Blocks.
    pub(crate) fn exists(uid: u32) -> bool {
        Self::find(uid).is_some()
    }

    fn find(uid: u32) -> Option<Self> {
        let uid = uid.to_string();
        // Unlike a statically linked program, `getent` also knows the users of a directory service.
        let found = Command::new("getent").args(["passwd", &uid]).output().ok();
        let found = found.filter(|output| output.status.success()).map(|output| output.stdout);
        let entries = found.or_else(|| std::fs::read("/etc/passwd").ok()).unwrap_or_default();
        let entries = String::from_utf8_lossy(&entries);
        let mut entries = entries.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let fields = entries.find(|fields| fields.get(2) == Some(&uid.as_str()))?;
        Some(Self { name: (*fields.first()?).to_owned(), home: fields.get(5).map(PathBuf::from) })
    }
}

/// Whether work of `user` can write to `home`. The supervisor asks, because its sandbox is that of the work.
pub(crate) fn is_usable_home(home: &Path, user: Option<&User>) -> bool {
    let Some(found) = home.metadata().ok().filter(|found| found.is_dir() && home.is_absolute()) else {
        return false;
    };
    let Some(user) = user else { return rustix::fs::access(home, Access::WRITE_OK).is_ok() };
    let is_mounted_writable =
        rustix::fs::statvfs(home).is_ok_and(|disk| !disk.f_flag.contains(StatVfsMountFlags::RDONLY));
    found.uid() == user.uid && found.mode() & 0o200 != 0 && is_mounted_writable
}

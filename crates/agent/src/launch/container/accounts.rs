//! The users of an image.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::launch::root_dir::RootDir;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Without `NONBLOCK`, a named pipe in the place of a file would wait for ever.
const SAFELY: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY);

/// The lines of `/etc/passwd` or `/etc/group`, by their fields.
fn entries(root: &RootDir, file: &str) -> Vec<Vec<String>> {
    let mut text = String::new();
    let opened = root.open(Path::new(file), OFlags::RDONLY | SAFELY);
    let _no_accounts = opened.and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    text.lines().map(|line| line.split(':').map(str::to_owned).collect()).collect()
}

/// The home directory of the image's `USER`, if the image has one. Its caches and settings are there.
pub(super) fn home_of(root: &RootDir, user: &str) -> Option<PathBuf> {
    let user = user.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
    let is_meant =
        |fields: &Vec<String>| [0, 2].iter().any(|place| fields.get(*place).is_some_and(|own| own == user));
    let home = PathBuf::from(entries(root, "etc/passwd").into_iter().find(is_meant)?.get(5)?);
    root.dir(&home).is_ok().then_some(home)
}

/// Lists the work's ids, unless the image does. `ssh`, `whoami` and many libraries fail without a name.
pub(super) fn add(root: &RootDir, name: &str, (uid, gid): (u32, u32), home: &Path) {
    let user = format!("{name}:x:{uid}:{gid}::{}:/bin/sh", home.display());
    for (file, id, line) in [("etc/passwd", uid, user), ("etc/group", gid, format!("{name}:x:{gid}:"))] {
        if entries(root, file).iter().all(|fields| fields.get(2) != Some(&id.to_string())) {
            let opened =
                root.open(Path::new(file), OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | SAFELY);
            // The launcher may have mounted the machine's own file.
            let _read_only = opened.and_then(|mut file| file.write_all(format!("\n{line}\n").as_bytes()));
        }
    }
}

//! Opens the directory and the output files that a job has named, as the work would: with the rights of its
//! user, and within its container.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::slot::Slot;
use crate::agent::launch::root_dir::RootDir;
use crate::agent::launch::user::as_user;

/// Checks where the process starts, and returns the files that the job names for its standard output and
/// standard error.
pub(super) fn open(slot: &Slot) -> Result<[Option<File>; 2], String> {
    let root = slot.container.as_ref().map(|container| &container.root);
    let failed = |option: &str, path: &Path, error: io::Error| {
        let place = if root.is_some() { " in the container" } else { "" };
        format!("`{option}`: `{}`{place}: {error}", path.display())
    };
    let start = slot.start();
    let paths = &slot.plan.paths;
    if let Some(chdir) = &paths.chdir {
        let enter = || match root {
            Some(root) if paths.creates_chdir => root.create_dir_all(&start).map(drop),
            Some(root) => root.dir(&start).map(drop),
            None => start.join(".").metadata().map(drop),
        };
        as_user(slot.user(), enter).map_err(|error| failed("chdir", chdir, error))?;
    }
    let stream = |stderr: bool, named: &Option<PathBuf>| {
        let Some(path) = named.as_ref().map(|path| start.join(path)) else { return Ok(None) };
        let option = if stderr { "stderr" } else { "stdout" };
        let file =
            as_user(slot.user(), || append_to(root, &path)).map_err(|error| failed(option, &path, error))?;
        // Otherwise `logs` would show nothing, as for a silent process.
        let note = format!("slotkeeper: {option} goes to {}\n", path.display());
        let log =
            File::options().write(true).create(true).truncate(true).mode(0o640).open(slot.dir.log(stderr));
        log.and_then(|mut log| io::Write::write_all(&mut log, note.as_bytes()))
            .map_err(|error| error.to_string())?;
        Ok::<_, String>(Some(file))
    };
    Ok([stream(false, &paths.stdout)?, stream(true, &paths.stderr)?])
}

/// It appends, because other tasks and earlier attempts may have the same file.
fn append_to(root: Option<&RootDir>, path: &Path) -> io::Result<File> {
    let parent = path.parent().unwrap_or(path);
    // Without `NONBLOCK`, opening a named pipe waits for a reader.
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = match root {
        Some(root) => open_in_mount(root, parent, path, flags)?,
        None => {
            fs::create_dir_all(parent)?;
            File::options().append(true).create(true).custom_flags(flags.bits().cast_signed()).open(path)?
        }
    };
    rustix::fs::fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file)
}

/// Refuses a file of the container itself, which would be lost at its end.
fn open_in_mount(root: &RootDir, parent: &Path, path: &Path, flags: OFlags) -> io::Result<File> {
    if rustix::fs::fstat(root.create_dir_all(parent)?)?.st_dev == rustix::fs::fstat(&root.0)?.st_dev {
        return Err(io::Error::other("it is in none of the launcher's `mounts`, and would be lost"));
    }
    root.open(path, flags | OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)
}

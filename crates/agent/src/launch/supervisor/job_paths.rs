//! Opens the directory and the output files that a job has named, as the work would: with the rights of its
//! user, and within its container.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fgetxattr, getxattr};

use super::failure::SpawnError;
use super::output::Destination;
use super::slot::Slot;
use crate::launch::root_dir::RootDir;
use crate::launch::user::as_user;

const LINKS_MAX: usize = 40;
/// In a folder with this attribute, Linux ignores the umask.
const DEFAULT_ACL: &str = "system.posix_acl_default";

/// Checks where the process starts, and returns the files that the job names for its standard output and
/// standard error.
pub(super) fn open(slot: &Slot) -> Result<[Destination; 2], SpawnError> {
    let root = slot.container.as_ref().map(|container| &container.root);
    let failed = |option, path: &Path, error| SpawnError::JobPath {
        option,
        path: path.to_owned(),
        is_in_container: root.is_some(),
        error,
    };
    let start = slot.start_dir();
    let paths = &slot.plan.paths;
    if let Some(chdir) = &paths.chdir {
        let enter = || match root {
            Some(root) if paths.creates_chdir => root.create_dir_all(&start).map(drop),
            Some(root) => root.dir(&start).map(drop),
            None => start.join(".").metadata().map(drop),
        };
        as_user(slot.user(), enter).map_err(|error| failed("chdir", chdir, error))?;
    }
    // The threads of the supervisor share one umask, so the work's own does not apply here.
    let is_private = slot.user().is_some_and(|user| user.has_private_umask);
    let stream = |stderr: bool, named: &Option<PathBuf>| {
        let Some(path) = named.as_ref().map(|path| start.join(path)) else { return Ok(Destination::Log) };
        let option = if stderr { "stderr" } else { "stdout" };
        let open = || match stream_named(&path, root.is_none())? {
            Some(names_stderr) if names_stderr == stderr => Ok(Destination::Log),
            Some(_) => Ok(Destination::OtherStream),
            None => append_to(root, &path, is_private).map(Destination::File),
        };
        let destination = as_user(slot.user(), open).map_err(|error| failed(option, &path, error))?;
        if matches!(destination, Destination::Log) {
            return Ok(destination);
        }

        // Otherwise `logs` would show nothing, as for a silent process.
        let note = format!("slotkeeper: {option} goes to {}\n", path.display());
        let log =
            File::options().write(true).create(true).truncate(true).mode(0o640).open(slot.dir.log(stderr));
        log.and_then(|mut log| io::Write::write_all(&mut log, note.as_bytes()))
            .map_err(SpawnError::Streams)?;
        Ok::<_, SpawnError>(destination)
    };
    Ok([stream(false, &paths.stdout)?, stream(true, &paths.stderr)?])
}

/// Whether a path such as `/dev/stdout` names standard error. Opening it would reach the supervisor's stream.
fn stream_named(path: &Path, follows_links: bool) -> io::Result<Option<bool>> {
    let target_of = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    let steps = if follows_links { LINKS_MAX } else { 1 };
    for path in std::iter::successors(Some(path.to_owned()), target_of).take(steps) {
        let is_any_of = |names: [&str; 3]| names.iter().any(|name| path.starts_with(name));
        if is_any_of(["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"]) {
            return Ok(Some(false));
        }
        if is_any_of(["/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"]) {
            return Ok(Some(true));
        }
        if is_any_of(["/dev/stdin", "/dev/fd", "/proc"]) {
            return Err(io::Error::other("the task has no such stream"));
        }
    }
    Ok(None)
}

/// It appends, because other tasks and earlier attempts may have the same file.
fn append_to(root: Option<&RootDir>, path: &Path, is_private: bool) -> io::Result<File> {
    let parent = path.parent().unwrap_or(path);
    // Without `NONBLOCK`, opening a named pipe waits for a reader.
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = match root {
        Some(root) => {
            let is_new = root.open(path, flags | OFlags::WRONLY).is_err();
            let file = open_in_mount(root, parent, path, flags)?;
            let has_default_acl =
                || root.dir(parent).is_ok_and(|dir| fgetxattr(dir, DEFAULT_ACL, &mut [0; 0]).is_ok());
            if is_new && is_private && !has_default_acl() {
                file.set_permissions(fs::Permissions::from_mode(0o600))?;
            }
            file
        }
        None => {
            let folder = parent.ancestors().find(|folder| folder.exists()).unwrap_or(parent);
            let has_default_acl = || getxattr(folder, DEFAULT_ACL, &mut [0; 0]).is_ok();
            let mode = if is_private && !has_default_acl() { 0o700 } else { 0o777 };

            fs::DirBuilder::new().recursive(true).mode(mode).create(parent)?;
            let mut options = File::options();
            options.append(true).create(true).mode(mode & 0o666);
            options.custom_flags(flags.bits().cast_signed()).open(path)?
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

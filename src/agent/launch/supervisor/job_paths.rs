//! Opens the directory and the output files that a job has named, with the rights of the work's user.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::OFlags;

use crate::agent::launch::protocol::Plan;
use crate::agent::launch::user::as_user;
use crate::agent::launch::work_dir::AllocationDir;

/// Where the process starts, and its standard output and standard error.
pub(super) fn open(plan: &Plan, dir: &AllocationDir) -> Result<(PathBuf, [Stdio; 2]), String> {
    let failed =
        |option: &str, path: &Path, error: io::Error| format!("`{option}`: `{}`: {error}", path.display());
    let mut start = dir.work();
    if let Some(chdir) = &plan.paths.chdir {
        start = start.join(chdir);
        let entered = as_user(plan.user.as_ref(), || start.join(".").metadata());
        entered.map_err(|error| failed("chdir", chdir, error))?;
    }
    let stream = |stderr: bool, named: &Option<PathBuf>| {
        let Some(path) = named.as_ref().map(|path| start.join(path)) else { return Ok(Stdio::piped()) };
        let option = if stderr { "stderr" } else { "stdout" };
        let file =
            as_user(plan.user.as_ref(), || append_to(&path)).map_err(|error| failed(option, &path, error))?;
        // Otherwise `logs` would show nothing, as for a silent process.
        let note = format!("slotkeeper: {option} goes to {}\n", path.display());
        let log = File::options().write(true).create(true).truncate(true).mode(0o640).open(dir.log(stderr));
        log.and_then(|mut log| io::Write::write_all(&mut log, note.as_bytes()))
            .map_err(|error| error.to_string())?;
        Ok::<_, String>(file.into())
    };
    let streams = [stream(false, &plan.paths.stdout)?, stream(true, &plan.paths.stderr)?];
    Ok((start, streams))
}

/// It appends, because other tasks and earlier attempts may have the same file.
fn append_to(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Without `NONBLOCK`, opening a named pipe waits for a reader.
    let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed();
    let file = File::options().append(true).create(true).custom_flags(flags).open(path)?;
    rustix::fs::fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file)
}

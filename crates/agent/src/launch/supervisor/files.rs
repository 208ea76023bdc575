//! Creates the directory of an allocation, and fills it before the work starts.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::failure::SpawnError;
use super::process::SupervisedProcess;
use super::reuse::{Directory, Folder, Parts};
use super::unpack;
use crate::launch::journal::Processes;
use crate::launch::plan::temp_dir::TempDir;
use crate::launch::process::log_files;
use crate::launch::results::{survey, undeclared};
use crate::launch::shared_folder::SharedFolder;
use crate::launch::work_dir::boot_id;

/// Takes the directory in `parts`, or creates one. Returns the shared folder that it shows, if any.
pub(super) fn create(
    process: &SupervisedProcess,
    parts: &mut Parts,
) -> Result<Option<Arc<SharedFolder>>, SpawnError> {
    let SupervisedProcess { plan, dir, .. } = process;
    let not_created = |error| SpawnError::Directory(dir.0.clone(), error);
    let processes = Processes {
        cgroup: process.cgroup.clone(),
        leader: None,
        boot_id: boot_id(),
        temp_dir: process.temp_dir.clone(),
    };

    parts.directory = parts.directory.take().and_then(|directory| directory.rename(dir));
    if parts.directory.is_none() {
        dir.create().map_err(not_created)?;
    }
    dir.mark_prepared(&plan.allocation, &processes, plan.user.as_ref()).map_err(not_created)?;
    if parts.directory.is_some() {
        return Ok(None);
    }

    // The logs belong to the first state of a directory that later tasks may get.
    if process.reuse_key.is_some() && plan.may_stay_empty() {
        let create_log = |stderr| log_files::create(&dir.log(stderr)).map(drop);
        [false, true].into_iter().try_for_each(create_log).map_err(not_created)?;
        parts.directory = Some(Directory::open(dir).map_err(not_created)?);
    }
    if plan.has_upload_and_results() {
        survey::note_unpacking(dir).map_err(not_created)?;
    }
    if plan.container.is_some() {
        fs::create_dir(dir.container()).map_err(not_created)?;
    }

    let shared_folder = fill(process)?;
    parts.directory.iter_mut().for_each(Directory::note_first_state);
    note_upload(process)?;
    Ok(shared_folder)
}

/// Puts the files of the work into its directory, and gives them to the work's user.
fn fill(process: &SupervisedProcess) -> Result<Option<Arc<SharedFolder>>, SpawnError> {
    let SupervisedProcess { plan, dir, .. } = process;
    let mut time = unpack::just_now();
    for file in &plan.files {
        // Clients send the oldest file first, and `make` compares the times.
        time.tv_nsec += 100_000;
        let created = file.create(&dir.0).and_then(|()| unpack::set_time(&dir.0.join(&file.path), time));
        created.map_err(|error| SpawnError::File(file.path.clone(), error))?;
    }

    let shared_folder = process.shared_folders.mount(plan, dir);
    let unpacked = if shared_folder.is_some() { Vec::new() } else { unpack::unpack_upload(plan, dir)? };

    if let Some(user) = &plan.user {
        let files = plan.files.iter().map(|file| &file.path).chain(&unpacked).map(PathBuf::as_path);
        let container_dir = plan.container.as_ref().map(|_| dir.container());
        let container_dir = container_dir.as_deref().and_then(Path::file_name).map(Path::new);
        let given = dir.give_to(user, files.chain(container_dir)).and_then(|()| dir.admit_users());
        given.map_err(|error| SpawnError::Owner(user.uid, error))?;
    }
    Ok(shared_folder)
}

/// Records what tells the files of the upload from those that the task is going to write.
fn note_upload(SupervisedProcess { plan, dir, .. }: &SupervisedProcess) -> Result<(), SpawnError> {
    if plan.has_upload_and_results() {
        survey::list_uploaded(dir, &plan.results).map_err(SpawnError::UploadList)
    } else if plan.is_task && plan.has_upload() {
        undeclared::note_unpacked(dir).map_err(SpawnError::Record)
    } else {
        Ok(())
    }
}

/// Creates the directory that a build fills. Returns a shared lock, which keeps the entry in the cache.
pub(super) fn open_environment(
    SupervisedProcess { plan, dir, .. }: &SupervisedProcess,
) -> io::Result<Option<File>> {
    let Some(setup) = &plan.setup else { return Ok(None) };
    let lock = File::open(&setup.entry)?;
    lock.lock_shared()?;

    if setup.built_for.is_some() {
        DirBuilder::new().recursive(true).mode(0o700).create(setup.dir())?;
        if let Some(user) = &plan.user {
            // The inner one first, because the outer one is closed to this process afterwards.
            for path in [setup.dir(), setup.tree()] {
                std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid))?;
            }
        }
    }
    if let Some(log) = &setup.log {
        fs::hard_link(log, dir.setup_log())?;
    }
    Ok(Some(lock))
}

pub(super) fn create_temp_dir(wanted: &TempDir) -> Option<(TempDir, Folder)> {
    let mut folder = wanted.create().and_then(Folder::new).ok()?;
    folder.note_first_state(wanted.path());
    Some((wanted.clone(), folder))
}

//! Finds the files that a task has written although it declares no result.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use slotkeeper_api::workload::launch_terms::submitted_files;
use slotkeeper_api::workload::output::Process;

use super::search::{DEPTH_MAX, FILES_MAX};
use super::survey::Survey;
use crate::launch::journal::Record;
use crate::launch::process::protocol::End;
use crate::launch::user::as_known_owner;
use crate::launch::work_dir::AllocationDir;

/// Stored new files of a task that declares no result.
const BYTES_MAX: u64 = 64 << 20;
const TOO_MANY: &str = "its new files exceed 64 MiB or 10000 files, so the largest stay only on its machine, and are lost if a pool stops it; use `submit --result`";
const UNPACKED: &str = "unpacked";
/// Python writes this folder beside every module that it imports.
const PYTHON_CACHE: &str = "__pycache__";

/// Marks the moment between the unpacking of an upload and the start of the task. Blocks.
pub(in crate::launch) fn note_unpacked(dir: &AllocationDir) -> io::Result<()> {
    File::create(dir.0.join(UNPACKED)).map(drop)
}

/// Notes in `process` what [`survey`] has found.
pub(super) fn describe(found: &Survey, process: &mut Process) {
    process.has_new_files = !found.files.is_empty() || found.is_incomplete;
    if found.is_incomplete && process.warnings.iter().all(|warning| warning != TOO_MANY) {
        process.warnings.push(TOO_MANY.to_owned());
    }
}

/// The smallest new files that fit the limits. Blocks.
pub(super) fn survey(dir: &AllocationDir) -> Survey {
    survey_with(dir, &dir.record().unwrap_or_default())
}

/// The same, for a caller that has read the journal.
pub(super) fn survey_with(dir: &AllocationDir, record: &Record) -> Survey {
    let mut found = new_files(dir, record);
    found.sort_unstable();

    let mut survey = Survey::default();
    for (bytes, path) in found {
        let fits = survey.files.len() < FILES_MAX && survey.bytes + bytes <= BYTES_MAX;
        match path.into_os_string().into_string() {
            Ok(path) if fits => {
                survey.bytes += bytes;
                survey.files.insert(path, false);
            }
            _ => survey.is_incomplete = true,
        }
    }
    survey
}

/// Each with its size. The search stops after one more than the limit.
fn new_files(dir: &AllocationDir, Record { allocation, user, end, .. }: &Record) -> Vec<(u64, PathBuf)> {
    let work = dir.work();
    let unpacked = dir.0.join(UNPACKED).metadata().ok();
    let search = || {
        let mut found = Vec::new();
        let mut folders = vec![PathBuf::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(work.join(&folder)).into_iter().flatten().flatten() {
                let Ok(file) = entry.metadata() else { continue };
                let path = folder.join(entry.file_name());
                if file.is_dir() && entry.file_name() != PYTHON_CACHE && path.iter().count() < DEPTH_MAX {
                    folders.push(path);
                } else if file.is_file() && unpacked.as_ref().is_none_or(|mark| is_written_after(&file, mark))
                {
                    found.push((file.len(), path));
                }
                if found.len() > FILES_MAX {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    };

    let files = allocation.as_ref().and_then(|allocation| submitted_files(allocation).ok());
    let may_have_any = files.is_some_and(|files| files.results.is_empty());
    let mut found = if may_have_any {
        as_known_owner(&work, user.as_ref(), search).unwrap_or_default()
    } else {
        Vec::new()
    };
    // The unpacking may have failed before the mark was made.
    if !found.is_empty() && matches!(end, Some((End::NotStarted(_), _))) {
        found.clear();
    }
    found
}

/// A file system's clock is coarse. Within one tick, only a write leaves a file's two times equal, because
/// the unpacking sets the time of modification.
fn is_written_after(file: &Metadata, mark: &Metadata) -> bool {
    let changed_at = (file.ctime(), file.ctime_nsec());
    let marked_at = (mark.ctime(), mark.ctime_nsec());
    changed_at > marked_at || (changed_at == marked_at && changed_at == (file.mtime(), file.mtime_nsec()))
}

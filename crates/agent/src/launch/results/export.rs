//! Copies what a task has left in its container to its working directory, because the container ends with it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags};
use slotkeeper_api::workload::work_files::in_work_dir;

use super::super::root_dir::RootDir;
use super::super::user::as_owner;
use super::super::work_dir::AllocationDir;
use super::search::{FILES_MAX, search};

const PROBLEMS: &str = "export-problems";
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Copies the results, and all that the task has written below `start`, the directory in which it ran.
/// Blocks.
pub(in crate::launch) fn export(
    dir: &AllocationDir,
    root: &RootDir,
    start: &Path,
    patterns: &[String],
) -> io::Result<()> {
    let top = Path::new("/");
    let has_run_outside = !start.starts_with(dir.work());
    if !has_run_outside && !patterns.iter().any(|pattern| pattern.starts_with('/')) {
        return Ok(());
    }

    // On a full disk, no record could be written afterwards.
    dir.write_note(PROBLEMS, &["the results could not be copied out of the container"])?;
    let problems = as_owner(&dir.work(), || {
        let mut export =
            Export { work: RootDir(File::open(dir.work())?), done: BTreeSet::new(), problems: Vec::new() };
        if has_run_outside && start != top {
            export.copy_matches(&RootDir(File::open(dir.container().join("upper"))?), start, "", "");
            // The patterns find what is missing of the results.
            if !patterns.is_empty() {
                export.problems.clear();
            }
        }
        for pattern in patterns {
            if pattern.starts_with('/') {
                export.copy_matches(root, top, pattern.trim_start_matches('/'), &in_work_dir("/"));
            } else if has_run_outside {
                export.copy_matches(root, start, pattern, "");
            }
        }
        Ok(export.problems)
    })?;
    dir.write_note(PROBLEMS, &problems)
}

pub(super) fn problems(dir: &AllocationDir) -> Vec<String> {
    dir.read_note(PROBLEMS).unwrap_or_default()
}

struct Export {
    work: RootDir,
    done: BTreeSet<PathBuf>,
    problems: Vec<String>,
}

impl Export {
    fn copy_matches(&mut self, root: &RootDir, from: &Path, pattern: &str, to: &str) {
        let open = |path: &Path| {
            let path = from.join(path);
            if KERNEL_DIRS.iter().any(|dir| path.starts_with(dir)) {
                return Err(rustix::io::Errno::NOENT.into());
            }
            root.open(&path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)
        };
        let found = search(&open, pattern);
        self.problems.extend(found.errors);
        if found.files.len() > FILES_MAX {
            self.problems.push(format!("at most {FILES_MAX} files are copied out of a container"));
        }

        for path in found.files.keys() {
            if let Err(error) =
                open(Path::new(path)).and_then(|file| self.copy(file, Path::new(to).join(path)))
            {
                self.problems.push(format!("`{path}` cannot be copied out of the container: {error}"));
            }
        }
    }

    fn copy(&mut self, mut source: File, target: PathBuf) -> io::Result<()> {
        if self.done.contains(&target) {
            return Ok(());
        }
        let parent = self.work.create_dir_all(target.parent().unwrap_or(&target))?;
        let name = target.file_name().unwrap_or_default();
        let remove = || rustix::fs::unlinkat(&parent, name, AtFlags::empty());
        let _usually_missing = remove();

        // A hard link needs no space.
        let descriptor = format!("/proc/self/fd/{}", source.as_raw_fd());
        if rustix::fs::linkat(CWD, descriptor, &parent, name, AtFlags::SYMLINK_FOLLOW).is_err() {
            let mut copy = self.work.open(&target, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
            io::copy(&mut source, &mut copy).inspect_err(|_| _ = remove())?;
            copy.set_permissions(source.metadata()?.permissions())?;
        }
        self.done.insert(target);
        Ok(())
    }
}

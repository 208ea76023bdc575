//! Ends the overlay of a task, and keeps all that the task has written, moved or linked.
//!
//! The overlay copies an uploaded file into the task's own directory at any change, also at one that changes
//! nothing. That is how this module keeps files.

use std::fs::{self, File, FileType};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, lchown};
use std::path::{Path, PathBuf};

use slotkeeper_base::files::remove_tree;

use crate::launch::kernel;
use crate::launch::results::{files, survey};
use crate::launch::user::as_owner;
use crate::launch::work_dir::AllocationDir;

/// The attribute of a directory that the task has renamed. Its files are still in the shared folder.
const REDIRECT: &str = "trusted.overlay.redirect";

/// Does nothing without an overlay. No process of the task may be left. Blocks.
pub(in crate::launch) fn unmount(dir: &AllocationDir, uploaded_links: &[PathBuf]) -> io::Result<()> {
    if !dir.overlay().exists() {
        return Ok(());
    }

    let work = dir.work();
    let unchanged = survey::copy_up_results(dir);
    // From here on, the path shows only the task's own files, and the descriptor still shows the overlay.
    let overlay = File::open(&work);
    kernel::unmount(&work)?;

    let own = entries_below(&work, Path::new(""));
    let is_moved = |path: &&PathBuf| rustix::fs::lgetxattr(work.join(path), REDIRECT, &mut [0_u8; 0]).is_ok();
    let moved: Vec<_> = paths_of(&own, FileType::is_dir).filter(is_moved).collect();
    let own_links: Vec<_> = paths_of(&own, FileType::is_symlink).collect();
    let kept = overlay.and_then(|overlay| {
        let view = PathBuf::from(format!("/proc/self/fd/{}/.", overlay.as_raw_fd()));
        as_owner(&work, || {
            moved.iter().try_for_each(|top| keep_tree(&view, top))?;
            own_links.iter().try_for_each(|link| keep_target(&view, &work, link))?;
            // A file that the task has written may be reached through one of these.
            uploaded_links.iter().for_each(|link| drop(lchown(view.join(link), None, None)));
            Ok(())
        })
    });
    remove_tree(&dir.overlay())?;

    as_owner(&work, || {
        let leads_nowhere = |link: &&PathBuf| !own_links.contains(link) && !work.join(link).exists();
        // The overlay has put a device in the place of each deleted file.
        for path in
            paths_of(&own, FileType::is_char_device).chain(uploaded_links.iter().filter(leads_nowhere))
        {
            let _its_folder_is_read_only = fs::remove_file(work.join(path));
        }
        Ok(())
    })?;
    kept.and(survey::list_uploaded_again(dir, &unchanged?))
}

/// By their paths in `root`. It follows no link.
fn entries_below(root: &Path, top: &Path) -> Vec<(PathBuf, FileType)> {
    let mut found = Vec::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder)).into_iter().flatten().flatten() {
            let Ok(kind) = entry.file_type() else { continue };
            let path = folder.join(entry.file_name());
            if kind.is_dir() {
                folders.push(path.clone());
            }
            found.push((path, kind));
        }
    }
    found
}

fn paths_of(
    entries: &[(PathBuf, FileType)],
    is_meant: fn(&FileType) -> bool,
) -> impl Iterator<Item = &PathBuf> {
    entries.iter().filter(move |(_, kind)| is_meant(kind)).map(|(path, _)| path)
}

fn keep_tree(view: &Path, top: &Path) -> io::Result<()> {
    entries_below(view, top).iter().try_for_each(|(path, _)| lchown(view.join(path), None, None))
}

/// A link that leads nowhere, or out of `work`, has nothing to keep.
fn keep_target(view: &Path, work: &Path, link: &Path) -> io::Result<()> {
    let target = fs::read_link(work.join(link))?;
    let Ok(file) = files::open(view, target.strip_prefix(work).unwrap_or(link)) else { return Ok(()) };
    file.set_permissions(file.metadata()?.permissions())
}

//! Helpers for whole directories, shared by several test programs.

use std::path::Path;

/// Copies all files below a directory, as they are at one moment.
///
/// A running store writes in the background. A copy with one file from before such a write and one from after
/// it is a state that no crash leaves, so the copy is repeated until the source has not changed under it.
pub fn copy_directory(from: &Path, to: &Path) {
    for _ in 0..100 {
        copy_files(from, to);
        if is_copied(from, to) {
            return;
        }
    }
    panic!("{} never stops changing", from.display());
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let path = file.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_files(&path, &target);
        } else {
            std::fs::copy(&path, &target).unwrap();
        }
    }
}

fn is_copied(from: &Path, to: &Path) -> bool {
    std::fs::read_dir(from).unwrap().all(|file| {
        let path = file.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            is_copied(&path, &target)
        } else {
            std::fs::read(&path).ok() == std::fs::read(&target).ok()
        }
    })
}

//! A private file system in a file, for faults that a shared disk does not allow.
//!
//! Servers reach their data directories through symbolic links, so the disk can be removed, repaired and put
//! back. Dropping the value removes it, even under running servers.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use tempfile::TempDir;

use super::loop_device::{self, Mounted, run, text};

const IMAGE_BYTES: u64 = 256 << 20;

pub struct SmallDisk {
    /// Declared before `room`, so that it is unmounted before the directory is removed.
    mounted: Option<Mounted>,
    room: TempDir,
}

impl SmallDisk {
    /// Makes a disk and puts these data directories, which must not be there yet, on it.
    pub fn under(data_dirs: &[PathBuf]) -> Self {
        let room = tempfile::tempdir().unwrap();
        let disk = Self { mounted: None, room };
        loop_device::make_image(&disk.path("disk.img"), IMAGE_BYTES).unwrap();
        let disk = disk.put_back("disk.img");
        for data_dir in data_dirs {
            let target = disk.path("mounted").join(data_dir.file_name().unwrap());
            std::fs::create_dir(&target).unwrap();
            symlink(target, data_dir).unwrap();
        }
        disk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.room.path().join(name)
    }

    fn put_back(mut self, image: &str) -> Self {
        self.mounted = Some(Mounted::new(&self.path(image), self.path("mounted")).unwrap());
        self
    }

    /// What the kernel does after an error of the file system's own: every further write is refused.
    pub fn turn_read_only(&self) {
        run("mount", &["-o", "remount,abort", text(&self.path("mounted"))]).unwrap();
    }

    /// Takes the disk away from servers that have ended, repairs it and puts it back.
    pub fn repair(mut self) -> Self {
        self.mounted = None;
        run("e2fsck", &["-fy", text(&self.path("disk.img"))]).unwrap();
        self.put_back("disk.img")
    }

    /// Copies the disk image, without data that is only in the page cache.
    pub fn copy_what_is_durable(&self) {
        run("cp", &["--sparse=always", text(&self.path("disk.img")), text(&self.path("copy.img"))]).unwrap();
    }

    /// Replaces the disk with that copy, as after a power cut. No server may be running.
    pub fn go_on_with_the_copy(mut self) -> Self {
        self.mounted = None;
        std::fs::rename(self.path("copy.img"), self.path("disk.img")).unwrap();
        self.repair()
    }
}

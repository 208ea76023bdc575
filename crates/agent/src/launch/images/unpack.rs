//! Unpacks one layer of an image into a directory that an overlay can use.
//!
//! The archive comes from a user. The kernel resolves each directory within the layer's root, and the last
//! part of a name is never followed. All files get the unpacking user as their owner. Device nodes, extended
//! attributes and the bits for setuid and setgid are left out.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use tar::EntryType;

use crate::launch::kernel;
use crate::launch::root_dir::RootDir;
use crate::launch::supervisor::unpack::{Bounded, HEADERS_BYTES_MAX};

const BUFFER_BYTES: usize = 256 << 10;
const PATH_PARTS_MAX: usize = 256;
/// What each entry counts as beside its content, so that the budget also bounds their number.
const ENTRY_BYTES: u64 = 4096;
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";

/// The content tells the compression, because media types are often wrong.
fn decompressed(blob: File) -> io::Result<Box<dyn Read>> {
    let mut blob = BufReader::with_capacity(BUFFER_BYTES, blob);
    Ok(match blob.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(blob)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::with_buffer(blob)?)
        }
        _ => Box::new(blob),
    })
}

/// Asks `reserve` for the room of each entry before it is written. Returns whether the layer hides all lower
/// ones, which an overlay cannot express.
pub(super) fn unpack(
    blob: File,
    root: File,
    reserve: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<bool> {
    let left = Cell::new(HEADERS_BYTES_MAX);
    let mut archive =
        tar::Archive::new(Bounded(BufReader::with_capacity(BUFFER_BYTES, decompressed(blob)?), &left));
    let mut layer = Layer { root: RootDir(root), reserve, hides_lower: false };
    for entry in archive.entries()? {
        let mut entry = entry?;
        left.set(entry.size().saturating_add(HEADERS_BYTES_MAX));
        let name = entry.path()?.into_owned();
        let added = inside(&name).and_then(|path| layer.add(&path, &mut entry));
        added.map_err(|error| io::Error::new(error.kind(), format!("{error}, at {name:?}")))?;
    }
    Ok(layer.hides_lower)
}

/// An absolute name starts at the layer's root.
fn inside(name: &Path) -> io::Result<PathBuf> {
    if name.components().any(|part| part == Component::ParentDir)
        || name.components().count() > PATH_PARTS_MAX
    {
        return Err(io::Error::other(format!("a name has `..`, or more than {PATH_PARTS_MAX} parts")));
    }
    Ok(name.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

struct Layer<'a> {
    root: RootDir,
    reserve: &'a mut dyn FnMut(u64) -> io::Result<()>,
    hides_lower: bool,
}

impl Layer<'_> {
    fn add(&mut self, path: &Path, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
        (self.reserve)(entry.size().saturating_add(ENTRY_BYTES))?;
        let kind = entry.header().entry_type();
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
        if kind == EntryType::XGlobalHeader {
            return Ok(());
        }
        let dir = self.directory(parent)?;
        if name.as_bytes() == OPAQUE {
            self.hides_lower |= parent.as_os_str().is_empty();
            return kernel::make_opaque(&dir);
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT) {
            return self.hide(&dir, parent, Path::new(OsStr::from_bytes(hidden)));
        }
        let name = Path::new(name);
        let mode = entry.header().mode()? & 0o1777;
        if kind.is_dir() {
            // The owner must be able to fill it, and to remove it.
            return Ok(rustix::fs::fchmod(
                self.create_dir(&dir, path, name)?,
                Mode::from_raw_mode((mode | 0o700) as _),
            )?);
        }
        remove(&dir, name)?;
        let target = || Ok::<_, io::Error>(entry.link_name()?.unwrap_or_default().into_owned());
        match kind {
            EntryType::Symlink => Ok(rustix::fs::symlinkat(target()?, &dir, name)?),
            EntryType::Link => self.link(&inside(&target()?)?, &dir, name),
            EntryType::Fifo => kernel::create_node(&dir, name, false),
            EntryType::Char | EntryType::Block => Ok(()),
            // The work has no capability with which root reads any file.
            _ => write(entry, &dir, name, Mode::from_raw_mode((mode | 0o400) as _)),
        }
    }

    /// An archive need not list the directories of its files.
    fn directory(&mut self, path: &Path) -> io::Result<File> {
        match (self.root.dir(path), path.parent().zip(path.file_name())) {
            (Err(_), Some((parent, name))) => {
                (self.reserve)(ENTRY_BYTES)?;
                let dir = self.directory(parent)?;
                self.create_dir(&dir, path, Path::new(name))
            }
            (opened, _) => opened,
        }
    }

    fn create_dir(&self, dir: &File, path: &Path, name: &Path) -> io::Result<File> {
        let found = kernel::type_of(dir, name)?;
        if found != Some(FileType::Directory) {
            remove(dir, name)?;
            rustix::fs::mkdirat(dir, name, Mode::from_raw_mode(0o755))?;
        }
        let created = self.root.dir(path)?;
        // What it replaces has hidden the lower layers.
        if found.is_some_and(|found| found != FileType::Directory) {
            kernel::make_opaque(&created)?;
        }
        Ok(created)
    }

    /// A whiteout applies only to lower layers.
    fn hide(&self, dir: &File, parent: &Path, name: &Path) -> io::Result<()> {
        // Names with a second prefix are the bookkeeping of aufs.
        if name.file_name().is_none_or(|name| name.as_bytes().starts_with(WHITEOUT)) {
            return Ok(());
        }
        match kernel::type_of(dir, name)? {
            None => kernel::create_node(dir, name, true),
            Some(FileType::Directory) => kernel::make_opaque(&self.root.dir(&parent.join(name))?),
            Some(_) => Ok(()),
        }
    }

    fn link(&self, target: &Path, dir: &File, name: &Path) -> io::Result<()> {
        let (parent, existing) = target.parent().zip(target.file_name()).unwrap_or((target, OsStr::new("")));
        let linked = self
            .root
            .dir(parent)
            .and_then(|from| Ok(rustix::fs::linkat(from, existing, dir, name, AtFlags::empty())?));
        linked.map_err(|error| {
            io::Error::other(format!("a hard link needs {target:?} in its own layer: {error}"))
        })
    }
}

fn remove(dir: &File, name: &Path) -> io::Result<()> {
    match kernel::type_of(dir, name)? {
        None => Ok(()),
        Some(FileType::Directory) => std::fs::remove_dir_all(
            Path::new("/proc/thread-self/fd").join(dir.as_raw_fd().to_string()).join(name),
        ),
        Some(_) => Ok(rustix::fs::unlinkat(dir, name, AtFlags::empty())?),
    }
}

fn write(entry: &mut tar::Entry<'_, impl Read>, dir: &File, name: &Path, mode: Mode) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(dir, name, flags, mode)?);
    let capacity = usize::try_from(entry.size()).unwrap_or(usize::MAX).min(BUFFER_BYTES);
    let mut writer = io::BufWriter::with_capacity(capacity, &file);
    if io::copy(entry, &mut writer)? != entry.size() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    writer.into_inner()?;
    // Whatever the umask.
    rustix::fs::fchmod(&file, mode)?;
    // Python compares it with that in its compiled files.
    let modified = UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime().unwrap_or(0)));
    file.set_modified(modified.unwrap_or(UNIX_EPOCH))
}

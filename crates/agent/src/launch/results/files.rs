//! Reads files of a working directory, and nothing outside it.
//!
//! The work can change the directory at any time. So each part of a path is opened from its parent's
//! descriptor, and the kernel never follows a link or `..`. `openat2` would do the same, but systemd's
//! `RestrictSUIDSGID=` forbids it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags};
use slotkeeper_api::workload::output::{
    FILE_PIECE_BYTES, FILES_PER_PAGE, FileEntry, FileKind, FileListing, LISTED_CONTENT_BYTES,
};

use crate::launch::process::log_files::read_at;

const LINKS_MAX: usize = 40;
/// Each level takes a descriptor.
const DEPTH_MAX: usize = 64;

pub(in crate::launch) fn open(top: &Path, path: &Path) -> io::Result<File> {
    // Without `NONBLOCK`, opening a named pipe waits for a writer.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let outside = || io::Error::other("it leads out of the working directory");
    let root = rustix::fs::open(top, flags, Mode::empty())?;
    let (mut below, mut links) = (Vec::new(), 0);
    let mut parts: Vec<OsString> = path.iter().rev().map(OsString::from).collect();
    while let Some(part) = parts.pop() {
        let parent = below.last().unwrap_or(&root);
        if links > LINKS_MAX || below.len() >= DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it has more than {LINKS_MAX} links or {DEPTH_MAX} levels"
            )));
        } else if part == "/" {
            return Err(outside());
        } else if part == ".." {
            below.pop().ok_or_else(outside)?;
        } else if let Ok(target) = rustix::fs::readlinkat(parent, &part, Vec::new()) {
            let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
            if target.is_absolute() {
                below.clear();
            }
            parts.extend(target.strip_prefix(top).unwrap_or(&target).iter().rev().map(OsString::from));
            links += 1;
        } else if part != "." {
            let opened = rustix::fs::openat(parent, &part, flags, Mode::empty())?;
            below.push(opened);
        }
    }
    Ok(below.pop().unwrap_or(root).into())
}

pub(super) fn at(path: &str, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("`{}`: {error}", path.escape_debug()))
}

pub(super) fn version_of(found: &Metadata) -> u64 {
    let facts = [found.ino(), found.len(), found.mtime().cast_unsigned(), found.mtime_nsec().cast_unsigned()];
    crc32c::crc32c(facts.map(u64::to_le_bytes).as_flattened()).into()
}

fn entry(name: String, found: &Metadata) -> FileEntry {
    let kind = match found.file_type() {
        kind if kind.is_file() => FileKind::File,
        kind if kind.is_dir() => FileKind::Directory,
        _ => FileKind::Other,
    };

    let mut entry = FileEntry::new(name, kind);
    entry.size = found.len();
    entry.executable = found.mode() & 0o100 != 0;
    entry.version = version_of(found);
    entry
}

/// A directory's listing has only the names for which `is_shown` holds.
pub(super) fn list(
    top: &Path,
    path: &str,
    cursor: Option<&str>,
    is_shown: &(dyn Fn(&str) -> bool + Sync),
) -> io::Result<FileListing> {
    let opened = open(top, Path::new(path)).map_err(|error| at(path, error))?;
    let name = Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut listing = FileListing::default();
    listing.file = entry(name, &opened.metadata()?);
    if listing.file.kind == FileKind::File && listing.file.size <= LISTED_CONTENT_BYTES {
        // After an error or a change, the reader asks for the content, and learns the cause.
        let content = read_at(&opened, 0, LISTED_CONTENT_BYTES + 1).unwrap_or_default();
        listing.content = if content.len() as u64 == listing.file.size { content } else { Vec::new() };
    }
    if listing.file.kind != FileKind::Directory {
        return Ok(listing);
    }
    let mut names = BTreeSet::new();
    for found in Dir::read_from(&opened)? {
        let name = found?.file_name().to_string_lossy().into_owned();
        if name != "." && name != ".." && Some(name.as_str()) > cursor && is_shown(&name) {
            names.insert(name);
        }
        if names.len() > FILES_PER_PAGE {
            names.pop_last();
        }
    }
    listing.next_cursor = names.last().filter(|_| names.len() == FILES_PER_PAGE).cloned();
    for name in names {
        let is_link = rustix::fs::readlinkat(&opened, &name, Vec::new()).is_ok();
        listing.items.push(match open(top, &Path::new(path).join(&name)).and_then(|file| file.metadata()) {
            // A link to a directory can form a circle.
            Ok(found) if !(is_link && found.is_dir()) => entry(name, &found),
            // Reading it then fails with the cause, so that a copy does not pass for complete.
            Err(error) if !is_link && !is_no_file(&error) => FileEntry::new(name, FileKind::File),
            _ => FileEntry::new(name, FileKind::default()),
        });
    }
    Ok(listing)
}

/// Opening a socket gives `NXIO`.
pub(super) fn is_no_file(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NXIO))
}

pub(super) fn read(top: &Path, path: &str, offset: u64, version: Option<u64>) -> io::Result<Vec<u8>> {
    let file = open(top, Path::new(path)).map_err(|error| at(path, error))?;
    let before = file.metadata()?;
    if !before.is_file() {
        return Err(at(path, "it is not a regular file"));
    }
    let bytes =
        read_at(&file, offset.min(before.len()), FILE_PIECE_BYTES).map_err(|error| at(path, error))?;
    let now = version_of(&file.metadata()?);
    if version.is_some_and(|wanted| wanted != now) {
        return Err(at(path, "it has changed during the copy"));
    }
    Ok(bytes)
}

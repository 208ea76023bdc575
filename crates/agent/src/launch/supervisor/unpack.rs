//! Unpacks a job's folder into its working directory, before any process of the work has started.
//!
//! The archive comes from a user. An entry is created only in a directory that this code has created or
//! checked, and replaces at most a regular file. So no write follows a link, and none leaves the directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use slotkeeper_api::cluster::store::{DIR_ENTRIES_MAX, EntryAttributes, PRIVATE_PART};
use tar::EntryType;

use super::failure::SpawnError;
use crate::launch::inputs::start_file::close_written;
use crate::launch::process::protocol::{InputArchive, Plan};
use crate::launch::work_dir::AllocationDir;

const ATTRIBUTES_BYTES_MAX: u64 = 64 * DIR_ENTRIES_MAX as u64;
const BUFFER_BYTES: usize = 256 << 10;
/// The most bytes between the contents of two files. The tar library reads long names into memory.
pub(in crate::launch) const HEADERS_BYTES_MAX: u64 = 64 << 10;

/// The files of the cache as one stream, with one open at a time.
struct Chunks<'a> {
    paths: std::slice::Iter<'a, PathBuf>,
    file: Option<File>,
}

impl Read for Chunks<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.file.as_mut().map(|file| file.read(buffer)) {
                None | Some(Ok(0)) => {}
                Some(read) => return read,
            }
            let Some(path) = self.paths.next() else { return Ok(0) };
            self.file = Some(File::open(path)?);
        }
    }
}

/// Fails once it has passed on `left` bytes.
pub(in crate::launch) struct Bounded<'a, R>(
    pub(in crate::launch) R,
    pub(in crate::launch) &'a std::cell::Cell<u64>,
);

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        let left = self.1.get().checked_sub(count as u64);
        self.1.set(left.ok_or_else(|| io::Error::other("an entry has too long a header"))?);
        Ok(count)
    }
}

struct Rules<'a> {
    entries_max: usize,
    /// Entries in the folders of these archives are left out.
    skipped: &'a [InputArchive],
    /// Otherwise the files that are there take precedence.
    replaces_files: bool,
}

impl Rules<'_> {
    const OF_FOLDER: Self = Self { entries_max: DIR_ENTRIES_MAX, skipped: &[], replaces_files: false };
    const OF_INPUTS: Self = Self { entries_max: 2_000_000, ..Self::OF_FOLDER };
}

/// Unpacks the inputs and the folder of `plan`, and returns the paths of their entries in `dir`.
pub(in crate::launch) fn unpack_upload(plan: &Plan, dir: &AllocationDir) -> Result<Vec<PathBuf>, SpawnError> {
    let mut unpacked = Vec::new();
    for input in &plan.inputs {
        let paths = unpack(&input.chunks, &dir.0, &Rules::OF_INPUTS);
        unpacked.extend(paths.map_err(SpawnError::Input)?);
    }

    let rules = Rules { skipped: &plan.inputs, replaces_files: plan.dir_replaces_files, ..Rules::OF_FOLDER };
    let paths = unpack(&plan.dir_chunks, &dir.0, &rules);
    unpacked.extend(paths.map_err(SpawnError::Folder)?);
    Ok(unpacked)
}

/// The archive fails once it has read `left` bytes, so the caller raises that for each entry.
pub(in crate::launch) fn open_archive<'a>(
    chunks: &'a [PathBuf],
    left: &'a std::cell::Cell<u64>,
) -> tar::Archive<impl Read + 'a> {
    let stream = BufReader::with_capacity(BUFFER_BYTES, Chunks { paths: chunks.iter(), file: None });
    tar::Archive::new(Bounded(stream, left))
}

/// Returns the paths of its entries in the allocation's directory.
fn unpack(chunks: &[PathBuf], allocation: &Path, rules: &Rules<'_>) -> io::Result<Vec<PathBuf>> {
    if chunks.is_empty() {
        return Ok(Vec::new());
    }
    let left = std::cell::Cell::new(HEADERS_BYTES_MAX);
    let mut archive = open_archive(chunks, &left);
    let mut directories = BTreeSet::from([PathBuf::new()]);
    let began = just_now();
    let mut created = Vec::new();
    let mut paths = Vec::new();
    for (number, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        left.set(entry.size().saturating_add(HEADERS_BYTES_MAX));
        let path: PathBuf = entry.path()?.components().filter(|part| *part != Component::CurDir).collect();
        let at = |problem: &dyn std::fmt::Display| io::Error::other(format!("{path:?}: {problem}"));
        if number > rules.entries_max {
            return Err(at(&format_args!("a folder has at most {} entries", rules.entries_max)));
        }
        if rules.skipped.iter().any(|input| path.starts_with(&input.folder)) {
            continue;
        }
        let Some(parent) = path.parent().or(path.has_root().then_some(path.as_path())) else { continue };
        if !directories.contains(parent) || path.file_name().is_none() {
            return Err(at(&"it is not in a directory of the folder"));
        }

        let placed = Path::new(if path.starts_with(PRIVATE_PART) { "scratch" } else { "work" }).join(&path);
        let target = allocation.join(&placed);
        let is_file_there = || target.symlink_metadata().is_ok_and(|found| found.is_file());
        if rules.replaces_files && entry.header().entry_type().is_file() && is_file_there() {
            fs::remove_file(&target)?;
        }
        match create(&mut entry, &target) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(at(&error)),
            Err(_) => {}
            Ok(()) => created.push((number, target.clone(), entry.header().entry_type())),
        }
        if entry.header().entry_type().is_dir() && target.symlink_metadata()?.is_dir() {
            directories.insert(path);
        }
        paths.push(placed);
    }

    left.set(ATTRIBUTES_BYTES_MAX);
    let attributes = read_attributes(archive.into_inner())?;
    for (number, target, kind) in created {
        if let Some(attributes) = attributes.get(number) {
            set_attributes(&target, kind, *attributes)?;
        } else {
            set_time(&target, began)?;
        }
    }
    Ok(paths)
}

/// A folder that release 0.4 has stored has none.
fn read_attributes(mut rest: impl Read) -> io::Result<Vec<EntryAttributes>> {
    let mut bytes = Vec::new();
    rest.read_to_end(&mut bytes)?;
    let Some(start) = bytes.iter().position(|byte| *byte != 0) else { return Ok(Vec::new()) };
    Ok(serde_json::from_slice(&bytes[start..])?)
}

fn set_attributes(
    target: &Path,
    kind: EntryType,
    (mode, seconds, nanoseconds): EntryAttributes,
) -> io::Result<()> {
    if !kind.is_symlink() {
        // The agent reads and removes the files as their owner.
        let needed = if kind.is_dir() { 0o700 } else { 0o400 };
        fs::set_permissions(target, fs::Permissions::from_mode(mode & 0o777 | needed))?;
    }
    set_time(target, Timespec { tv_sec: seconds, tv_nsec: nanoseconds })
}

pub(super) fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// A whole second before any write of the task.
pub(super) fn just_now() -> Timespec {
    Timespec { tv_sec: rustix::time::clock_gettime(rustix::time::ClockId::Realtime).tv_sec - 1, tv_nsec: 0 }
}

fn create(entry: &mut tar::Entry<'_, impl Read>, target: &Path) -> io::Result<()> {
    match entry.header().entry_type() {
        EntryType::Directory => fs::create_dir(target),
        EntryType::Symlink => std::os::unix::fs::symlink(entry.link_name()?.unwrap_or_default(), target),
        EntryType::Regular => {
            let mode = if entry.header().mode()? & 0o100 == 0 { 0o644 } else { 0o755 };
            let file = File::options().write(true).create_new(true).mode(mode).open(target)?;
            let mut file = io::BufWriter::with_capacity(BUFFER_BYTES, file);
            let is_whole = io::copy(entry, &mut file)? == entry.size();
            close_written(file.into_inner()?, target, mode);
            if is_whole { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        }
        _ => Err(io::Error::other("it is no file, directory or symbolic link")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the names as they are, which the library's own checks would refuse.
    fn unpacked(base: &Path, entries: &[(EntryType, &str, &str)]) -> io::Result<Vec<PathBuf>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, text) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o4755);
            let is_link = kind.is_symlink() || kind.is_hard_link();
            let content = if is_link { "" } else { text };
            if is_link {
                header.set_link_name_literal(text).unwrap();
            }
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append(&header, content.as_bytes()).unwrap();
        }
        let bytes = archive.into_inner().unwrap();
        let chunks = [base.join("first"), base.join("second")];
        fs::write(&chunks[0], &bytes[..700]).unwrap();
        fs::write(&chunks[1], &bytes[700..]).unwrap();
        let _ = fs::remove_dir_all(base.join("work"));
        fs::create_dir(base.join("work")).unwrap();
        unpack(&chunks, base, &Rules::OF_FOLDER)
    }

    #[test]
    fn no_entry_writes_outside_the_working_directory() {
        use EntryType::{Directory, Fifo, GNULongName, Link, Regular, Symlink};
        let base = tempfile::tempdir().unwrap();
        let outside = base.path().join("outside");
        fs::create_dir(&outside).unwrap();
        let absolute = outside.join("x").display().to_string();
        let long = "a".repeat(100_000);
        for refused in [
            &[(Regular, "../outside/x", "1")][..],
            &[(Regular, absolute.as_str(), "1")],
            &[(Directory, "..", ""), (Regular, "../outside/x", "1")],
            &[(Symlink, "a", "../outside"), (Regular, "a/x", "1")],
            &[(Symlink, "a", "../outside"), (Directory, "a", ""), (Regular, "a/x", "1")],
            &[(Symlink, "a", "../outside"), (Symlink, "a/x", "b")],
            &[(Link, "a", "../first")],
            &[(Fifo, "a", "")],
            &[(GNULongName, "long", long.as_str()), (Regular, "a", "1")],
        ] {
            assert!(unpacked(base.path(), refused).is_err(), "{:?}", refused[0].1);
        }
        unpacked(base.path(), &[(Symlink, "a", "../outside/x"), (Regular, "a", "1")]).unwrap();
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }

    #[test]
    fn a_file_keeps_only_its_permission_to_execute() {
        let base = tempfile::tempdir().unwrap();
        let entries = [
            (EntryType::Directory, "./", ""),
            (EntryType::Directory, "./d", ""),
            (EntryType::Regular, "./d/a", "1"),
        ];
        assert_eq!(unpacked(base.path(), &entries).unwrap(), [Path::new("work/d"), Path::new("work/d/a")]);
        let mode = std::os::unix::fs::MetadataExt::mode(&base.path().join("work/d/a").metadata().unwrap());
        assert_eq!(mode & 0o7100, 0o100);
    }
}

//! File format of a snapshot.
//!
//! 1. A checksummed header: cluster, index, term and the caller's metadata.
//! 2. The body, unchanged.
//! 3. The length of the body (8 bytes, little endian). It comes last so that a body can be streamed.
//! 4. The CRC32C of everything before it (4 bytes).
//!
//! A file keeps a temporary name until it has been synced and read back intact.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slotkeeper_state::codec::{self, CodecError, ENVELOPE_BYTES};
use uuid::Uuid;

use crate::disk::Disk;
use crate::disk::{private_file, sync_directory};
use crate::{Damage, StorageError, format};

const TRAILER_BYTES: usize = 12;
/// What is read at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Most bytes between two syncs. They delay the log's syncs by about 2 ms per megabyte.
const UNSYNCED_BYTES_MAX: usize = 512 << 10;

/// The snapshot's owner and what it covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHead {
    pub(crate) cluster_id: Uuid,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) meta: Vec<u8>,
}

/// The name under which a file is written until it is intact.
pub(crate) fn unfinished_path(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// A file being written.
pub(crate) struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: File,
    checksum: u32,
    /// What the file has to be found to hold.
    written: Found,
    unsynced_bytes: usize,
    published: bool,
}

impl SnapshotWriter {
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        head: SnapshotHead,
    ) -> Result<SnapshotWriter, StorageError> {
        let sealed_head = codec::seal(format::SNAPSHOT, &head)
            .map_err(|error| StorageError::refused(format!("the head cannot be stored: {error}")))?;
        let unfinished = unfinished_path(&path);
        let file = private_file()
            .read(true)
            .create_new(true)
            .open(&unfinished)
            .map_err(|error| StorageError::io("create", &unfinished, &error))?;
        let written = Found { head, body_bytes: 0, body_checksum: 0 };
        let mut writer =
            SnapshotWriter { disk, path, file, checksum: 0, written, unsynced_bytes: 0, published: false };
        writer.write(&sealed_head)?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        // What another member has sent comes all at once.
        for part in bytes.chunks(UNSYNCED_BYTES_MAX) {
            self.file
                .write_all(part)
                .map_err(|error| StorageError::io("write", &unfinished_path(&self.path), &error))?;
            self.unsynced_bytes += part.len();
            if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
                self.sync()?;
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.unsynced_bytes = 0;
        let unfinished = unfinished_path(&self.path);
        self.disk
            .sync_data(&self.file, &unfinished)
            .map_err(|error| StorageError::io("sync", &unfinished, &error))
    }

    pub(crate) fn append(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.written.body_checksum = crc32c::crc32c_append(self.written.body_checksum, piece);
        self.written.body_bytes += piece.len() as u64;
        self.write(piece)
    }

    pub(crate) fn body_bytes(&self) -> u64 {
        self.written.body_bytes
    }

    pub(crate) fn body_checksum(&self) -> u32 {
        self.written.body_checksum
    }

    /// Ends the file, makes it durable and reads all of it back, with `rest` after each piece.
    pub(crate) fn finish(mut self, rest: &dyn Fn()) -> Result<WholeFile, StorageError> {
        self.write(&self.written.body_bytes.to_le_bytes())?;
        self.write(&self.checksum.to_le_bytes())?;
        self.sync()?;
        let unfinished = unfinished_path(&self.path);
        match verify(&unfinished, rest) {
            Ok(found) if found == self.written => Ok(WholeFile(self)),
            Err(error @ StorageError::Io { .. }) => Err(error),
            // Nothing that was stored is lost: the disk has failed to take something new.
            _ => {
                let reason = io::Error::new(ErrorKind::InvalidData, "it does not hold what was written");
                Err(StorageError::io("read back", &unfinished, &reason))
            }
        }
    }
}

/// A verified file that still has its temporary name.
pub(crate) struct WholeFile(SnapshotWriter);

impl WholeFile {
    /// Gives the file its name; durable when this returns.
    pub(crate) fn publish(mut self) -> Result<PathBuf, StorageError> {
        let SnapshotWriter { disk, path, published, .. } = &mut self.0;
        disk.rename(&unfinished_path(path), path)
            .map_err(|error| StorageError::io("rename", path, &error))?;
        *published = true;
        let directory = path.parent().expect("a snapshot lies in a directory");
        sync_directory(disk.as_ref(), directory)?;
        Ok(path.clone())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.published {
            // What stays behind is removed when the store is opened next.
            let _ = self.disk.remove_file(&unfinished_path(&self.path));
        }
    }
}

/// What a file was found to hold, all of it checked.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) head: SnapshotHead,
    pub(crate) body_bytes: u64,
    pub(crate) body_checksum: u32,
}

/// Reads a file and checks all of it.
pub fn read(path: &Path) -> Result<(Found, Bytes), StorageError> {
    let mut body = Vec::new();
    let found = scan_file(path, |file_bytes, piece| {
        if body.capacity() == 0 {
            body.reserve_exact(file_bytes);
        }
        body.extend_from_slice(piece);
    })?;
    Ok((found, body.into()))
}

/// Checks all of a file without holding it, with `rest` after each piece.
pub(crate) fn verify(path: &Path, rest: &dyn Fn()) -> Result<Found, StorageError> {
    scan_file(path, |_, _| rest())
}

fn scan_file(path: &Path, mut take: impl FnMut(usize, &[u8])) -> Result<Found, StorageError> {
    let reading = |error: io::Error| StorageError::io("read", path, &error);
    let file = File::open(path).map_err(reading)?;
    let file_bytes = file.metadata().map_err(reading)?.len();
    let room = usize::try_from(file_bytes).unwrap_or(usize::MAX);
    let scanned = scan(file, file_bytes, |piece| take(room, piece)).map_err(reading)?;
    scanned.map_err(|error| match error {
        CodecError::NewerVersion { .. } | CodecError::OlderVersion { .. } => {
            StorageError::OtherRelease { path: path.to_owned(), reason: error.to_string() }
        }
        error => {
            StorageError::quarantine(Damage::SnapshotLost, format!("{} is damaged: {error}", path.display()))
        }
    })
}

/// Goes through the `found_bytes` of a file in pieces and gives those of the body to `take`, before they are
/// checked.
fn scan(
    mut content: impl Read,
    found_bytes: u64,
    mut take: impl FnMut(&[u8]),
) -> io::Result<Result<Found, CodecError>> {
    let truncated = |expected_bytes: u64| CodecError::Truncated { found_bytes, expected_bytes };
    let smallest_bytes = (ENVELOPE_BYTES + TRAILER_BYTES) as u64;
    let Some(most_bytes) = found_bytes.checked_sub(TRAILER_BYTES as u64) else {
        return Ok(Err(truncated(smallest_bytes)));
    };
    let mut sealed_head = vec![0; ENVELOPE_BYTES];
    if most_bytes < ENVELOPE_BYTES as u64 {
        return Ok(Err(truncated(smallest_bytes)));
    }
    content.read_exact(&mut sealed_head)?;
    let head_bytes = codec::sealed_bytes(&sealed_head).unwrap_or(usize::MAX);
    if head_bytes as u64 > most_bytes {
        return Ok(Err(truncated((head_bytes as u64).saturating_add(TRAILER_BYTES as u64))));
    }
    sealed_head.resize(head_bytes, 0);
    content.read_exact(&mut sealed_head[ENVELOPE_BYTES..])?;
    let head = match codec::open::<SnapshotHead>(format::SNAPSHOT, &sealed_head) {
        Ok(head) => head,
        Err(error) => return Ok(Err(error)),
    };
    let body_bytes = most_bytes - head_bytes as u64;
    let (mut checksum, mut body_checksum) = (crc32c::crc32c(&sealed_head), 0);
    read_pieces(&mut content, body_bytes, |piece| {
        checksum = crc32c::crc32c_append(checksum, piece);
        body_checksum = crc32c::crc32c_append(body_checksum, piece);
        take(piece);
    })?;
    let mut trailer = [0; TRAILER_BYTES];
    content.read_exact(&mut trailer)?;
    let checked = check_trailer(trailer, body_bytes, checksum, found_bytes);
    Ok(checked.map(|()| Found { head, body_bytes, body_checksum }))
}

fn read_pieces(content: &mut impl Read, bytes: u64, mut take: impl FnMut(&[u8])) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    let mut left = bytes;
    while left > 0 {
        let length = usize::try_from(left).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
        content.read_exact(&mut piece[..length])?;
        take(&piece[..length]);
        left -= length as u64;
    }
    Ok(())
}

/// Checks the trailer against the length and checksum that were read.
fn check_trailer(
    trailer: [u8; TRAILER_BYTES],
    body_bytes: u64,
    before: u32,
    found_bytes: u64,
) -> Result<(), CodecError> {
    let (length, checksum) = trailer.split_at(8);
    let written_bytes = u64::from_le_bytes(length.try_into().expect("the trailer begins with eight bytes"));
    let found = u32::from_le_bytes(checksum.try_into().expect("the trailer ends with four bytes"));
    let expected = crc32c::crc32c_append(before, length);
    if found != expected {
        // A truncated file ends in arbitrary bytes, so do not report them as a length.
        return Err(CodecError::WrongChecksum { found, expected });
    }
    if written_bytes != body_bytes {
        let expected_bytes = (found_bytes - body_bytes).saturating_add(written_bytes);
        return Err(CodecError::Truncated { found_bytes, expected_bytes });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;
    use crate::RealDisk;

    fn head() -> SnapshotHead {
        SnapshotHead { cluster_id: Uuid::from_u128(1), index: 10, term: 3, meta: b"meta".to_vec() }
    }

    fn written(body: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snap-3-10-1");
        let mut writer = SnapshotWriter::create(Arc::new(RealDisk), path.clone(), head()).unwrap();
        writer.append(body).unwrap();
        assert_eq!(writer.finish(&|| ()).unwrap().publish().unwrap(), path);
        (directory, path)
    }

    #[test]
    fn the_layout_of_a_snapshot_does_not_change() {
        let (_directory, path) = written(b"body");
        let content = fs::read(path).unwrap();
        let fields = [&[16][..], &[0; 15], &[1, 10, 3, 4], b"meta"].concat();
        let sealed = codec::seal_bytes(format::SNAPSHOT, &fields);
        let mut golden = [&sealed[..], b"body", &4_u64.to_le_bytes()].concat();
        golden.extend_from_slice(&crc32c::crc32c(&golden).to_le_bytes());
        assert_eq!(content, golden);
    }

    fn scanned(content: &[u8]) -> Result<(Found, Vec<u8>), CodecError> {
        let mut body = Vec::new();
        let found = scan(content, content.len() as u64, |piece| body.extend_from_slice(piece)).unwrap();
        found.map(|found| (found, body))
    }

    #[test]
    fn a_body_of_many_pieces_is_read_and_verified() {
        let body: Vec<u8> = (0..=255).cycle().take(3 * PIECE_BYTES + 7).collect();
        let (_directory, path) = written(&body);
        let (found, read_body) = read(&path).unwrap();
        assert_eq!((found.body_bytes, found.body_checksum), (body.len() as u64, crc32c::crc32c(&body)));
        assert_eq!(found.head, head());
        assert_eq!(read_body, body);
        let rests = std::cell::Cell::new(0);
        assert_eq!(verify(&path, &|| rests.set(rests.get() + 1)).unwrap(), found);
        assert_eq!(rests.get(), 4);
        let mut content = fs::read(&path).unwrap();
        content[2 * PIECE_BYTES] ^= 1;
        fs::write(&path, content).unwrap();
        assert!(matches!(verify(&path, &|| ()), Err(StorageError::Quarantine(_))));
    }

    #[test]
    fn a_dropped_writer_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snap-3-10-1");
        let mut writer = SnapshotWriter::create(Arc::new(RealDisk), path, head()).unwrap();
        writer.append(b"body").unwrap();
        drop(writer);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn no_change_of_a_byte_and_no_cut_is_accepted(
            body in prop::collection::vec(any::<u8>(), 0..100),
            place in any::<prop::sample::Index>(),
            change in 1_u8..,
        ) {
            let (_directory, path) = written(&body);
            let content = fs::read(path).unwrap();
            prop_assert_eq!(&scanned(&content).unwrap().1[..], &body[..]);
            let place = place.index(content.len());
            let cut = scanned(&content[..place]);
            prop_assert!(cut.is_err());
            if let Err(CodecError::Truncated { found_bytes, expected_bytes }) = cut {
                prop_assert!(found_bytes < expected_bytes, "{} of {}", found_bytes, expected_bytes);
            }
            let mut changed = content;
            changed[place] ^= change;
            prop_assert!(scanned(&changed).is_err());
        }
    }
}

//! One stream of a process's output in rotated files, which a supervisor writes while an agent reads.
//!
//! The files are `NAME`, `NAME.1`, `NAME.2`, ..., newest first. From the first rotation on, `NAME.index` has
//! the inode of each and the offset of its first byte. The writer replaces the index before it renames the
//! files, so a reader finds each file at its place or one place earlier. Neither side waits for the other.
//!
//! `NAME.lost` says how much output could not be written. It is a symbolic link with two numbers as its
//! target, because a full disk still takes a short link: it needs no block.
//!
//! The crate `file-rotate` cannot record where each file starts, so this module rotates the files itself.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use slotkeeper_api::workload::output::{LOG_PIECE_BYTES, LogPiece, LostOutput};

/// How often a reader starts again because of a rotation.
const OPEN_TRIES: usize = 1_000;
const SEARCH_BYTES: u64 = 64 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Indexed {
    inode: u64,
    start: u64,
}

/// The names that a file has in turn: as a draft at 0, as the current file at 1, and then as a rotated one.
fn place(path: &Path, number: usize) -> PathBuf {
    match number {
        0 => path.with_added_extension("new"),
        1 => path.to_owned(),
        _ => path.with_added_extension((number - 1).to_string()),
    }
}

pub(crate) fn create(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o640).open(path)
}

pub(crate) struct LogWriter {
    path: PathBuf,
    file_bytes: u64,
    files_kept: usize,
    file: File,
    /// Of the current file.
    length: u64,
    /// Newest first, and never empty.
    index: Vec<Indexed>,
    lost: Option<LostOutput>,
    is_loss_recorded: bool,
}

impl LogWriter {
    pub(crate) fn create(path: PathBuf, file_bytes: u64, files_kept: usize) -> io::Result<Self> {
        let file = create(&path)?;
        let index = vec![Indexed { inode: file.metadata()?.ino(), start: 0 }];
        let file_bytes = file_bytes.max(1);
        Ok(Self { path, file_bytes, files_kept, file, length: 0, index, lost: None, is_loss_recorded: true })
    }

    fn rotate(&mut self) -> io::Result<()> {
        // First, because a full disk may need the space.
        let _ = fs::remove_file(place(&self.path, self.files_kept + 1));
        let file = create(&place(&self.path, 0))?;
        let mut index = vec![Indexed { inode: file.metadata()?.ino(), start: self.end() }];
        index.extend(self.index.iter().take(self.files_kept));
        // A deleted file can pass its inode on.
        let reused = index[0].inode;
        index[1..].iter_mut().filter(|old| old.inode == reused).for_each(|old| old.inode = 0);
        let draft = self.path.with_added_extension("index-new");
        fs::write(&draft, serde_json::to_vec(&index)?)?;
        fs::rename(draft, self.path.with_added_extension("index"))?;
        (self.file, self.length, self.index) = (file, 0, index);
        for number in (0..self.index.len()).rev() {
            match fs::rename(place(&self.path, number), place(&self.path, number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn end(&self) -> u64 {
        self.index[0].start + self.length
    }

    /// Records what it cannot write. Without bytes it only brings the records up to date.
    ///
    /// Until the first loss it tries for `patience`, because the agent frees a full disk.
    pub(crate) fn append(&mut self, mut bytes: &[u8], patience: Duration) -> io::Result<()> {
        let began = Instant::now();
        let mut written = self.write(&mut bytes);
        while written.is_err() && self.lost.is_none() && began.elapsed() < patience {
            std::thread::sleep(RETRY_PAUSE);
            written = self.write(&mut bytes);
        }

        if !bytes.is_empty() {
            let first_offset = self.end();
            self.lost.get_or_insert(LostOutput { bytes: 0, first_offset }).bytes += bytes.len() as u64;
            self.is_loss_recorded = false;
        }
        if let Some(lost) = self.lost.filter(|_| !self.is_loss_recorded) {
            self.is_loss_recorded = record_loss(&self.path, lost).is_ok();
        }
        written
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end() == 0 && self.lost.is_none()
    }

    pub(crate) fn has_lost_output(&self) -> bool {
        self.lost.is_some()
    }

    /// Leaves in `bytes` what it has not written.
    fn write(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        // Operators delete or empty logs to free space.
        let found = self.file.metadata()?;
        if found.nlink() == 0 || found.len() != self.length {
            self.rotate()?;
        }
        while !bytes.is_empty() {
            if self.length >= self.file_bytes {
                self.rotate()?;
            }
            let room = usize::try_from(self.file_bytes - self.length).unwrap_or(usize::MAX);
            let written = self.file.write(&bytes[..bytes.len().min(room)])?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.length += written as u64;
            *bytes = &bytes[written..];
        }
        Ok(())
    }
}

fn record_loss(path: &Path, lost: LostOutput) -> io::Result<()> {
    let draft = path.with_added_extension("lost-new");
    let _usually_absent = fs::remove_file(&draft);
    std::os::unix::fs::symlink(format!("{}@{}", lost.bytes, lost.first_offset), &draft)?;
    fs::rename(draft, path.with_added_extension("lost"))
}

/// The output of this stream that could not be written.
pub(crate) fn lost(path: &Path) -> Option<LostOutput> {
    let target = fs::read_link(path.with_added_extension("lost")).ok()?;
    let (bytes, first_offset) = target.to_str()?.split_once('@')?;
    Some(LostOutput { bytes: bytes.parse().ok()?, first_offset: first_offset.parse().ok()? })
}

/// Whether the process has written to this stream.
pub(crate) fn has_output(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|file| file.len() > 0)
        || path.with_added_extension("index").exists()
        || lost(path).is_some()
}

struct Segment {
    file: File,
    inode: u64,
    start: u64,
    end: u64,
}

impl Segment {
    /// Work of the agent's own user can put a link or a pipe in the place of a file.
    fn open(path: &Path, start: u64) -> io::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match rustix::fs::open(path, flags, Mode::empty()) {
            Err(rustix::io::Errno::NOENT) => return Ok(None),
            opened => File::from(opened?),
        };
        let found = file.metadata()?;
        Ok(found.is_file().then(|| Self {
            file,
            inode: found.ino(),
            start,
            end: start.saturating_add(found.len()),
        }))
    }

    fn read(&self, offset: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
        read_at(&self.file, offset - self.start, bytes_max.min(self.end - offset))
    }
}

/// Fewer bytes than `count` mean the end of the file.
pub(crate) fn read_at(mut file: &File, offset: u64, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(usize::try_from(count).unwrap_or(0));
    file.seek(SeekFrom::Start(offset))?;
    file.take(count).read_to_end(&mut bytes).map(|_| bytes)
}

fn read_index(path: &Path) -> io::Result<Vec<Indexed>> {
    let Some(file) = Segment::open(&path.with_added_extension("index"), 0)? else { return Ok(Vec::new()) };
    Ok(serde_json::from_slice(&file.read(0, SEARCH_BYTES)?).unwrap_or_default())
}

/// The files that exist, newest first.
fn segments(path: &Path) -> io::Result<Vec<Segment>> {
    for _ in 0..OPEN_TRIES {
        let (index, mut found) = (read_index(path)?, Vec::new());
        if index.is_empty() {
            found.extend(Segment::open(path, 0)?);
        }
        for (number, Indexed { inode, start }) in index.iter().enumerate() {
            let open = |number| {
                io::Result::Ok(
                    Segment::open(&place(path, number), *start)?.filter(|file| file.inode == *inode),
                )
            };
            found.extend(match open(number)? {
                None => open(number + 1)?,
                not_renamed_yet => not_renamed_yet,
            });
        }
        if read_index(path)? == index {
            return Ok(found);
        }
    }
    Err(io::Error::other("the log rotates faster than it can be opened; raise `output_file_size`"))
}

/// Where the last `lines` lines start.
fn start_of_tail(segments: &[Segment], size: u64, mut lines: u64) -> io::Result<u64> {
    if lines == 0 {
        return Ok(size);
    }
    for segment in segments {
        // The last byte belongs to the last line, whether or not it is a line feed.
        let mut end = segment.end.min(size.saturating_sub(1));
        while end > segment.start {
            let start = end.saturating_sub(SEARCH_BYTES).max(segment.start);
            for (at, byte) in segment.read(start, end - start)?.iter().enumerate().rev() {
                lines -= u64::from(*byte == b'\n');
                if lines == 0 {
                    return Ok(start + at as u64 + 1);
                }
            }
            end = start;
        }
    }
    Ok(0)
}

/// The next piece from `offset` on. `has_ended` must be known before this call.
pub(crate) fn read(path: &Path, offset: u64, tail: Option<u64>, has_ended: bool) -> io::Result<LogPiece> {
    let segments = segments(path)?;
    let size = segments.first().map_or(0, |newest| newest.end);
    let wanted = offset.max(tail.map_or(Ok(0), |lines| start_of_tail(&segments, size, lines))?);
    let segment = segments.iter().rev().find(|segment| segment.end > wanted.max(segment.start));
    let offset = wanted.max(segment.map_or(size, |segment| segment.start));
    let data = segment.map_or(Ok(Vec::new()), |segment| segment.read(offset, LOG_PIECE_BYTES))?;
    let next_offset = offset + data.len() as u64;

    let mut piece = LogPiece::default();
    piece.data = data;
    piece.offset = offset;
    piece.next_offset = next_offset;
    piece.size = size;
    piece.ended = has_ended && next_offset >= size;
    piece.removed_bytes = offset - wanted;
    piece.lost = lost(path);
    piece.file_missing = has_ended && !path.exists();
    Ok(piece)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_cannot_be_written_is_counted_and_later_output_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = LogWriter::create(path.clone(), 100, 1).unwrap();
        writer.append(b"one\n", Duration::ZERO).unwrap();
        let writable = std::mem::replace(&mut writer.file, File::open(&path).unwrap());
        writer.append(b"two\n", Duration::ZERO).unwrap_err();
        writer.append(b"three\n", Duration::ZERO).unwrap_err();
        writer.file = writable;
        writer.append(b"four\n", Duration::ZERO).unwrap();
        let piece = read(&path, 0, None, true).unwrap();
        assert_eq!(piece.data, b"one\nfour\n");
        assert_eq!(piece.lost, Some(LostOutput { bytes: 10, first_offset: 4 }));
    }

    #[test]
    fn a_tail_that_reaches_into_removed_output_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        LogWriter::create(path.clone(), 4, 0).unwrap().append(b"1\n2\n3\n4\n", Duration::ZERO).unwrap();
        let removed = |lines| read(&path, 0, Some(lines), true).unwrap().removed_bytes;
        assert_eq!([removed(1), removed(3)], [0, 4]);
    }

    #[test]
    fn a_log_that_was_emptied_or_deleted_ends_and_shows_its_gap() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = LogWriter::create(path.clone(), 100, 1).unwrap();
        writer.append(b"one\n", Duration::ZERO).unwrap();
        fs::write(&path, "").unwrap();
        writer.append(&[], Duration::ZERO).unwrap();
        let piece = read(&path, 0, None, true).unwrap();
        assert_eq!((piece.removed_bytes, piece.ended, piece.file_missing), (4, true, false));
        fs::remove_file(&path).unwrap();
        assert!(read(&path, 0, None, true).unwrap().file_missing);
    }
}

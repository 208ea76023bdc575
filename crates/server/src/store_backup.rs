//! The file of a backup with the store, and the store of a recovered cluster.
//!
//! The file is a tar archive: `state` is an ordinary backup, `store/KEY` is an object, and `checksum` covers
//! their keys. That entry comes last, so a file that was cut off lacks it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use slotkeeper_api::cluster::store::ContentId;
use slotkeeper_raft::store::{Content, OBJECT_BYTES_MAX, PAGE_OBJECTS_MAX};
use slotkeeper_raft_log::STORE_FOLDER;
pub use slotkeeper_store::objects::{chunks_named_by, owner_of};
use slotkeeper_store::{ObjectFolder, objects};

const STATE: &str = "state";
const OBJECT_PREFIX: &str = "store/";
const CHECKSUM: &str = "checksum";
const TAR_BLOCK_BYTES: u64 = 512;

/// The checksum after one more key. The keys in turn have the hashes of the objects.
fn chained(checksum: &str, key: &str) -> String {
    ContentId::of(format!("{checksum} {key}").as_bytes()).to_string()
}

/// Writes an archive. All methods block.
pub struct ArchiveWriter {
    tar: tar::Builder<BufWriter<File>>,
    checksum: String,
}

impl ArchiveWriter {
    /// `state` has an ordinary backup.
    pub fn new(archive: File, mut state: File) -> io::Result<Self> {
        let mut tar = tar::Builder::new(BufWriter::new(archive));
        tar.sparse(false);
        state.rewind()?;
        tar.append_file(STATE, &mut state)?;
        Ok(Self { tar, checksum: String::new() })
    }

    pub fn add(&mut self, key: &str, written_ms: u64, bytes: &[u8]) -> io::Result<()> {
        self.checksum = chained(&self.checksum, key);
        self.append(&format!("{OBJECT_PREFIX}{key}"), written_ms, bytes)
    }

    pub fn finish(mut self) -> io::Result<File> {
        self.append(CHECKSUM, 0, self.checksum.clone().as_bytes())?;
        Ok(self.tar.into_inner()?.into_inner()?)
    }

    fn append(&mut self, path: &str, written_ms: u64, bytes: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(written_ms.div_ceil(1_000));
        self.tar.append_data(&mut header, path, bytes)
    }
}

/// The chunks that the packs of an earlier archive name, by the keys of those packs, if they belong to one of
/// `jobs`. Any other file has none. Blocks.
pub fn earlier_packs(path: &Path, jobs: &BTreeSet<&str>) -> Vec<(String, Vec<String>)> {
    let Ok(file) = File::open(path) else { return Vec::new() };
    let mut archive = tar::Archive::new(file);
    let read_pack = |entry: tar::Entry<'_, File>| {
        let key = String::from_utf8_lossy(&entry.path_bytes()).strip_prefix(OBJECT_PREFIX)?.to_owned();
        if !key.contains("/packs/") || !jobs.contains(owner_of(&key)) {
            return None;
        }
        let mut bytes = Vec::new();
        entry.take(OBJECT_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
        let chunks = chunks_named_by(&key, &bytes);
        Some((key, chunks))
    };
    archive.entries_with_seek().into_iter().flatten().map_while(Result::ok).filter_map(read_pack).collect()
}

/// Why a backup cannot be read or unpacked.
#[derive(Debug)]
pub(crate) enum ReadError {
    Unreadable(io::Error),
    Damaged(String),
    Unwritable(io::Error),
}

fn damaged(cause: impl ToString) -> ReadError {
    ReadError::Damaged(cause.to_string())
}

/// Returns the state of either kind of backup, and the number of an archive's objects. It checks each object,
/// and writes it to `target`. Blocks.
pub(crate) fn read(
    path: &Path,
    target: Option<&ObjectFolder>,
) -> Result<(Vec<u8>, Option<usize>), ReadError> {
    let source = File::open(path).map_err(ReadError::Unreadable)?;
    let mut file = BufReader::new(&source);
    let mut start = Vec::new();
    file.by_ref().take(STATE.len() as u64).read_to_end(&mut start).map_err(ReadError::Unreadable)?;
    if start != STATE.as_bytes() {
        file.read_to_end(&mut start).map_err(ReadError::Unreadable)?;
        return Ok((start, None));
    }

    let mut state = Vec::new();
    let mut count = 0;
    let mut checksum = String::new();
    for entry in tar::Archive::new(start.chain(file)).entries().map_err(damaged)? {
        let entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let written_ms = entry.header().mtime().map_err(damaged)?.saturating_mul(1_000);
        let end = entry.raw_file_position().saturating_add(entry.size());
        let mut bytes = Vec::new();
        let limit = if name == STATE { u64::MAX } else { OBJECT_BYTES_MAX as u64 };
        entry.take(limit).read_to_end(&mut bytes).map_err(damaged)?;
        check_padding(&source, end, if name == CHECKSUM { 2 } else { 0 })?;

        match name.strip_prefix(OBJECT_PREFIX) {
            Some(key) if objects::is_intact(key, &bytes) => {
                count += 1;
                checksum = chained(&checksum, key);
                if let Some(folder) = target {
                    folder
                        .write(key, &Content { bytes: bytes.into(), written_ms })
                        .map_err(ReadError::Unwritable)?;
                }
            }
            None if name == STATE => state = bytes,
            None if name == CHECKSUM && bytes == checksum.as_bytes() => return Ok((state, Some(count))),
            _ => {
                return Err(damaged(format!("its entry `{}` is not as it was written", name.escape_debug())));
            }
        }
    }
    Err(damaged("it is cut off"))
}

/// Checks the zeros from `start` to the end of its block, and `more_blocks` of them. No checksum covers them.
fn check_padding(archive: &File, start: u64, more_blocks: u64) -> Result<(), ReadError> {
    let length = start.wrapping_neg() % TAR_BLOCK_BYTES + more_blocks * TAR_BLOCK_BYTES;
    let mut padding = vec![0; length as usize];
    match archive.read_exact_at(&mut padding, start) {
        Ok(()) if padding.iter().all(|byte| *byte == 0) => Ok(()),
        Ok(()) => Err(damaged("the padding of an entry is not as it was written")),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged("it is cut off")),
        // A backup can come through a pipe, and its content is checked all the same.
        Err(error) if error.kind() == io::ErrorKind::NotSeekable => Ok(()),
        Err(error) => Err(ReadError::Unreadable(error)),
    }
}

/// Gives a recovered server an intact copy of each object that a survivor has. Returns the keys of the
/// objects that have only damaged copies. Blocks.
pub(crate) fn merge_copies(survivors: &[PathBuf], merged: &Path) -> io::Result<BTreeSet<String>> {
    let mut damaged = BTreeSet::new();
    let target = ObjectFolder::new(merged)?;
    for survivor in survivors {
        let source = ObjectFolder::new(&survivor.join(STORE_FOLDER))?;
        let mut after = String::new();
        loop {
            let page = source.list("", &after, PAGE_OBJECTS_MAX as usize)?;
            let Some(last) = page.last() else { break };
            after.clone_from(&last.key);

            for object in page.iter().filter(|object| !merged.join(&object.key).exists()) {
                match source.read(&object.key) {
                    Ok(Some(content)) => target.write(&object.key, &content)?,
                    Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                    Err(_) => drop(damaged.insert(object.key.clone())),
                    Ok(None) => {}
                }
            }
        }
    }

    damaged.retain(|key| !merged.join(key).exists());
    Ok(damaged)
}

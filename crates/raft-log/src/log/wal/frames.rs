//! File format and parser of the write-ahead log: a header that names the owner, then two copies of each
//! frame.
//!
//! The parser returns every frame that has at least one intact copy, and relies on the bytes alone. Both
//! normal startup and `log/salvage.rs` use it.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slotkeeper_state::codec::{self, CodecError, ENVELOPE_BYTES};

use super::end_marker::End;
use crate::data_dir::owner::Owner;
use crate::{Damage, LogEntry, StorageError, format};

/// A physical block: two frames never share one.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The file is written in full at creation, because a sync is cheapest without metadata changes.
pub(crate) const FILE_BYTES: usize = 2 << 20;
/// Distance between the two copies of a frame. Losing both with the file's tail would look like a torn write.
pub(crate) const HALF_BYTES: usize = FILE_BYTES / 2;

/// What a step adds to the log; the parts have no order among themselves, because they become durable
/// together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Additions {
    /// The caller's newest hint about what is committed.
    pub(crate) committed: Option<Bytes>,
    pub(crate) vote: Option<Bytes>,
    /// Entries that follow each other and the last one before them.
    pub(crate) entries: Vec<LogEntry>,
}

impl Additions {
    /// Whether there is neither a vote nor an entry. The committed hint does not count.
    pub(crate) fn is_empty(&self) -> bool {
        self.vote.is_none() && self.entries.is_empty()
    }

    /// Takes later additions into these.
    pub(crate) fn extend(&mut self, later: Additions) {
        self.committed = later.committed.or(self.committed.take());
        self.vote = later.vote.or(self.vote.take());
        self.entries.extend(later.entries);
    }
}

/// A frame as it is stored.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Frame<T> {
    /// The counter of the checkpoint after which it was written.
    pub(crate) tip_counter: u64,
    /// Its number since that checkpoint, from 0.
    pub(crate) number: u64,
    pub(crate) additions: T,
}

/// Intact frames, keyed by checkpoint counter and frame number.
pub(crate) type Frames = BTreeMap<(u64, u64), Additions>;

/// Filled up to whole blocks.
pub(crate) fn in_blocks(sealed: &[u8]) -> Vec<u8> {
    let mut copy = sealed.to_vec();
    copy.resize(sealed.len().next_multiple_of(BLOCK_BYTES), 0);
    copy
}

/// The envelope of a format that begins at this block, if there is a whole one.
fn whole_at(content: &[u8], offset: usize, format: codec::Format) -> Result<&[u8], CodecError> {
    let rest = content.get(offset..).unwrap_or_default();
    let length = codec::sealed_bytes(rest).unwrap_or(usize::MAX).min(rest.len());
    codec::open_bytes(format, &rest[..length])
}

pub(crate) fn damaged(path: &Path, detail: &str) -> StorageError {
    StorageError::quarantine(Damage::JournalDamaged, format!("{}: {detail}", path.display()))
}

fn other_release(path: &Path, error: &CodecError) -> StorageError {
    StorageError::OtherRelease { path: path.to_owned(), reason: error.to_string() }
}

/// The file's owner, from whichever copy of the head is intact.
pub(crate) fn owner_of(content: &[u8]) -> Result<Owner, CodecError> {
    let mut found = Err(CodecError::Malformed { reason: "no head was read".to_owned() });
    for offset in [0, HALF_BYTES] {
        found = found.or_else(|_| {
            let body = whole_at(content, offset, format::JOURNAL_HEAD)?;
            codec::decode::<Owner>(body, body.len())
        });
    }
    found
}

pub(crate) fn check_head(content: &[u8], owner: Owner, path: &Path) -> Result<(), StorageError> {
    if content.len() != FILE_BYTES {
        return Err(damaged(path, &format!("it has {} of {FILE_BYTES} bytes", content.len())));
    }
    match owner_of(content) {
        Ok(found) => owner.check(path, found),
        Err(error @ CodecError::NewerVersion { .. }) => Err(other_release(path, &error)),
        Err(error) => Err(damaged(path, &format!("its head cannot be read: {error}"))),
    }
}

/// Every frame with an intact copy, including those of earlier checkpoints that are not yet overwritten.
pub(crate) fn whole_frames(content: &[u8], path: &Path) -> Result<Frames, StorageError> {
    let mut frames = Frames::new();
    let mut offset = 0;
    while offset < content.len() {
        let body = match whole_at(content, offset, format::JOURNAL_FRAME) {
            Ok(body) => body,
            Err(error @ CodecError::NewerVersion { .. }) => return Err(other_release(path, &error)),
            // What is left of an earlier checkpoint interval, a torn copy, or a damaged one.
            Err(_) => {
                offset += BLOCK_BYTES;
                continue;
            }
        };
        let frame: Frame<Additions> = codec::decode(body, body.len())
            .map_err(|error| damaged(path, &format!("a whole frame cannot be read: {error}")))?;
        frames.insert((frame.tip_counter, frame.number), frame.additions);
        offset += (body.len() + ENVELOPE_BYTES).next_multiple_of(BLOCK_BYTES);
    }
    Ok(frames)
}

/// What the frames after this checkpoint add.
///
/// # Errors
/// [`StorageError::Quarantine`] if one of them is missing, or the file has seen a later checkpoint.
pub(crate) fn additions_after(
    tip_counter: u64,
    frames: Frames,
    said: End,
    path: &Path,
) -> Result<Additions, StorageError> {
    let seen = frames.keys().next_back().map_or(0, |(seen, _)| *seen).max(said.tip_counter);
    if seen > tip_counter {
        let detail = format!("the journal has seen tip {seen}, the file has {tip_counter}");
        return Err(StorageError::quarantine(Damage::TipStale, detail));
    }
    let frames: Vec<_> = frames.into_iter().filter(|((counter, _), _)| *counter == tip_counter).collect();
    if said.tip_counter == tip_counter && said.frames > frames.len() as u64 {
        return Err(damaged(
            path,
            &format!("{} frames were written, {} are left", said.frames, frames.len()),
        ));
    }
    let mut all = Additions::default();
    for (expected, ((_, number), additions)) in (0..).zip(frames) {
        if number != expected {
            let detail = format!("frame {expected} is damaged, and frame {number} follows it");
            return Err(damaged(path, &detail));
        }
        all.extend(additions);
    }
    Ok(all)
}

/// Whether these bytes are the content of a frame, for `chaos/fuzz/`. One that is must read the same after it
/// was written again.
#[cfg(fuzzing)]
pub fn is_frame(content: &[u8]) -> bool {
    let Ok(frame) = codec::decode::<Frame<Additions>>(content, content.len()) else { return false };
    let written = codec::encode(&frame).expect("what was read can be written");
    let again: Frame<Additions> = codec::decode(&written, written.len()).expect("and be read again");
    assert_eq!((again.tip_counter, again.number), (frame.tip_counter, frame.number));
    assert_eq!(again.additions, frame.additions, "a frame reads otherwise after it was written again");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_a_frame_does_not_change() {
        let entry = LogEntry { index: 9, term: 2, payload: Bytes::from_static(b"xy") };
        let additions = Additions {
            committed: Some(Bytes::from_static(b"c")),
            vote: Some(Bytes::from_static(b"vo")),
            entries: vec![entry],
        };
        let golden = [7, 3, 1, 1, b'c', 1, 2, b'v', b'o', 1, 9, 2, 2, b'x', b'y'];
        assert_eq!(codec::encode(&Frame { tip_counter: 7, number: 3, additions }).unwrap(), golden);
    }
}

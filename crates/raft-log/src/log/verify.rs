//! Crash recovery: verifies at startup that the log contains everything that was acknowledged.
//!
//! sled may be ahead of the checkpoint, because a crash can fall between their two syncs. That surplus is
//! intact and is kept. sled must never be behind. Only these states are accepted:
//! - After appends, votes and purges, sled holds a prefix of the steps since the checkpoint, each with a
//!   higher sequence number than the checkpoint.
//! - A truncation is a separate step with its own sync and checkpoint. A log shorter than the checkpoint is
//!   thus valid only if the newest step is a truncation whose mark names the same old end as the checkpoint.
//!
//! Steps in the write-ahead log that sled lacks are replayed (`lacking`).
//!
//! Any other state quarantines the node. Nothing is repaired by truncation. Only a torn tail after sled's
//! last sync disappears, and the comparison proves that it held nothing acknowledged.

use super::sled::scan::Scan;
use super::wal::checkpoint::{Checkpoint, CheckpointFile, Position};
use super::wal::frames::Additions;
use crate::chain::ChainHash;
use crate::{Damage, StorageError};

/// The checkpoint that describes a scan.
pub(crate) fn tip_state_of(image: &Scan) -> Checkpoint {
    let purged =
        image.purged.as_ref().map(|mark| Position { index: mark.index, term: mark.term, chain: mark.chain });
    let last = image
        .entries
        .last()
        .map(|entry| Position { index: entry.index, term: entry.term, chain: entry.hash() })
        .or(purged);
    let vote = image.vote.as_ref().map(|record| ChainHash::of_bytes(&record.vote));
    Checkpoint { sequence: image.sequence, vote, last, purged }
}

/// Accepts an image that holds at least what the checkpoint says.
///
/// # Errors
/// [`StorageError::Quarantine`] that names what is missing.
pub(crate) fn compare(image: &Scan, tip: &CheckpointFile) -> Result<(), StorageError> {
    let acknowledged = tip.state();
    if image.tip_counter > tip.counter() {
        let detail = format!("the log has seen tip {}, the file has {}", image.tip_counter, tip.counter());
        return Err(StorageError::quarantine(Damage::TipStale, detail));
    }
    if image.sequence < acknowledged.sequence {
        return Err(stale_log(image, acknowledged));
    }
    compare_vote(image, acknowledged)?;
    compare_purge_mark(image, acknowledged)?;
    match acknowledged.last {
        Some(last) => compare_last(image, acknowledged, last),
        None => Ok(()),
    }
}

/// The log is older than the checkpoint. If entries are missing at its end, they are named.
fn stale_log(image: &Scan, acknowledged: &Checkpoint) -> StorageError {
    let found = tip_state_of(image);
    let detail = format!(
        "the log ends at write {} and {}, acknowledged were write {} and {}",
        image.sequence,
        entry_text(found.last),
        acknowledged.sequence,
        entry_text(acknowledged.last),
    );
    match (found.last, acknowledged.last) {
        (Some(found), Some(last)) if found.index < last.index => {
            StorageError::quarantine(Damage::EntriesLost { first: found.index + 1, last: last.index }, detail)
        }
        _ => StorageError::quarantine(Damage::LogStale, detail),
    }
}

fn entry_text(position: Option<Position>) -> String {
    position.map_or_else(|| "no entry".to_owned(), |position| format!("entry {}", position.index))
}

fn compare_vote(image: &Scan, acknowledged: &Checkpoint) -> Result<(), StorageError> {
    let found = tip_state_of(image).vote;
    let is_newer = image.vote.as_ref().is_some_and(|record| record.stamp.sequence > acknowledged.sequence);
    if is_newer || found == acknowledged.vote {
        return Ok(());
    }
    Err(StorageError::quarantine(Damage::VoteLost, "the vote in the log is not the acknowledged one"))
}

fn compare_purge_mark(image: &Scan, acknowledged: &Checkpoint) -> Result<(), StorageError> {
    let found = tip_state_of(image).purged;
    let is_newer = image.purged.as_ref().is_some_and(|mark| {
        mark.stamp.sequence > acknowledged.sequence
            && acknowledged.purged.is_none_or(|purged| purged.index < mark.index)
    });
    if is_newer || found == acknowledged.purged {
        return Ok(());
    }
    let detail = format!(
        "the log is purged through {}, acknowledged was {}",
        entry_text(found),
        entry_text(acknowledged.purged),
    );
    Err(StorageError::quarantine(Damage::PurgeMarkLost, detail))
}

fn compare_last(image: &Scan, acknowledged: &Checkpoint, last: Position) -> Result<(), StorageError> {
    if let Some(mark) = &image.purged
        && mark.index >= last.index
    {
        // A mark beyond the acknowledged end replaces it; a mark at the end must be the end.
        return if mark.index > last.index || mark.chain == last.chain {
            Ok(())
        } else {
            Err(StorageError::quarantine(
                Damage::ChainBroken { index: last.index },
                "the purge mark is not the tip",
            ))
        };
    }
    let found = image.entries.iter().rev().find(|entry| entry.index == last.index);
    match found {
        Some(entry) if entry.hash() == last.chain => Ok(()),
        Some(_) => {
            let detail = "the log holds another entry than the acknowledged one";
            Err(StorageError::quarantine(Damage::ChainBroken { index: last.index }, detail))
        }
        None if was_cut_on_purpose(image, acknowledged, last) => Ok(()),
        None => {
            let end = tip_state_of(image).last.map(|end| end.index);
            let damage = Damage::EntriesLost { first: end.map_or(0, |end| end + 1), last: last.index };
            Err(StorageError::quarantine(damage, format!("the log ends at {end:?}")))
        }
    }
}

fn was_cut_on_purpose(image: &Scan, acknowledged: &Checkpoint, last: Position) -> bool {
    image.truncation.as_ref().is_some_and(|mark| {
        mark.stamp.sequence > acknowledged.sequence
            && mark.stamp.sequence == image.sequence
            && mark.cut_last == Some((last.index, last.chain))
    })
}

/// The WAL writes that sled lacks. sled may hold some already, because a crash can interrupt a batch.
///
/// # Errors
/// [`StorageError::Quarantine`] if the two do not belong together.
pub(crate) fn lacking(
    image: &Scan,
    acknowledged: &Checkpoint,
    mut additions: Additions,
) -> Result<Additions, StorageError> {
    // Whatever sled has beyond the checkpoint was written after the WAL, so its hint is the newer one.
    if image.sequence > acknowledged.sequence {
        additions.committed = None;
    }
    // The WAL's last vote is written to sled first, so a vote after the checkpoint is at least as new.
    if image.vote.as_ref().is_some_and(|record| record.stamp.sequence > acknowledged.sequence) {
        additions.vote = None;
    }
    let purged = image.purged.as_ref().map(|mark| mark.index);
    let first_live = image.entries.first().map_or(u64::MAX, |entry| entry.index);
    let mut lacking = Vec::new();
    for entry in additions.entries {
        let place = entry.index.checked_sub(first_live).and_then(|place| usize::try_from(place).ok());
        match place.and_then(|place| image.entries.get(place)) {
            Some(found) if (found.term, &found.payload) == (entry.term, &entry.payload) => {}
            Some(_) => {
                let damage = Damage::ChainBroken { index: entry.index };
                return Err(StorageError::quarantine(damage, "the journal has another entry than the log"));
            }
            None if purged.is_some_and(|purged| entry.index <= purged) => {}
            None => lacking.push(entry),
        }
    }
    let end = tip_state_of(image).last.map(|last| last.index);
    if let (Some(end), Some(first)) = (end, lacking.first())
        && first.index != end + 1
    {
        let damage = Damage::EntriesMissing { first: end + 1, last: first.index.saturating_sub(1) };
        return Err(StorageError::quarantine(damage, format!("the journal goes on at {}", first.index)));
    }
    Ok(Additions { entries: lacking, ..additions })
}

//! Bounded history of recent events, for the event stream.
//!
//! - An event's offset is its revision and its index in that revision. It is the same on every replica.
//! - The history holds every event after its floor, and refuses a read that starts below the floor.
//! - It is not part of the state. After a restart or an installed snapshot, the floor is the snapshot's
//!   revision.
//! - Readers share immutable blocks and keep their own offsets, so `apply` never waits for a reader.

use std::collections::VecDeque;
use std::sync::Arc;

use slotkeeper_state::codec;
use slotkeeper_state::{Event, JobId, LogicalTime, Revision, State, TaskManagerId};

/// Events that the history keeps.
const EVENTS_MAX: usize = 200_000;
/// Memory that the history takes.
const BYTES_MAX: usize = 32 << 20;
/// Events in one block, and about as many in one read.
const BLOCK_EVENTS_MAX: usize = 256;

/// A place in the sequence of all events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventOffset {
    pub revision: Revision,
    /// The index in the revision, from 0.
    pub position: u32,
}

impl EventOffset {
    /// The place after all events of `revision`.
    pub fn end_of(revision: Revision) -> Self {
        Self { revision, position: u32::MAX }
    }
}

/// An event, and what the stream needs to know beyond it.
#[derive(Debug)]
pub struct RecordedEvent {
    pub event: Event,
    /// The job and TaskManager of an allocation that the event names only by its id.
    pub holder: Option<(JobId, TaskManagerId)>,
}

/// Consecutive events of one revision; at least one.
#[derive(Debug)]
pub struct EventBlock {
    pub time: LogicalTime,
    first: EventOffset,
    last: EventOffset,
    events: Box<[RecordedEvent]>,
    bytes: usize,
}

impl EventBlock {
    /// Splits the events of the record that led to `state`.
    pub(super) fn split(events: &[Event], state: &State) -> Vec<Self> {
        let offset = |index: usize| EventOffset {
            revision: state.revision(),
            position: u32::try_from(index).expect("a record has fewer than 2^32 events"),
        };
        let block = |(number, events): (usize, &[Event])| {
            // The encoded size stands for the texts that the events keep alive.
            let texts = codec::at_level(state.feature_level(), || codec::encoded_bytes(events));
            let first = number * BLOCK_EVENTS_MAX;
            Self {
                time: state.now(),
                first: offset(first),
                last: offset(first + events.len() - 1),
                events: events.iter().map(|event| record(event, state)).collect(),
                bytes: size_of::<Self>()
                    + events.len() * size_of::<RecordedEvent>()
                    + texts.expect("the chain hash has encoded these events"),
            }
        };
        events.chunks(BLOCK_EVENTS_MAX).enumerate().map(block).collect()
    }

    /// The events with their offsets.
    pub fn events(&self) -> impl Iterator<Item = (EventOffset, &RecordedEvent)> {
        let offsets = (self.first.position..).map(|position| EventOffset { position, ..self.first });
        offsets.zip(&self.events)
    }
}

fn record(event: &Event, state: &State) -> RecordedEvent {
    let holder = match event {
        Event::AllocationActive { id } => match state.allocations().get(id) {
            Some(living) => Some((living.job.clone(), living.task_manager.clone())),
            // A later command of the same record ended it.
            None => state.ended_allocation(*id).map(|ended| (ended.job.clone(), ended.task_manager.clone())),
        },
        _ => None,
    };
    RecordedEvent { event: event.clone(), holder }
}

/// The result of one read.
#[derive(Debug)]
pub struct EventPage {
    /// The first block may begin with events that the reader has seen.
    pub blocks: Vec<Arc<EventBlock>>,
    /// Where the next read starts.
    pub next: EventOffset,
}

/// The history no longer holds all events after the requested offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacted {
    /// The lowest offset that a read can start after.
    pub floor: EventOffset,
}

/// The events after `floor`, up to the end of `revision`.
#[derive(Debug)]
pub(super) struct History {
    blocks: VecDeque<Arc<EventBlock>>,
    floor: EventOffset,
    revision: Revision,
    events: usize,
    bytes: usize,
}

impl History {
    /// An empty history that continues `revision`.
    pub(super) fn after(revision: Revision) -> Self {
        Self { blocks: VecDeque::new(), floor: EventOffset::end_of(revision), revision, events: 0, bytes: 0 }
    }

    pub(super) fn event_count(&self) -> usize {
        self.events
    }

    pub(super) fn floor(&self) -> EventOffset {
        self.floor
    }

    /// Appends the next revision. Evicts the oldest blocks beyond the limits, but none of this revision.
    pub(super) fn push(&mut self, revision: Revision, blocks: Vec<EventBlock>) {
        self.revision = revision;
        if blocks.is_empty() {
            return;
        }
        for block in blocks {
            self.events += block.events.len();
            self.bytes += block.bytes;
            self.blocks.push_back(Arc::new(block));
        }
        while (self.events > EVENTS_MAX || self.bytes > BYTES_MAX)
            && let Some(evicted) = self.blocks.pop_front_if(|oldest| oldest.last.revision < revision)
        {
            self.events -= evicted.events.len();
            self.bytes -= evicted.bytes;
            self.floor = evicted.last;
        }
    }

    /// The next few hundred events after `after`.
    pub(super) fn read(&self, after: EventOffset) -> Result<EventPage, Compacted> {
        if after < self.floor {
            return Err(Compacted { floor: self.floor });
        }
        let start = self.blocks.partition_point(|block| block.last <= after);
        let (mut blocks, mut events) = (Vec::new(), 0);
        for block in self.blocks.range(start..) {
            blocks.push(Arc::clone(block));
            events += block.events.len();
            if events >= BLOCK_EVENTS_MAX {
                return Ok(EventPage { blocks, next: block.last });
            }
        }
        Ok(EventPage { blocks, next: after.max(EventOffset::end_of(self.revision)) })
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::{Record, Round, SessionNumber};

    use super::*;

    /// A history, and a state that supplies its revisions.
    struct Rig(History, State);

    impl Rig {
        fn new() -> Self {
            Self(History::after(Revision(0)), State::new())
        }

        fn push(&mut self, event: &Event, count: usize) {
            let batch = Round { session: SessionNumber(1), at: LogicalTime(0), steps: Vec::new() };
            let revision = self.1.apply(&Record::Round(batch)).revision;
            self.0.push(revision, EventBlock::split(&vec![event.clone(); count], &self.1));
        }

        fn offsets_after(&self, mut after: EventOffset) -> Result<Vec<(u64, u32)>, Compacted> {
            let mut offsets = Vec::new();
            while after < EventOffset::end_of(self.1.revision()) {
                let page = self.0.read(after)?;
                let read = page.blocks.iter().flat_map(|block| block.events()).filter(|(at, _)| *at > after);
                offsets.extend(read.map(|(at, _)| (at.revision.0, at.position)));
                after = page.next;
            }
            Ok(offsets)
        }
    }

    fn offset(revision: u64, position: u32) -> EventOffset {
        EventOffset { revision: Revision(revision), position }
    }

    #[test]
    fn a_read_continues_after_any_offset_without_gap_or_duplicate() {
        let (mut rig, mut all) = (Rig::new(), Vec::new());
        for (revision, count) in (1..).zip([2, 0, 600, 256, 1, 0]) {
            rig.push(&Event::SettingsChanged, count as usize);
            all.extend((0..count).map(|position: u32| (revision, position)));
        }
        assert_eq!(rig.offsets_after(rig.0.floor()).unwrap(), all);
        for (index, (revision, position)) in all.iter().enumerate() {
            assert_eq!(rig.offsets_after(offset(*revision, *position)).unwrap(), all[index + 1..]);
        }
    }

    #[test]
    fn a_reader_ahead_of_the_replica_keeps_its_offset() {
        let mut rig = Rig::new();
        rig.push(&Event::SettingsChanged, 1);
        let page = rig.0.read(offset(7, 2)).unwrap();
        assert_eq!((page.blocks.len(), page.next), (0, offset(7, 2)));
    }

    #[test]
    fn the_count_limit_evicts_the_oldest_events_and_a_read_below_them_is_refused() {
        let mut rig = Rig::new();
        rig.push(&Event::SettingsChanged, 2);
        rig.push(&Event::SettingsChanged, EVENTS_MAX + 1);
        assert_eq!(rig.offsets_after(offset(1, 0)), Err(Compacted { floor: offset(1, 1) }));
        assert_eq!(
            rig.offsets_after(offset(1, 1)).unwrap().len(),
            EVENTS_MAX + 1,
            "the newest revision stays"
        );
        rig.push(&Event::SettingsChanged, 1);
        assert!(rig.0.events <= EVENTS_MAX);
    }

    #[test]
    fn long_names_count_against_the_byte_limit() {
        let mut rig = Rig::new();
        let event = Event::JobPut { id: JobId::new(&"j".repeat(128)).unwrap() };
        (0..EVENTS_MAX / 1_000).for_each(|_| rig.push(&event, 1_000));
        assert!(rig.0.bytes <= BYTES_MAX && rig.0.events < EVENTS_MAX, "{} events", rig.0.events);
    }
}

//! Linearizability search (Wing, Gong and Lowe).
//!
//! The result is a witness order, a proof that none exists, or that a limit was reached. An open operation
//! may take effect at any time after its start, or never. These optimizations lose no valid order:
//! - Indistinguishable open operations are tried in the order of their start.
//! - Each pair of placed operations and state is visited once. The set is stored as the bits after its first
//!   gap, so memory grows with concurrency and not quadratically with the history.
//! - Candidates are tried in the order suggested by revisions and tokens, which shortens a valid search.
//! - A read-only operation is placed as soon as its response matches, without alternatives.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::rc::Rc;
use std::time::Instant;

use super::operation::{Action, Operation, Outcome};

/// A sequential specification.
pub trait Model {
    type State: Debug + Clone + Eq + Hash;

    /// The state before the first operation.
    fn initial(&self) -> Self::State;

    /// The state after `operation`, or `None` if `state` demands another answer.
    fn step(&self, state: &Self::State, operation: &Operation) -> Option<Self::State>;

    /// Whether a later read of `job` can still match `state`.
    fn can_show(&self, _state: &Self::State, _job: u8) -> bool {
        true
    }
}

/// When to give up.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    /// Pairs of placed operations and state that are remembered.
    pub configurations: usize,
    /// When the time is over.
    pub deadline: Instant,
}

/// What the search found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// An order exists.
    Linearizable,
    /// None exists. The text says how far the best attempt came.
    Violation(String),
    /// A limit was reached. The text says how far the best attempt came.
    Undecided(String),
}

const NONE: usize = usize::MAX;

/// A linked list of the starts and ends of completed operations, in time order. Placed operations are
/// unlinked.
struct Timeline {
    /// Event `2 * operation` is a start, and `2 * operation + 1` an end. The last index is the list's head.
    next: Vec<usize>,
    previous: Vec<usize>,
    head: usize,
}

impl Timeline {
    fn new(known: &[&Operation]) -> Self {
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(known.len() * 2);
        for (index, operation) in known.iter().enumerate() {
            // At equal times beginnings come first: such operations count as overlapping.
            events.push((operation.began_ns, false, index * 2));
            events.push((end_of(operation), true, index * 2 + 1));
        }
        events.sort_unstable();
        let head = known.len() * 2;
        let mut timeline = Self { next: vec![NONE; head + 1], previous: vec![NONE; head + 1], head };
        let mut last = head;
        for (_, _, event) in events {
            timeline.next[last] = event;
            timeline.previous[event] = last;
            last = event;
        }
        timeline
    }

    fn first(&self) -> usize {
        self.next[self.head]
    }

    fn unlink(&mut self, event: usize) {
        let (before, after) = (self.previous[event], self.next[event]);
        self.next[before] = after;
        if after != NONE {
            self.previous[after] = before;
        }
    }

    fn relink(&mut self, event: usize) {
        let (before, after) = (self.previous[event], self.next[event]);
        self.next[before] = event;
        if after != NONE {
            self.previous[after] = event;
        }
    }

    fn take_out(&mut self, operation: usize) {
        self.unlink(operation * 2);
        self.unlink(operation * 2 + 1);
    }

    fn put_back(&mut self, operation: usize) {
        self.relink(operation * 2 + 1);
        self.relink(operation * 2);
    }
}

fn end_of(operation: &Operation) -> u64 {
    operation.ended_ns.unwrap_or(u64::MAX)
}

/// Which operations are placed.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Placed {
    first_word: usize,
    words: Box<[u64]>,
    open: Box<[u64]>,
}

/// The operations that may come next, in trial order: those that began before `end`. That is the earliest end
/// of an unplaced operation, or `NONE` when all are placed.
struct Candidates {
    hinted: Vec<Candidate>,
    end: usize,
}

/// An index into `known`, or into `open` for an operation whose outcome was learned after the run.
#[derive(Clone, Copy)]
enum Candidate {
    Known(usize),
    Late(usize),
}

/// Which candidate is tried next.
#[derive(Clone, Copy)]
enum Cursor {
    /// None yet.
    First,
    /// This operation, which never changes anything, and no other.
    Settled(usize),
    /// The candidate at this index of `hinted`.
    Hinted(usize),
    /// The number of open operations left to try, latest first.
    Open(usize),
}

/// A placed operation, with the data for backtracking.
struct Step<State> {
    candidates: Rc<Candidates>,
    cursor: Cursor,
    before: State,
    highest: usize,
}

struct Search<'a, M: Model> {
    part: &'a M,
    known: Vec<&'a Operation>,
    open: Vec<&'a Operation>,
    /// For each of `open`: the previous one with an equal action and outcome.
    twins: Vec<Option<usize>>,
    /// By job: reads that are not placed.
    reads_left: Vec<usize>,
    /// For each of `known`, and of `open`: its place in the order that the answers hint at.
    hints: (Vec<Hint>, Vec<Hint>),
    timeline: Timeline,
    state: M::State,
    placed: Vec<u64>,
    open_placed: Vec<u64>,
    /// The placed operation that began last.
    highest: usize,
    steps: Vec<Step<M::State>>,
    seen: HashSet<(Placed, M::State)>,
    furthest: usize,
    obstacle: Option<(usize, M::State)>,
}

/// Looks for an order of `operations`, which are all of `part`.
pub fn search(part: &impl Model, operations: &[Operation], limit: Limit) -> Finding {
    let (mut known, mut open): (Vec<&Operation>, Vec<&Operation>) =
        operations.iter().partition(|operation| operation.has_ended());
    known.sort_by_key(|operation| operation.began_ns);
    open.sort_by_key(|operation| operation.began_ns);
    let mut reads_left = vec![0; usize::from(u8::MAX) + 1];
    for job in known.iter().filter_map(|operation| job_read(operation)) {
        reads_left[usize::from(job)] += 1;
    }
    Search {
        part,
        twins: twins(&open),
        reads_left,
        hints: (hints(&known), hints(&open)),
        timeline: Timeline::new(&known),
        state: part.initial(),
        placed: vec![0; known.len() / 64 + 1],
        open_placed: vec![0; open.len() / 64 + 1],
        highest: 0,
        steps: Vec::new(),
        seen: HashSet::new(),
        furthest: 0,
        obstacle: None,
        known,
        open,
    }
    .run(limit)
}

fn twins(open: &[&Operation]) -> Vec<Option<usize>> {
    let is_like =
        |one: &Operation, other: &Operation| one.action == other.action && one.outcome == other.outcome;
    let twin = |index: usize| (0..index).rev().find(|other| is_like(open[*other], open[index]));
    (0..open.len()).map(twin).collect()
}

fn hints(operations: &[&Operation]) -> Vec<Hint> {
    operations.iter().map(|operation| hint(operation)).collect()
}

fn never_changes(operation: &Operation) -> bool {
    match &operation.outcome {
        Outcome::Refused => true,
        Outcome::Granted { slots } => slots.is_empty(),
        _ => !operation.is_write(),
    }
}

/// Revision, kind, token.
type Hint = (u64, u8, u64);

/// A round decides commands before requests for slots, and gives tokens in its order; a read shows the whole
/// round.
fn hint(operation: &Operation) -> Hint {
    let revision = operation.revision.unwrap_or(u64::MAX);
    match (&operation.action, &operation.outcome) {
        (Action::Allocate { .. }, Outcome::Granted { slots }) if !slots.is_empty() => {
            (revision, 1, slots[0].fencing_token)
        }
        (Action::Allocate { .. }, _) => (revision, 2, operation.began_ns),
        _ if operation.is_write() => (revision, 0, operation.began_ns),
        _ => (revision, 3, operation.began_ns),
    }
}

fn job_read(operation: &Operation) -> Option<u8> {
    if let Action::ReadJob { job } = operation.action { Some(job) } else { None }
}

impl<M: Model> Search<'_, M> {
    fn run(mut self, limit: Limit) -> Finding {
        let (mut candidates, mut cursor) = (self.candidates(), Cursor::First);
        let mut looked = 0u64;
        while candidates.end != NONE {
            looked += 1;
            let is_late = looked.is_multiple_of(1024) && Instant::now() > limit.deadline;
            if is_late || self.seen.len() > limit.configurations {
                return Finding::Undecided(self.account());
            }
            let is_placed = match cursor {
                Cursor::First => match self.without_effect(&candidates) {
                    Some(index) => {
                        cursor = Cursor::Settled(index);
                        self.place_known(index, (&candidates, cursor))
                    }
                    None => {
                        cursor = Cursor::Hinted(0);
                        continue;
                    }
                },
                Cursor::Hinted(position) => match candidates.hinted.get(position) {
                    Some(Candidate::Known(index)) => self.place_known(*index, (&candidates, cursor)),
                    Some(Candidate::Late(index)) => self.place_open(*index, (&candidates, cursor)),
                    None => {
                        cursor = Cursor::Open(self.open_before(candidates.end));
                        continue;
                    }
                },
                Cursor::Settled(_) | Cursor::Open(0) => {
                    let Some(step) = self.take_back(candidates.end) else {
                        return Finding::Violation(self.account());
                    };
                    (candidates, cursor) = (step.candidates, step.cursor);
                    false
                }
                Cursor::Open(count) => self.place_open(count - 1, (&candidates, cursor)),
            };
            (candidates, cursor) = match cursor {
                _ if is_placed => (self.candidates(), Cursor::First),
                Cursor::Hinted(position) => (candidates, Cursor::Hinted(position + 1)),
                Cursor::Open(count) => (candidates, Cursor::Open(count - 1)),
                Cursor::First | Cursor::Settled(_) => (candidates, cursor),
            };
        }
        Finding::Linearizable
    }

    fn candidates(&self) -> Rc<Candidates> {
        let mut hinted = Vec::new();
        let mut event = self.timeline.first();
        while event != NONE && event.is_multiple_of(2) {
            hinted.push(Candidate::Known(event / 2));
            event = self.timeline.next[event];
        }
        if event != NONE {
            let is_left = |index: &usize| self.open[*index].is_known() && !is_set(&self.open_placed, *index);
            hinted.extend((0..self.open_before(event)).filter(is_left).map(Candidate::Late));
        }
        hinted.sort_by_key(|candidate| match candidate {
            Candidate::Known(index) => self.hints.0[*index],
            Candidate::Late(index) => self.hints.1[*index],
        });
        Rc::new(Candidates { hinted, end: event })
    }

    /// A candidate whose answer matches and that changes no state wherever it is placed. Putting a job's
    /// current master does not qualify, because it could change a later state.
    fn without_effect(&self, candidates: &Candidates) -> Option<usize> {
        let is_right =
            |index: &usize| self.part.step(&self.state, self.known[*index]).as_ref() == Some(&self.state);
        let known = candidates.hinted.iter().filter_map(|candidate| match candidate {
            Candidate::Known(index) => Some(*index),
            Candidate::Late(_) => None,
        });
        known.filter(|index| never_changes(self.known[*index])).find(is_right)
    }

    fn place_known(&mut self, index: usize, (candidates, cursor): (&Rc<Candidates>, Cursor)) -> bool {
        let Some(next) = self.part.step(&self.state, self.known[index]) else { return false };
        set(&mut self.placed, index, true);
        self.timeline.take_out(index);
        let highest = self.highest;
        self.highest = highest.max(index);
        if self.is_new(&next) {
            let before = std::mem::replace(&mut self.state, next);
            self.steps.push(Step { candidates: Rc::clone(candidates), cursor, before, highest });
            if let Some(job) = job_read(self.known[index]) {
                self.reads_left[usize::from(job)] -= 1;
            }
            return true;
        }
        self.highest = highest;
        self.timeline.put_back(index);
        set(&mut self.placed, index, false);
        false
    }

    /// How many operations without an end began before this end.
    fn open_before(&self, end: usize) -> usize {
        let end_ns = end_of(self.known[end / 2]);
        self.open.partition_point(|operation| operation.began_ns <= end_ns)
    }

    /// Places an operation without an end, if that can lead anywhere. The latest is tried first, because most
    /// operations take effect soon or never.
    fn place_open(&mut self, index: usize, (candidates, cursor): (&Rc<Candidates>, Cursor)) -> bool {
        let is_next = self.twins[index].is_none_or(|twin| is_set(&self.open_placed, twin));
        if !is_next || is_set(&self.open_placed, index) {
            return false;
        }
        let Some(next) = self.after_open(self.open[index]) else { return false };
        set(&mut self.open_placed, index, true);
        if self.is_new(&next) {
            let before = std::mem::replace(&mut self.state, next);
            self.steps.push(Step {
                candidates: Rc::clone(candidates),
                cursor,
                before,
                highest: self.highest,
            });
            return true;
        }
        set(&mut self.open_placed, index, false);
        false
    }

    /// The state after an open operation. `None` prunes one that changes nothing, or that grants slots which
    /// a remaining read cannot show.
    fn after_open(&self, operation: &Operation) -> Option<M::State> {
        let next = self.part.step(&self.state, operation).filter(|next| *next != self.state)?;
        let is_lost_for_good = match operation.action {
            Action::Allocate { job, .. } => {
                self.reads_left[usize::from(job)] > 0 && !self.part.can_show(&next, job)
            }
            _ => false,
        };
        (!is_lost_for_good).then_some(next)
    }

    /// Undoes and returns the last step, if there is one.
    fn take_back(&mut self, end: usize) -> Option<Step<M::State>> {
        self.note_obstacle(end / 2);
        let mut step = self.steps.pop()?;
        std::mem::swap(&mut self.state, &mut step.before);
        self.highest = step.highest;
        match step.cursor {
            Cursor::Settled(index) => self.displace(index),
            Cursor::Hinted(position) => match step.candidates.hinted[position] {
                Candidate::Known(index) => self.displace(index),
                Candidate::Late(index) => set(&mut self.open_placed, index, false),
            },
            Cursor::Open(count) => set(&mut self.open_placed, count - 1, false),
            Cursor::First => unreachable!("a step has placed something"),
        }
        Some(step)
    }

    fn displace(&mut self, index: usize) {
        set(&mut self.placed, index, false);
        self.timeline.put_back(index);
        if let Some(job) = job_read(self.known[index]) {
            self.reads_left[usize::from(job)] += 1;
        }
    }

    /// Whether these placed operations with this state were not looked at before.
    fn is_new(&mut self, state: &M::State) -> bool {
        let first = self.timeline.first();
        let first_gap = if first == NONE { self.known.len() } else { first / 2 };
        let first_word = first_gap / 64;
        let words = self.placed.get(first_word..=self.highest / 64).unwrap_or_default();
        let placed = Placed { first_word, words: words.into(), open: self.open_placed.as_slice().into() };
        self.seen.insert((placed, state.clone()))
    }

    fn note_obstacle(&mut self, operation: usize) {
        if self.obstacle.is_none() || self.steps.len() > self.furthest {
            self.furthest = self.steps.len();
            self.obstacle = Some((operation, self.state.clone()));
        }
    }

    fn account(&self) -> String {
        let Some((operation, state)) = &self.obstacle else { return "nothing was in the way yet".to_owned() };
        format!(
            "after {} of {} operations nothing explains {:?}; the state was {state:?}",
            self.furthest,
            self.known.len(),
            self.known[*operation]
        )
    }
}

fn set(bits: &mut [u64], index: usize, value: bool) {
    let mask = 1 << (index % 64);
    if value { bits[index / 64] |= mask } else { bits[index / 64] &= !mask }
}

fn is_set(bits: &[u64], index: usize) -> bool {
    bits[index / 64] & (1 << (index % 64)) != 0
}

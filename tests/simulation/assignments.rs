//! Each worker's list, built from changes, must equal the full list.
//!
//! The requests and answers of the long poll are lost, repeated and reordered. Each server has its own record
//! of what it has sent, and loses it with its process.

use std::collections::BTreeMap;

use slotkeeper::api::allocations::Allocation;
use slotkeeper_api::capacity::assignments::{AssignmentChanges, ReceivedAssignments, SentAssignments};
use slotkeeper_api::render;
use slotkeeper_state::{State, TaskManagerId};
use uuid::Uuid;

use crate::draw::Draw;
use crate::tally::{self, Effect};

const FAULT_PERCENT: u64 = 8;

pub struct AssignmentPolls {
    draw: Draw,
    workers: BTreeMap<TaskManagerId, Worker>,
}

#[derive(Default)]
struct Worker {
    received: ReceivedAssignments<Allocation>,
    /// By the server's node id.
    sent: BTreeMap<u64, SentAssignments>,
    last_request: Option<Uuid>,
    /// Each with the full list of the same state.
    answers: Vec<(AssignmentChanges, Vec<Allocation>)>,
}

impl AssignmentPolls {
    pub fn new(seed: u64) -> Self {
        Self { draw: Draw::new(seed), workers: BTreeMap::new() }
    }

    pub fn step(&mut self, state: &State) {
        for id in state.task_managers().keys() {
            let worker = self.workers.entry(id.clone()).or_default();
            worker.ask(state, id, &mut self.draw);
            worker.take_answers(&mut self.draw);
        }
    }
}

impl Worker {
    fn ask(&mut self, state: &State, id: &TaskManagerId, draw: &mut Draw) {
        if draw.percent(1) {
            self.sent.remove(&state.session_node());
        }
        if !draw.percent(FAULT_PERCENT) {
            self.last_request = self.received.version();
        }

        let sent = self.sent.entry(state.session_node()).or_default();
        let changes =
            sent.advance(state, id, self.last_request, Uuid::from_u64_pair(0, draw.next())).unwrap();
        let mut full = render::assignments(state, &state.assigned(id));
        full.sort_by_key(|allocation| allocation.allocation_id);
        self.answers.insert(draw.index(self.answers.len() + 1), (changes, full));
    }

    fn take_answers(&mut self, draw: &mut Draw) {
        for (changes, full) in std::mem::take(&mut self.answers) {
            if draw.percent(FAULT_PERCENT) {
                self.answers.push((changes.clone(), full.clone()));
            }
            if draw.percent(FAULT_PERCENT) {
                continue;
            }

            let fits = changes.since.is_none() || changes.since == self.received.version();
            if fits && (1..full.len()).contains(&changes.changed.len()) {
                tally::saw(Effect::PartialList);
            }
            let list = self.received.apply(changes, |allocation| allocation).ok();
            assert_eq!(list.map(|list| list.cloned().collect::<Vec<_>>()), fits.then_some(full));
        }
    }
}

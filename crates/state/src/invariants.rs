//! The numbered invariants of the state.
//!
//! Each has a permanent number, a name, a description and one function in `invariants/`. A check is read-only
//! and linear in the size of the state. A violation stops the node. A test keeps `docs/design/invariants.md`
//! in step.

use std::fmt;
use std::ops::Deref;

use crate::state::State;

mod amounts;
mod batches;
mod devices;
mod elections;
mod growth;
mod history;
mod membership;
mod pools;
mod references;
mod replicas;
mod sharing;
mod teams;
mod tokens;
mod usage;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The number of the invariant.
    pub number: u8,
    /// Its name.
    pub name: &'static str,
    /// What is wrong, with ids.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "I{} ({}): {}", self.number, self.name, self.detail)
    }
}

/// What is wrong, in words with ids; `Ok` if nothing is.
type Finding = Result<(), String>;

/// How an invariant is checked.
#[derive(Clone, Copy)]
enum Check {
    /// On one state.
    State(fn(&Checked<'_>) -> Finding),
    /// On an earlier and a later state of one log.
    Step(fn(&State, &Checked<'_>) -> Finding),
}

/// One invariant.
#[derive(Clone, Copy)]
pub struct Invariant {
    /// Its number, for ever.
    pub number: u8,
    /// Its name, in a few words.
    pub name: &'static str,
    /// What must hold.
    pub description: &'static str,
    check: Check,
}

/// In the order of their numbers. Append only.
const INVARIANTS: &[Invariant] = &[
    Invariant {
        number: 1,
        name: "one allocation per slot",
        description: "A slot has at most one allocation, and each allocation has the slot that it names.",
        check: Check::State(membership::one_allocation_per_slot),
    },
    Invariant {
        number: 2,
        name: "allocations fit",
        description: "What is free on a TaskManager is its total less its allocations and stuck slots, and no slot is beyond its offer.",
        check: Check::State(amounts::allocations_fit),
    },
    Invariant {
        number: 3,
        name: "numbers only grow",
        description: "Counters, epochs and generations never fall, and a new allocation has a new, higher token.",
        check: Check::Step(growth::numbers_only_grow),
    },
    Invariant {
        number: 4,
        name: "no orphans",
        description: "Every allocation belongs to a known job, which lists it, and to a known TaskManager.",
        check: Check::State(membership::no_orphans),
    },
    Invariant {
        number: 5,
        name: "usage is the sum",
        description: "What a queue or a job is charged is the sum over its allocations, except that a queue pays for a whole exclusive TaskManager; a queue counts its running jobs.",
        check: Check::State(amounts::usage_is_the_sum),
    },
    Invariant {
        number: 6,
        name: "no queue above its maximum",
        description: "What a queue is charged stays within its maximum, unless an operator lowered that by force.",
        check: Check::State(amounts::no_queue_above_its_maximum),
    },
    Invariant {
        number: 7,
        name: "nothing on the lost",
        description: "An allocation is unreachable exactly if its TaskManager is lost.",
        check: Check::State(membership::nothing_on_the_lost),
    },
    Invariant {
        number: 8,
        name: "time and revision never fall",
        description: "Logical time, revision and session never fall, and the cluster never changes.",
        check: Check::Step(growth::time_and_revision_never_fall),
    },
    Invariant {
        number: 9,
        name: "finished jobs hold nothing",
        description: "A finished job has no allocation and no requirement.",
        check: Check::State(membership::finished_jobs_hold_nothing),
    },
    Invariant {
        number: 10,
        name: "indexes equal a rebuild",
        description: "What is derived incrementally equals what is derived anew.",
        check: Check::State(membership::indexes_equal_a_rebuild),
    },
    Invariant {
        number: 11,
        name: "node ids are minted once",
        description: "No two minted nodes have the same id, and none is above the counter.",
        check: Check::State(growth::node_ids_are_minted_once),
    },
    Invariant {
        number: 12,
        name: "lines hold what names them",
        description: "A requirement holds exactly the allocations that name it, and no more than it desires, plus one for each move.",
        check: Check::State(membership::lines_hold_what_names_them),
    },
    Invariant {
        number: 13,
        name: "drains end",
        description: "A TaskManager that drains holds a slot or may still be stopping work; one that is drained holds none.",
        check: Check::State(membership::drains_end),
    },
    Invariant {
        number: 14,
        name: "what is minted is unique",
        description: "Allocations are minted by this cluster, their tokens are unique, and none has ended and lives.",
        check: Check::State(growth::what_is_minted_is_unique),
    },
    Invariant {
        number: 15,
        name: "everything is bounded",
        description: "Every list of the state is within its limit.",
        check: Check::State(amounts::everything_is_bounded),
    },
    Invariant {
        number: 16,
        name: "the feature level never falls",
        description: "The feature level never falls, and is one that this release supports.",
        check: Check::Step(growth::the_feature_level_never_falls),
    },
    Invariant {
        number: 17,
        name: "kept cordons are of absent TaskManagers",
        description: "A kept cordon is a cordon or a drain of a TaskManager that is not registered; level 1 keeps none.",
        check: Check::State(membership::kept_cordons_are_of_absent_task_managers),
    },
    Invariant {
        number: 18,
        name: "queues form a tree",
        description: "Every parent exists and has no jobs, there is no cycle, and children are guaranteed no more than their parent.",
        check: Check::State(sharing::queues_form_a_tree),
    },
    Invariant {
        number: 19,
        name: "use above a ceiling only falls",
        description: "A queue never grows beyond its maximum, or beyond its guarantee plus its borrowing limit.",
        check: Check::Step(sharing::use_above_a_ceiling_only_falls),
    },
    Invariant {
        number: 20,
        name: "terms of grants hold",
        description: "An exclusive TaskManager holds one job, a launch had its launcher, and a revocation names a running job.",
        check: Check::State(sharing::terms_of_grants_hold),
    },
    Invariant {
        number: 21,
        name: "elections are consistent",
        description: "Terms and versions were minted, a holder is bound only to a living allocation, and records are counted and within their limits.",
        check: Check::State(elections::elections_are_consistent),
    },
    Invariant {
        number: 22,
        name: "one holder per term",
        description: "The term of an election only grows, and within a term its holder stays and its lease gets no shorter.",
        check: Check::Step(elections::one_holder_per_term),
    },
    Invariant {
        number: 23,
        name: "workers are consistent",
        description: "A worker has a pool and a minted id, a stopping worker gets no new slots, and both lists are within their limits.",
        check: Check::State(pools::workers_are_consistent),
    },
    Invariant {
        number: 24,
        name: "workers only move on",
        description: "The phase of a worker only moves forwards, and the id of a removed worker never returns.",
        check: Check::Step(pools::workers_only_move_on),
    },
    Invariant {
        number: 25,
        name: "no device is oversold",
        description: "The shares of a device add up to at most the whole, and each allocation holds exactly the devices that it asked for.",
        check: Check::State(devices::no_device_is_oversold),
    },
    Invariant {
        number: 26,
        name: "tokens are consistent",
        description: "A token is found under its hash, any token closes the bootstrap, and the tokens of a pool's worker end with it.",
        check: Check::State(tokens::tokens_are_consistent),
    },
    Invariant {
        number: 27,
        name: "only sole copies linger",
        description: "An allocation is unreachable or stopping only if it has `keep_for` without `replace`, or is stopping with its gang.",
        check: Check::State(membership::only_sole_copies_linger),
    },
    Invariant {
        number: 28,
        name: "moves name own slots",
        description: "A move names only slots of its requirement, and no slot is part of two moves.",
        check: Check::State(membership::moves_name_own_slots),
    },
    Invariant {
        number: 29,
        name: "tasks finish once",
        description: "A task of a batch has at most one allocation, and none once it has succeeded. Only a retry opens a task again, and a succeeded one only if its results were lost or an earlier stage runs again. The members of a gang are of one attempt.",
        check: Check::Step(batches::tasks_finish_once),
    },
    Invariant {
        number: 30,
        name: "rights end with their subjects",
        description: "The token of an allocation names only its job's queue and ends with the allocation. Only a deleted election has a former owner.",
        check: Check::State(tokens::rights_end_with_their_subjects),
    },
    Invariant {
        number: 31,
        name: "tables agree with their entities",
        description: "The shared input files are those of the jobs' uploads, and the list of quarantines is that of the TaskManagers. A TaskManager is unhealthy exactly while it fails a check or is quarantined for all work.",
        check: Check::State(references::tables_agree_with_their_entities),
    },
    Invariant {
        number: 32,
        name: "records agree with their batches",
        description: "Only a batch has records of attempts, within the cluster's budget. A succeeded attempt has exited by itself with status 0, the store had its required results, and its task is done.",
        check: Check::State(batches::records_agree_with_their_batches),
    },
    Invariant {
        number: 33,
        name: "batches wait for their conditions",
        description: "A batch starts only after its dependencies hold, and asks for no slot before that or while it is on hold. No stage waits for a stage that has ended.",
        check: Check::State(batches::batches_wait_for_their_conditions),
    },
    Invariant {
        number: 34,
        name: "credentials agree with their tokens",
        description: "A user ends with its token, and a worker's key with any of its revoked tokens. A person's invitation is used at most once. No token acts for a disabled person.",
        check: Check::State(tokens::credentials_agree_with_their_tokens),
    },
    Invariant {
        number: 35,
        name: "accounts are the charges",
        description: "Each owner's account in a queue is charged what that owner's jobs hold there. The record of use is within its limit.",
        check: Check::State(usage::accounts_are_the_charges),
    },
    Invariant {
        number: 36,
        name: "a job is in one place",
        description: "A job is in the working state, packed in memory or in the store, and is counted once. Corrections of the date are in order.",
        check: Check::State(history::a_job_is_in_one_place),
    },
    Invariant {
        number: 37,
        name: "queue limits are valid",
        description: "Only a known queue has limits on time, memory and owners, and its default time is within its maximum.",
        check: Check::State(teams::queue_limits_are_valid),
    },
    Invariant {
        number: 38,
        name: "schedules serve each date once",
        description: "A schedule has a known queue and bounded records, and is never due at a date that it has served. Only the jobs of its current run can start. Below level 7, the schedule of a disabled person is paused.",
        check: Check::State(teams::schedules_serve_each_date_once),
    },
    Invariant {
        number: 39,
        name: "notifications never change",
        description: "The outbox is bounded. A notification keeps its number and its content, and never returns once it has left.",
        check: Check::Step(teams::notifications_never_change),
    },
    Invariant {
        number: 40,
        name: "identities name one person each",
        description: "An identity of single sign-on names a known person, and no person has two.",
        check: Check::State(teams::identities_name_one_person_each),
    },
    Invariant {
        number: 41,
        name: "replicas have known versions",
        description: "Each replica has a version that its requirement has declared, only missing replicas are in a backoff, and a service is the only work of its job.",
        check: Check::State(replicas::replicas_have_known_versions),
    },
];

/// A state to check, with a callback that lets the caller yield.
#[derive(Clone, Copy)]
pub struct Checked<'a> {
    /// The state.
    pub state: &'a State,
    /// Called after each of many small steps.
    pub rest: &'a dyn Fn(),
}

impl Deref for Checked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.state
    }
}

impl State {
    /// The result of [`Checked::violations`], without yielding.
    pub fn violations(&self) -> Vec<Violation> {
        Checked { state: self, rest: &|| () }.violations()
    }

    /// The result of [`Checked::violations_since`], without yielding.
    pub fn violations_since(&self, previous: &State) -> Vec<Violation> {
        Checked { state: self, rest: &|| () }.violations_since(previous)
    }
}

impl Checked<'_> {
    /// Every invariant that this state breaks on its own; empty when it is sound.
    pub fn violations(&self) -> Vec<Violation> {
        let found = |invariant: &Invariant| match invariant.check {
            Check::State(check) => invariant.found(check(self)),
            Check::Step(_) => None,
        };
        INVARIANTS.iter().filter_map(found).collect()
    }

    /// Every invariant that the way from `previous`, an earlier state of the same log, to this state breaks.
    pub fn violations_since(&self, previous: &State) -> Vec<Violation> {
        let found = |invariant: &Invariant| match invariant.check {
            Check::State(_) => None,
            Check::Step(check) => invariant.found(check(previous, self)),
        };
        INVARIANTS.iter().filter_map(found).collect()
    }

    /// Iterates over `items`, and calls `rest` before each.
    fn each<I: IntoIterator>(&self, items: I) -> impl Iterator<Item = I::Item> {
        let rest = self.rest;
        items.into_iter().inspect(move |_| rest())
    }
}

impl Invariant {
    fn found(&self, finding: Finding) -> Option<Violation> {
        finding.err().map(|detail| Violation { number: self.number, name: self.name, detail })
    }
}

/// Turns a condition that does not hold into a finding.
fn require(holds: bool, detail: impl FnOnce() -> String) -> Finding {
    if holds { Ok(()) } else { Err(detail()) }
}

#[cfg(test)]
mod tests;

//! Linear-time invariant checks over a history. They detect:
//! - An allocation that was granted twice, or shown differently from its grant.
//! - A fencing token that decreased or repeated.
//! - Two live allocations on one slot at one revision.
//! - An acknowledged grant that disappeared without a release.
//! - A queue above its maximum.
//! - A response with a stale revision.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use uuid::Uuid;

use super::operation::{Action, Held, Operation, Outcome, Place};

/// An allocation that an answer names.
struct Life {
    part: u16,
    held: Held,
    /// The grant's revision lies in `granted_from..=granted_by`. If its answer was lost, the first read that
    /// shows it sets the upper bound.
    granted_from: u64,
    granted_by: u64,
}

/// Returns all invariant violations.
pub fn broken(operations: &[Operation]) -> Vec<String> {
    let mut found = Vec::new();
    queues_keep_their_maximum(operations, &mut found);
    let lives = lives(operations, &mut found);
    tokens_only_grow(&lives, &mut found);
    slots_have_one_owner(&lives, &releases(operations), &mut found);
    grants_last_until_released(operations, &mut found);
    answers_never_go_back(operations, &mut found);
    found
}

/// The first of many findings that most likely have one cause, and how many there are.
fn summed_up(findings: Vec<String>) -> Option<String> {
    let more = findings.len().checked_sub(1)?;
    let first = findings.into_iter().next()?;
    Some(if more == 0 { first } else { format!("{first}, and {more} more like this") })
}

fn queues_keep_their_maximum(operations: &[Operation], found: &mut Vec<String>) {
    for operation in operations {
        if let Outcome::Queue { maximum, used } = operation.outcome
            && used > maximum
        {
            found.push(format!("the queue of part {} held {used} of {maximum}", operation.part));
        }
    }
}

/// Which releases of an id may have taken effect, and in which revision at the latest.
fn releases(operations: &[Operation]) -> HashMap<Uuid, Option<u64>> {
    let mut releases: HashMap<Uuid, Option<u64>> = HashMap::new();
    for operation in operations {
        let Action::Release { ids, .. } = &operation.action else { continue };
        for id in ids {
            // A release with an unknown outcome may have taken effect first, at an unknown revision.
            let known = operation.revision.filter(|_| operation.is_known());
            releases
                .entry(*id)
                .and_modify(|first| *first = first.zip(known).map(|(first, known)| first.min(known)))
                .or_insert(known);
        }
    }
    releases
}

/// All allocations that were granted or shown, the lowest token first. Each answer has to show one as the
/// first did.
fn lives(operations: &[Operation], found: &mut Vec<String>) -> Vec<Life> {
    let mut lives: HashMap<Uuid, Life> = HashMap::new();
    for operation in operations {
        let Outcome::Granted { slots } = &operation.outcome else { continue };
        let (granted_from, granted_by) =
            operation.revision.map_or((0, u64::MAX), |revision| (revision, revision));
        for held in slots {
            let life = Life { part: operation.part, held: *held, granted_from, granted_by };
            if lives.insert(held.id, life).is_some() {
                found.push(format!("allocation {} was granted twice", held.id));
            }
        }
    }
    for operation in operations {
        let Outcome::Shown { slots } = &operation.outcome else { continue };
        let (part, shown_in) = (operation.part, operation.revision.unwrap_or(u64::MAX));
        for (index, held) in slots.iter().enumerate() {
            let new = || Life { part, held: *held, granted_from: 0, granted_by: shown_in };
            let life = lives.entry(held.id).or_insert_with(new);
            life.granted_by = life.granted_by.min(shown_in);
            if life.held != *held {
                found.push(format!("{held:?} was shown, which was {:?} before", life.held));
            }
            if shown_in < life.granted_from {
                found.push(format!(
                    "allocation {} was shown in revision {shown_in}, before its grant",
                    held.id
                ));
            }
            if slots[..index].iter().any(|other| other.id == held.id) {
                found.push(format!("allocation {} is there twice in one answer", held.id));
            }
        }
    }
    let mut lives: Vec<Life> = lives.into_values().collect();
    lives.sort_unstable_by_key(|life| (life.held.fencing_token, life.held.id));
    lives
}

/// Tokens count the grants of the whole cluster: none comes twice, and what is granted later has a higher
/// one.
fn tokens_only_grow(lives: &[Life], found: &mut Vec<String>) {
    let twice = lives.windows(2).filter(|pair| pair[0].held.fencing_token == pair[1].held.fencing_token);
    found
        .extend(summed_up(twice.map(|pair| format!("token {} twice", pair[0].held.fencing_token)).collect()));
    let (mut newest, mut fallen) = (0, Vec::new());
    for Life { held, granted_from, granted_by, .. } in lives {
        if *granted_by < newest {
            let token = held.fencing_token;
            fallen.push(format!("tokens fell: {token} is of revision {granted_by}, a lower one of {newest}"));
        }
        newest = newest.max(*granted_from);
    }
    found.extend(summed_up(fallen));
}

fn slots_have_one_owner(lives: &[Life], releases: &HashMap<Uuid, Option<u64>>, found: &mut Vec<String>) {
    let mut slots: BTreeMap<(u16, Place), Vec<&Life>> = BTreeMap::new();
    for life in lives {
        slots.entry((life.part, life.held.place)).or_default().push(life);
    }
    for ((part, place), lives) in slots {
        for pair in lives.windows(2) {
            if let Some(what) = conflict(pair[0], pair[1], releases) {
                found.push(format!("{place:?} of part {part}: {what}"));
            }
        }
    }
}

fn conflict(earlier: &Life, later: &Life, releases: &HashMap<Uuid, Option<u64>>) -> Option<String> {
    let both = || format!("{} and {} at one revision", earlier.held.id, later.held.id);
    match releases.get(&earlier.held.id) {
        None => Some(format!("{}; nobody released the first", both())),
        Some(Some(ended_in)) if *ended_in > later.granted_by => Some(both()),
        Some(_) => None,
    }
}

/// What was granted and never released is in the last read of its job.
fn grants_last_until_released(operations: &[Operation], found: &mut Vec<String>) {
    let mut last: BTreeMap<(u16, u8), (&Operation, BTreeSet<Uuid>)> = BTreeMap::new();
    for operation in operations {
        if let (Action::ReadJob { job }, Outcome::Shown { slots }) = (&operation.action, &operation.outcome) {
            let shown = || (operation, slots.iter().map(|held| held.id).collect());
            let entry = last.entry((operation.part, *job)).or_insert_with(shown);
            if entry.0.began_ns < operation.began_ns {
                *entry = shown();
            }
        }
    }
    let releases = releases(operations);
    for operation in operations {
        let (Action::Allocate { job, .. }, Outcome::Granted { slots }) =
            (&operation.action, &operation.outcome)
        else {
            continue;
        };
        let Some((read, shown)) = last.get(&(operation.part, *job)) else { continue };
        let is_earlier = operation.ended_ns.is_some_and(|ended_ns| ended_ns < read.began_ns);
        for held in slots.iter().filter(|_| is_earlier) {
            if !shown.contains(&held.id) && !releases.contains_key(&held.id) {
                found.push(format!("allocation {} was acknowledged, never released, and is gone", held.id));
            }
        }
    }
}

/// Checks that revisions follow real time. If an operation began after an answer arrived, its revision is at
/// least that answer's, and higher if it is a write.
///
/// Reads and heartbeats, even refused ones, pass a read barrier that starts after the request. A write is
/// decided in a later round, and each round has a new revision. A replay repeats that revision, which is safe
/// because each write has a fresh key. Refusals without a round, as under overload, are retried and not
/// recorded.
fn answers_never_go_back(operations: &[Operation], found: &mut Vec<String>) {
    let mut answers: Vec<(u64, u64)> =
        operations.iter().filter_map(|operation| Some((operation.ended_ns?, operation.revision?))).collect();
    answers.sort_unstable();
    let mut highest = 0;
    for answer in &mut answers {
        highest = highest.max(answer.1);
        answer.1 = highest;
    }
    let lower = operations.iter().filter_map(|operation| {
        let before = answers.partition_point(|(ended_ns, _)| *ended_ns < operation.began_ns);
        let (_, known) = answers[..before].last()?;
        let revision = operation.revision?;
        let is_lower = revision < *known || (revision == *known && operation.is_write());
        let Operation { client, action, .. } = operation;
        is_lower.then(|| {
            format!(
                "client {client} was told revision {revision} after an answer of revision {known}: {action:?}"
            )
        })
    });
    found.extend(summed_up(lower.collect()));
}

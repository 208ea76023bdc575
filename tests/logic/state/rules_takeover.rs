//! A takeover that an election fences, and a declaration that names the slots to release.

use slotkeeper_state::election::Term;
use slotkeeper_state::*;

use super::elections::{candidacy, command, name};
use super::follower::Follower;
use crate::support::*;

/// One of each variant, for the golden file.
pub fn examples() -> Vec<Command> {
    vec![takeover("master", Term(3), Some(1_000)), declare(1, 2, &[AllocationId(uuid::Uuid::from_u128(7))])]
}

fn takeover(master: &str, term: Term, lease_ms: Option<u64>) -> Command {
    let (id, job_master_id) = (job("job"), Some(job_master(master)));
    let (details, takeover) = (JobDetailsPatch::default(), Some((name(), term)));
    Command::PutJob { id, queue: queue("default"), priority: 0, job_master_id, lease_ms, details, takeover }
}

fn declare(version: u64, desired: u32, released: &[AllocationId]) -> Command {
    let declaration = declaration("job", version, vec![requirement("line", 0, desired)]);
    let Command::PutRequirements(put) = declaration else { unreachable!() };
    Command::PutRequirements(PutRequirements { release: released.to_vec(), ..put })
}

fn win(follower: &Follower, candidate: &str) -> Term {
    follower.accept(command(ElectionAction::Campaign(candidacy(candidate, None))));
    follower.0.read().elections().term(&name())
}

fn is_stale(answer: &Result<Reply, Rejection>) -> bool {
    matches!(answer, Err(Rejection::Election(ElectionRejection::StaleTerm { .. })))
}

#[test]
fn only_the_present_holder_takes_a_job_over() {
    let follower = Follower::at(FeatureLevel::SEVEN);
    assert!(is_stale(&follower.apply(takeover("old", Term(0), None))));
    let old = win(&follower, "old");
    assert!(matches!(follower.apply(takeover("old", old, None)), Ok(Reply::JobPut { created: true, .. })));

    follower.accept(command(ElectionAction::Resign(old)));
    let vacant = follower.0.read().elections().term(&name());
    assert!(is_stale(&follower.apply(takeover("old", vacant, None))));
    let new = win(&follower, "new");
    follower.apply(takeover("new", new, None)).unwrap();

    assert!(is_stale(&follower.apply(takeover("old", old, None))));
    assert_eq!(follower.0.read().jobs().get(&job("job")).unwrap().job_master_id, Some(job_master("new")));
}

#[test]
fn a_takeover_keeps_the_queue_the_priority_and_a_lease_that_it_does_not_name() {
    let follower = Follower::at(FeatureLevel::SEVEN);
    follower.accept(put_queue("other", None, QueuePhase::Running));
    let (id, lease_ms) = (job("job"), Some(9_000));
    follower.accept(Command::PutJob {
        id,
        queue: queue("other"),
        priority: 9,
        job_master_id: None,
        lease_ms,
        details: Default::default(),
        takeover: None,
    });
    let term = win(&follower, "master");

    for (given, kept) in [(None, lease_ms), (Some(2_000), Some(2_000))] {
        follower.apply(takeover("master", term, given)).unwrap();
        let found = follower.0.read().jobs().get(&job("job")).cloned().unwrap();
        assert_eq!((&found.queue, found.priority, found.lease_ms), (&queue("other"), 9, kept));
    }
}

#[test]
fn a_takeover_that_was_allowed_for_a_new_job_refuses_an_existing_one() {
    let follower = Follower::at(FeatureLevel::SEVEN);
    follower.accept(put_job("job", "default"));
    let mut command = takeover("master", win(&follower, "master"), None);
    if let Command::PutJob { details, .. } = &mut command {
        details.must_be_new = true;
    }

    assert!(follower.apply(command).is_err());
    assert_eq!(follower.0.read().jobs().get(&job("job")).unwrap().job_master_id, None);
}

//! Worked examples of the causes of missing slots. `properties` checks their sum.

use slotkeeper_scheduler::Cause;
use slotkeeper_state::Preemption;

use super::cluster::*;

#[track_caller]
fn assert_cause(cluster: &mut Cluster, id: &str, expected: (u32, Cause), words: &str) {
    assert_eq!(cluster.causes(id), [expected]);
    let detail = cluster.explain(id).missing.remove(0).detail;
    assert!(detail.contains(words), "{detail}");
}

#[test]
fn a_full_fleet_is_explained_with_amounts_and_the_place_in_the_queue() {
    let mut cluster = Cluster::new(&[3], &["q"]);
    cluster.start("first", "q", 0, &[up_to(5)]);
    cluster.start("second", "q", 0, &[gang(2)]);
    cluster.start("urgent", "q", 1, &[gang(3)]);
    assert_cause(&mut cluster, "second", (2, Cause::NoCapacity), "wants 2, 0 are free");
    let places = ["urgent", "first", "second"].map(|id| {
        let explanation = cluster.explain(id);
        (explanation.held, explanation.missing[0].slots, explanation.missing[0].position)
    });
    assert_eq!(places, [(0, 3, 1), (3, 2, 2), (0, 2, 3)]);
}

#[test]
fn a_limit_is_named_with_its_queue() {
    let cases = [
        (["team maximum=3", "other"], Cause::QueueLimit, "the maximum of queue `team`"),
        (
            ["team guaranteed=2 borrowing_limit=1", "other"],
            Cause::QueueLimit,
            "the borrowing_limit of queue `team`",
        ),
        (
            ["team", "other guaranteed=6 lending_limit=0"],
            Cause::QueueLimit,
            "the lending_limit of other queues",
        ),
        (["team running_jobs_max=1", "other"], Cause::QueueLimit, "queue `team` is at its running_jobs_max"),
        (["team state=stopped", "other"], Cause::QueueStopped, "is stopped"),
    ];
    for ([team, other], cause, words) in cases {
        let mut cluster = Cluster::new(&[9], &[team, other, "q parent=team"]);
        cluster.start("holder", "q", 0, &[gang(2)]);
        cluster.start("job", "q", 0, &[gang(2)]);
        assert_cause(&mut cluster, "job", (2, cause), words);
    }
}

#[test]
fn a_slot_that_is_too_large_never_fits() {
    let mut cluster = Cluster::new(&[4, 4], &["q"]);
    cluster.start("job", "q", 0, &[gang(1).of(5, 0)]);
    assert_cause(&mut cluster, "job", (1, Cause::NeverFits), "a slot wants 5, at most 4 offered");
}

#[test]
fn a_reservation_is_named_with_its_job() {
    let mut cluster = Cluster::new(&[4], &["q"]);
    cluster.start("holder", "q", 0, &[gang(2)]);
    cluster.start("large", "q", 1, &[gang(4)]);
    cluster.start("small", "q", 0, &[gang(1)]);
    assert_cause(&mut cluster, "small", (1, Cause::Reserved), "reserved for job `large`");
}

#[test]
fn the_parts_of_a_gang_that_would_fit_wait_for_the_part_that_does_not() {
    let mut cluster = Cluster::new(&[6], &["q"]);
    cluster.start("holder", "q", 0, &[gang(3)]);
    cluster.start("job", "q", 0, &[gang(1).named("master"), slots(4, 9).named("workers")]);
    assert_eq!(cluster.causes("job"), [(1, Cause::Gang), (4, Cause::NoCapacity), (5, Cause::Gang)]);
}

#[test]
fn an_asker_sees_its_victims() {
    let mut cluster = Cluster::new(&[4], &["q"]);
    cluster.preempt(Preemption::On, 15);
    cluster.start("low", "q", 0, &[up_to(4)]);
    cluster.add("high", "q", 1, &[gang(2)]);
    cluster.wait(1);
    assert_cause(&mut cluster, "high", (2, Cause::Preempting), "2 allocations have notice");
    cluster.victims.sort();
    assert_eq!(cluster.explain("high").preempting, cluster.victims);
}

#[test]
fn a_waiting_request_is_missing_slots_without_a_requirement() {
    let mut cluster = Cluster::new(&[4], &["q"]);
    cluster.start("job", "q", 0, &[gang(3)]);
    cluster.request("job", 2, 60_000);
    cluster.settle();
    assert_cause(&mut cluster, "job", (2, Cause::NoCapacity), "wants 2, 1 is free");
    assert_eq!(cluster.explain("job").missing[0].requirement, None);
}

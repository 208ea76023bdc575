//! Worked examples of preemption.

use slotkeeper_state::{Command, OnDisconnect, Preemption, Requirement, SchedulingPatch, WorkSpec};

use super::cluster::*;
use crate::world::job;

/// `borrower` holds all ten cores. `owner` is guaranteed four, and has waited for six for a second.
fn borrowed(mode: Preemption) -> Cluster {
    let mut cluster = Cluster::new(&[5, 5], &["a guaranteed=3", "b guaranteed=4"]);
    cluster.preempt(mode, 15);
    cluster.start("borrower", "a", 0, &[up_to(10)]);
    cluster.wait(1);
    cluster.add("owner", "b", 0, &[up_to(6)]);
    cluster.wait(1);
    cluster
}

fn without_grace(cores: &[u64], queues: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(cores, queues);
    cluster.preempt(Preemption::On, 0);
    cluster
}

#[test]
fn nothing_is_preempted_by_default() {
    let mut cluster = borrowed(Preemption::default());
    cluster.wait(300);
    assert_eq!((cluster.held(["borrower", "owner"]), cluster.victims.len()), ([10, 0], 0));
}

#[test]
fn the_mode_observe_reports_the_victims_once_and_takes_nothing() {
    let mut cluster = borrowed(Preemption::Observe);
    cluster.wait(300);
    let victims = borrowed(Preemption::On).victims;
    assert_eq!(cluster.observed, [(job("owner"), victims.clone())]);
    assert_eq!(cluster.explain("owner").would_preempt, victims);
    assert_eq!((cluster.held(["borrower", "owner"]), cluster.victims.len()), ([10, 0], 0));
}

#[test]
fn a_queue_takes_back_its_guarantee_and_no_more_when_the_grace_period_ends() {
    let mut cluster = borrowed(Preemption::On);
    cluster.wait(13);
    assert_eq!((cluster.held(["borrower", "owner"]), cluster.noticed(["borrower"])), ([10, 0], [4]));
    cluster.wait(1);
    assert_eq!(cluster.held(["borrower", "owner"]), [6, 4]);
    cluster.wait(300);
    assert_eq!(cluster.victims.len(), 4);
    assert_eq!(cluster.state.ended_allocation(cluster.victims[0]).unwrap().reason.cause(), Some("preempted"));
}

#[test]
fn grants_go_on_during_a_search_and_only_the_victims_that_are_still_needed_get_notice() {
    let mut cluster = Cluster::new(&[5, 5], &["a guaranteed=3", "b guaranteed=4"]);
    cluster.scheduler = cluster.scheduler.clone().with_searches_beside(usize::MAX);
    cluster.preempt(Preemption::On, 15);
    cluster.start("borrower", "a", 0, &[up_to(10)]);
    cluster.add("owner", "b", 0, &[up_to(6)]);
    cluster.wait(1);
    let question = cluster.scheduler.take_victim_question().unwrap();

    let allocations = cluster.state.allocations().keys().copied().take(3).collect();
    cluster.apply(Command::Release { job: job("borrower"), allocations }).unwrap();
    cluster.wait(5);
    assert_eq!((cluster.held(["borrower", "owner"]), cluster.victims.len()), ([7, 3], 0));
    assert!(cluster.scheduler.take_victim_question().is_none(), "two searches run at a time");

    cluster.scheduler.note_victim_answer(question.answer());
    cluster.settle();
    assert_eq!(cluster.victims.len(), 1);
}

#[test]
fn an_asker_behind_many_that_find_nothing_gets_its_victims_in_the_same_second() {
    let mut cluster = Cluster::new(&[4, 4], &["a"]);
    cluster.start("high", "a", 9, &[gang(7)]);
    cluster.start("low", "a", 0, &[gang(1)]);
    for number in 0..300 {
        cluster.add(&format!("large-{number}"), "a", 5, &[gang(2)]);
    }
    cluster.add("small", "a", 1, &[gang(1)]);
    cluster.preempt(Preemption::On, 15);
    cluster.wait(1);
    assert_eq!(cluster.noticed(["low"]), [1]);
}

#[test]
fn a_second_asker_does_not_count_on_free_room_that_the_first_has_claimed() {
    let mut cluster = Cluster::new(&[10], &["a", "b guaranteed=3", "c guaranteed=3"]);
    cluster.preempt(Preemption::On, 15);
    cluster.start("borrower", "a", 0, &[up_to(8)]);
    for (id, leaf, victims) in [("first", "b", 1), ("second", "c", 4)] {
        cluster.add(id, leaf, 0, &[gang(3)]);
        cluster.wait(1);
        assert_eq!(cluster.victims.len(), victims);
    }
    cluster.wait(30);
    assert_eq!((cluster.held(["borrower", "first", "second"]), cluster.victims.len()), ([4, 3, 3], 4));
}

#[test]
fn a_victim_may_give_its_slots_back_early() {
    let mut cluster = borrowed(Preemption::On);
    let allocations = cluster.victims.clone();
    cluster.apply(Command::Release { job: job("borrower"), allocations }).unwrap();
    cluster.settle();
    assert_eq!(cluster.held(["borrower", "owner"]), [6, 4]);
}

#[test]
fn notices_are_withdrawn_when_the_asker_no_longer_needs_them() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| cluster.finish("owner"),
        |cluster| drop(cluster.declare("owner", &[])),
        |cluster| cluster.register("more", size(6, 0)),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut cluster = borrowed(Preemption::On);
        change(&mut cluster);
        cluster.wait(3);
        assert_eq!(
            (cluster.held(["borrower"]), cluster.noticed(["borrower"])),
            ([10], [0]),
            "change {number}"
        );
    }
}

#[test]
fn an_asker_that_lowers_its_demand_takes_fewer_victims() {
    let mut cluster = borrowed(Preemption::On);
    drop(cluster.declare("owner", &[up_to(1)]));
    cluster.wait(60);
    assert_eq!(cluster.held(["borrower", "owner"]), [9, 1]);
}

#[test]
fn a_victim_does_not_take_the_quota_that_its_asker_waits_for() {
    let mut cluster = Cluster::new(&[10], &["a maximum=3"]);
    cluster.preempt(Preemption::On, 15);
    cluster.start("low", "a", 0, &[up_to(2)]);
    cluster.add("high", "a", 5, &[gang(3)]);
    cluster.wait(1);
    drop(cluster.declare("low", &[up_to(4)]));
    cluster.wait(15);
    assert_eq!((cluster.held(["low", "high"]), cluster.victims.len()), ([0, 3], 2));
}

#[test]
fn the_queue_furthest_above_its_guarantee_gives_first() {
    let mut cluster = without_grace(&[30], &["a guaranteed=12", "b guaranteed=4", "c guaranteed=14"]);
    cluster.start("a", "a", 0, &[up_to(18)]);
    cluster.start("b", "b", 0, &[up_to(12)]);
    cluster.add("c", "c", 0, &[up_to(5)]);
    cluster.wait(5);
    assert_eq!(cluster.held(["a", "b", "c"]), [18, 7, 5]);
}

#[test]
fn a_subtree_above_its_guarantee_gives_before_a_sibling_does() {
    let queues = [
        "team guaranteed=8",
        "a parent=team guaranteed=2",
        "b parent=team guaranteed=6",
        "other guaranteed=4",
    ];
    let mut cluster = without_grace(&[12], &queues);
    cluster.start("a", "a", 0, &[up_to(5)]);
    cluster.start("other", "other", 0, &[up_to(7)]);
    cluster.add("b", "b", 0, &[up_to(4)]);
    cluster.wait(5);
    assert_eq!(cluster.held(["a", "other", "b"]), [4, 4, 4]);
}

#[test]
fn a_higher_priority_is_safe_from_other_queues() {
    let mut cluster = without_grace(&[4], &["a", "b guaranteed=4"]);
    cluster.start("high", "a", 1, &[up_to(3)]);
    cluster.start("equal", "a", 0, &[up_to(1)]);
    cluster.add("owner", "b", 0, &[up_to(4)]);
    cluster.wait(5);
    assert_eq!(cluster.held(["high", "equal", "owner"]), [3, 0, 1]);
}

#[test]
fn inside_a_queue_the_lowest_priority_gives_first_and_an_equal_one_never() {
    let mut cluster = without_grace(&[9], &["q"]);
    for (id, priority) in [("low", 0), ("middle", 1), ("equal", 2)] {
        cluster.start(id, "q", priority, &[up_to(3)]);
    }
    cluster.add("asker", "q", 2, &[up_to(4)]);
    cluster.wait(5);
    assert_eq!(cluster.held(["low", "middle", "equal", "asker"]), [0, 2, 3, 4]);
    cluster.declare("asker", &[up_to(9)]).unwrap();
    cluster.wait(5);
    assert_eq!(cluster.held(["low", "middle", "equal", "asker"]), [0, 0, 3, 6]);
}

#[test]
fn one_large_victim_spares_several_small_ones() {
    let mut cluster = without_grace(&[6], &["q"]);
    cluster.start("large", "q", 0, &[up_to(1).of(3, 0)]);
    cluster.start("small", "q", 0, &[up_to(3)]);
    cluster.add("asker", "q", 1, &[gang(1).of(3, 0)]);
    cluster.wait(5);
    assert_eq!((cluster.held(["large", "small", "asker"]), cluster.victims.len()), ([0, 3, 1], 1));
}

#[test]
fn nothing_is_taken_for_a_gang_that_would_still_not_fit() {
    let mut cluster = without_grace(&[6], &["q"]);
    cluster.start("low", "q", 0, &[up_to(3)]);
    cluster.start("high", "q", 9, &[up_to(3)]);
    cluster.add("asker", "q", 1, &[gang(4)]);
    cluster.wait(30);
    assert_eq!(cluster.victims, []);
}

#[test]
fn a_victim_shrinks_to_its_minimum_and_then_goes_as_a_whole() {
    let mut cluster = without_grace(&[6], &["q"]);
    cluster.start("victim", "q", 0, &[gang(1).named("master"), slots(3, 5).named("workers")]);
    cluster.add("asker", "q", 1, &[up_to(2)]);
    cluster.wait(5);
    assert_eq!(cluster.held(["victim", "asker"]), [4, 2]);
    cluster.declare("asker", &[up_to(3)]).unwrap();
    cluster.wait(5);
    assert_eq!(cluster.held(["victim", "asker"]), [0, 3]);
}

#[test]
fn a_gang_with_a_stopping_member_gets_and_keeps_notice_as_a_whole() {
    let mut cluster = Cluster::new(&[4], &["q"]);
    cluster.preempt(Preemption::On, 10);
    let on_disconnect = Some(OnDisconnect { keep_for_ms: 60_000, replace: false });
    let work = WorkSpec { on_disconnect, max_duration_ms: Some(1_000), ..WorkSpec::default() };
    let master = Requirement { work: Some(work.into()), ..gang(1).named("master") };
    cluster.start("victim", "q", 0, &[master, slots(2, 3).named("workers")]);
    // The master is past its maximum duration, and keeps its slot until its work has stopped.
    cluster.wait(2);
    cluster.add("asker", "q", 1, &[up_to(2)]);
    cluster.wait(5);
    assert_eq!((cluster.held(["victim"]), cluster.noticed(["victim"])), ([4], [3]));
    cluster.wait(10);
    assert_eq!(cluster.held(["victim", "asker"]), [1, 2]);
}

#[test]
fn the_throttle_limits_the_victims_that_have_notice_at_a_time() {
    let mut cluster = Cluster::new(&[8], &["q"]);
    cluster.preempt(Preemption::On, 10);
    cluster.configure(SchedulingPatch { preemption_slots_max: Some(3), ..SchedulingPatch::default() });
    cluster.start("low", "q", 0, &[up_to(8)]);
    cluster.add("high", "q", 1, &[up_to(7)]);
    cluster.wait(5);
    for expected in [([0], [3]), ([3], [3]), ([6], [1]), ([7], [0])] {
        assert_eq!((cluster.held(["high"]), cluster.noticed(["low"])), expected);
        cluster.wait(10);
    }
}

#[test]
fn freed_capacity_goes_to_the_asker_also_under_a_new_scheduler() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new(&[4], &["a", "b"]);
        cluster.preempt(Preemption::On, 10);
        cluster.start("low", "a", 0, &[up_to(4)]);
        // Its queue holds nothing, so it is ahead in the order. It has no right to preempt.
        cluster.start("bystander", "b", 0, &[up_to(4)]);
        cluster.add("asker", "a", 1, &[gang(3)]);
        cluster.wait(2);
        if restarts {
            cluster.restart_scheduler();
        }
        let allocations = vec![cluster.victims[0]];
        cluster.apply(Command::Release { job: job("low"), allocations }).unwrap();
        cluster.wait(60);
        assert_eq!(cluster.held(["low", "bystander", "asker"]), [1, 0, 3], "restarts: {restarts}");
        assert_eq!(cluster.victims.len(), 3, "restarts: {restarts}");
    }
}

#[test]
fn two_askers_do_not_preempt_for_the_same_quota() {
    let mut cluster = Cluster::new(&[8], &["other", "team guaranteed=8", "a parent=team maximum=3"]);
    cluster.preempt(Preemption::On, 10);
    cluster.start("borrower", "other", 0, &[up_to(8)]);
    cluster.add("high", "a", 2, &[gang(3)]);
    cluster.add("low", "a", 1, &[gang(2)]);
    cluster.wait(60);
    assert_eq!((cluster.held(["borrower", "high", "low"]), cluster.victims.len()), ([5, 3, 0], 3));
}

#[test]
fn a_second_asker_does_not_take_free_quota_that_the_first_has_claimed() {
    let mut cluster = Cluster::new(&[4, 4], &["q maximum=4"]);
    cluster.preempt(Preemption::On, 10);
    cluster.start("low", "q", 0, &[up_to(3)]);
    cluster.start("first", "q", 2, &[gang(3)]);
    cluster.wait(1);
    cluster.start("second", "q", 1, &[gang(1)]);
    cluster.wait(1);
    assert_eq!((cluster.held(["first", "second"]), cluster.noticed(["low"])), ([0, 0], [3]));
    cluster.wait(11);
    assert_eq!((cluster.held(["low", "first", "second"]), cluster.victims.len()), ([0, 3, 1], 3));
}

#[test]
fn a_partly_borrowed_slot_that_is_too_small_does_not_shield_a_larger_one() {
    let queues = ["team", "a parent=team guaranteed=1", "b parent=team guaranteed=2", "owner guaranteed=3"];
    let mut cluster = without_grace(&[5], &queues);
    cluster.start("small", "a", 0, &[gang(1).of(2, 0)]);
    cluster.start("large", "b", 0, &[gang(1).of(3, 0)]);
    cluster.start("owner", "owner", 0, &[gang(3)]);
    cluster.wait(2);
    assert_eq!(cluster.held(["small", "large", "owner"]), [1, 0, 3]);
}

#[test]
fn a_new_scheduler_keeps_the_notices_and_their_deadline() {
    let mut cluster = borrowed(Preemption::On);
    cluster.restart_scheduler();
    cluster.wait(13);
    assert_eq!(cluster.noticed(["borrower"]), [4]);
    cluster.wait(1);
    assert_eq!((cluster.held(["borrower", "owner"]), cluster.victims.len()), ([6, 4], 4));
}

#[test]
fn a_waiting_request_preempts_as_a_requirement_does() {
    let mut cluster = without_grace(&[4], &["q"]);
    cluster.start("low", "q", 0, &[up_to(4)]);
    cluster.put_job("high", "q", 1);
    cluster.request("high", 3, 60_000);
    cluster.wait(1);
    assert_eq!(cluster.held(["low", "high"]), [1, 3]);
}

#[test]
fn short_work_does_not_backfill_the_room_of_a_claim() {
    let mut cluster = Cluster::new(&[2], &["q"]);
    cluster.preempt(Preemption::On, 10);
    cluster.start("low", "q", 0, &[up_to(1)]);
    cluster.start("high", "q", 1, &[gang(2)]);
    cluster.wait(1);
    cluster.start("short", "q", 0, &[up_to(1).lasting(3)]);
    cluster.wait(10);
    assert_eq!((cluster.held(["low", "high", "short"]), cluster.victims.len()), ([0, 2, 0], 1));
}

#[test]
fn a_new_scheduler_keeps_notices_that_count_on_the_victims_of_another_job() {
    for (first, second) in [("a", "z"), ("z", "a")] {
        let mut cluster = Cluster::new(&[4], &["q"]);
        cluster.preempt(Preemption::On, 10);
        cluster.start("low", "q", 0, &[up_to(2).of(2, 0)]);
        cluster.start(first, "q", 1, &[gang(1)]);
        cluster.wait(1);
        cluster.start(second, "q", 1, &[gang(1).of(3, 0)]);
        cluster.wait(3);
        cluster.restart_scheduler();
        cluster.wait(8);
        assert_eq!((cluster.held(["low", "a", "z"]), cluster.victims.len()), ([0, 1, 1], 2), "{first} first");
    }
}

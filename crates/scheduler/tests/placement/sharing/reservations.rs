//! Worked examples of reservations and backfill.

use slotkeeper_scheduler::Cause;

use super::cluster::*;

/// Queue `q` holds four jobs of one core, `old-0` to `old-3`. The gang `large` waits for four cores.
fn blocked_gang(cores: &[u64], queues: &[&str], priority: i32) -> Cluster {
    let mut cluster = Cluster::new(cores, queues);
    for number in 0..4 {
        cluster.start(&format!("old-{number}"), "q", 0, &[gang(1)]);
    }
    cluster.start("large", "q", priority, &[gang(4)]);
    cluster
}

/// Replaces each old job by a new one, and returns what the gang then holds.
fn large_after_churn(cluster: &mut Cluster) -> u64 {
    for number in 0..4 {
        cluster.start(&format!("new-{number}"), "q", 0, &[gang(1)]);
        cluster.finish(&format!("old-{number}"));
    }
    cluster.held(["large"])[0]
}

#[test]
fn blocked_demand_reserves_at_once_against_lower_priorities() {
    assert_eq!(large_after_churn(&mut blocked_gang(&[2, 2], &["q"], 1)), 4);
}

#[test]
fn blocked_demand_reserves_against_its_own_priority_after_the_delay() {
    for (seconds, expected) in [(4, 0), (5, 4)] {
        let mut cluster = blocked_gang(&[2, 2], &["q"], 0);
        cluster.wait(seconds);
        assert_eq!(large_after_churn(&mut cluster), expected, "after {seconds} s");
    }
}

#[test]
fn growth_that_passes_a_reservation_of_its_own_queue_still_shares_with_other_queues() {
    let mut cluster = Cluster::new(&[8], &["a", "b"]);
    cluster.start("small", "b", 0, &[up_to(2)]);
    cluster.start("gang", "a", 0, &[gang(8)]);
    cluster.wait(5);
    cluster.start("rival", "b", 0, &[up_to(6)]);
    assert_eq!(cluster.held(["rival"]), [0]);
    cluster.start("urgent", "a", 1, &[up_to(6)]);
    assert_eq!(cluster.held(["urgent", "rival"]), [4, 2]);
}

#[test]
fn demand_that_a_maximum_blocks_reserves_the_quota_but_not_the_fleet() {
    let mut cluster = blocked_gang(&[9], &["q maximum=4", "other"], 1);
    cluster.start("other", "other", 0, &[up_to(5)]);
    assert_eq!(cluster.held(["other"]), [5]);
    assert_eq!(large_after_churn(&mut cluster), 4);
}

#[test]
fn demand_that_a_lending_limit_blocks_reserves_what_is_lent_but_not_what_is_kept() {
    let mut cluster = blocked_gang(&[7], &["q guaranteed=4", "keeper guaranteed=3 lending_limit=0"], 1);
    cluster.start("keeper", "keeper", 0, &[up_to(2)]);
    assert_eq!(cluster.held(["keeper"]), [2]);
    assert_eq!(large_after_churn(&mut cluster), 4);
}

#[test]
fn demand_that_can_never_fit_says_so_and_reserves_nothing() {
    let keeper = "keeper guaranteed=2 lending_limit=0";
    for (cores, queues) in [(4, vec!["q"]), (9, vec!["q maximum=4"]), (6, vec!["q", keeper])] {
        let mut cluster = Cluster::new(&[cores], &queues);
        cluster.start("huge", "q", 9, &[gang(5)]);
        cluster.start("small", "q", 0, &[up_to(4)]);
        assert_eq!(cluster.held(["huge", "small"]), [0, 4], "{queues:?}");
        assert_eq!(cluster.causes("huge"), [(5, Cause::NeverFits)], "{queues:?}");
    }
}

#[test]
fn demand_behind_services_stops_reserving_after_the_timeout() {
    let mut cluster = blocked_gang(&[4], &["q"], 1);
    cluster.finish("old-0");
    cluster.start("first", "q", 0, &[gang(1)]);
    cluster.wait(59);
    assert_eq!(cluster.held(["first"]), [0]);
    cluster.wait(1);
    assert_eq!(cluster.held(["first"]), [1]);

    cluster.wait(1_000);
    cluster.finish("first");
    cluster.wait(10);
    cluster.start("second", "q", 0, &[gang(1)]);
    assert_eq!(cluster.held(["second"]), [1]);
}

#[test]
fn a_request_without_a_wait_cannot_take_what_is_reserved() {
    let mut cluster = blocked_gang(&[4], &["q"], 1);
    cluster.finish("old-0");
    for (priority, expected) in [(0, 0), (2, 1)] {
        cluster.put_job("quick", "q", priority);
        let ticket = cluster.request("quick", 1, 0);
        cluster.settle();
        assert_eq!((cluster.answers[&ticket].is_ok(), cluster.held(["quick"])), (expected == 1, [expected]));
    }
}

/// Of six cores, four are taken for 100 s. The gang `large` waits for `large` cores.
fn known_start(large: u32) -> Cluster {
    let mut cluster = Cluster::new(&[6], &["q"]);
    cluster.start("running", "q", 0, &[gang(4).lasting(100)]);
    cluster.start("large", "q", 1, &[gang(large)]);
    cluster
}

#[test]
fn only_work_that_ends_before_the_reserved_start_backfills() {
    let mut cluster = known_start(6);
    cluster.start("endless", "q", 0, &[gang(1)]);
    cluster.start("too-long", "q", 0, &[gang(1).lasting(101)]);
    cluster.start("in-time", "q", 0, &[gang(1).lasting(100)]);
    // A reservation with a known start does not time out.
    cluster.wait(99);
    assert_eq!(cluster.held(["endless", "too-long", "in-time", "large"]), [0, 0, 1, 0]);
    cluster.wait(1);
    assert_eq!(cluster.held(["large"]), [6]);
}

#[test]
fn the_shortest_work_backfills_first() {
    let mut cluster = known_start(6);
    for (id, seconds) in [("long", 90), ("medium", 50), ("short", 20)] {
        cluster.add(id, "q", 0, &[gang(1).lasting(seconds)]);
    }
    cluster.settle();
    assert_eq!(cluster.held(["long", "medium", "short"]), [0, 1, 1]);
}

#[test]
fn any_work_may_take_what_the_reserved_start_does_not_need() {
    let mut cluster = known_start(5);
    cluster.start("endless", "q", 0, &[up_to(2)]);
    assert_eq!(cluster.held(["endless"]), [1]);
    cluster.wait(100);
    assert_eq!(cluster.held(["large", "endless"]), [5, 1]);
}

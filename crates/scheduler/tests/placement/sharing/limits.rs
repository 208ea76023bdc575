//! Worked examples of the limits of queues, and of metering.

use slotkeeper_state::Rejection;

use super::cluster::*;

#[test]
fn a_queue_borrows_what_is_idle_up_to_its_borrowing_limit() {
    for (limit, expected) in [("", 14), ("borrowing_limit=3", 8), ("borrowing_limit=0", 5)] {
        let mut cluster = Cluster::new(&[14], &[&format!("a guaranteed=5 {limit}"), "b guaranteed=9"]);
        cluster.start("a", "a", 0, &[up_to(20)]);
        assert_eq!(cluster.held(["a"]), [expected], "{limit}");
    }
}

#[test]
fn what_a_queue_does_not_lend_is_there_when_it_asks() {
    let mut cluster = Cluster::new(&[14], &["a guaranteed=5", "b guaranteed=9 lending_limit=2"]);
    cluster.start("a", "a", 0, &[up_to(20)]);
    assert_eq!(cluster.held(["a"]), [7]);
    cluster.start("b", "b", 0, &[up_to(9)]);
    assert_eq!(cluster.held(["a", "b"]), [7, 7]);
}

#[test]
fn a_lending_limit_also_holds_under_the_maximum_of_a_parent() {
    let queues = ["team maximum=6", "a parent=team", "b parent=team guaranteed=3 lending_limit=1"];
    let mut cluster = Cluster::new(&[20], &queues);
    cluster.start("a", "a", 0, &[up_to(20)]);
    cluster.start("b", "b", 0, &[up_to(20)]);
    assert_eq!(cluster.held(["a", "b"]), [4, 2]);
}

#[test]
fn a_parent_lends_to_its_children_what_it_keeps_from_others() {
    let mut cluster = Cluster::new(&[10], &["team guaranteed=6 lending_limit=0", "a parent=team", "other"]);
    cluster.start("other", "other", 0, &[up_to(10)]);
    cluster.start("a", "a", 0, &[up_to(10)]);
    assert_eq!(cluster.held(["other", "a"]), [4, 6]);
}

#[test]
fn a_maximum_falls_below_the_use_only_by_force_and_then_stops_grants() {
    let mut cluster = Cluster::new(&[10], &["q maximum=6"]);
    cluster.start("old", "q", 0, &[up_to(4)]);
    cluster.start("new", "q", 0, &[up_to(9)]);
    assert_eq!(cluster.put_queues(&["q maximum=3"], false), Err(Rejection::QueueAboveMaximum(queue("q"))));
    cluster.put_queues(&["q maximum=3"], true).unwrap();
    cluster.declare("old", &[up_to(2)]).unwrap();
    cluster.settle();
    assert_eq!(cluster.held(["old", "new"]), [2, 2]);
    cluster.finish("old");
    assert_eq!(cluster.held(["new"]), [3]);
}

#[test]
fn a_job_beyond_running_jobs_max_waits_until_another_ends() {
    let mut cluster = Cluster::new(&[10], &["team running_jobs_max=2", "a parent=team", "b parent=team"]);
    for (id, leaf) in [("first", "a"), ("second", "b"), ("third", "a")] {
        cluster.start(id, leaf, 0, &[up_to(2)]);
    }
    cluster.wait(10);
    cluster.declare("first", &[up_to(3)]).unwrap();
    cluster.settle();
    assert_eq!(cluster.held(["first", "second", "third"]), [3, 2, 0]);
    cluster.finish("second");
    assert_eq!(cluster.held(["third"]), [2]);
}

#[test]
fn a_declaration_beyond_pending_max_is_refused() {
    let mut cluster = Cluster::new(&[4], &["team pending_max=5", "a parent=team", "b parent=team"]);
    cluster.start("first", "a", 0, &[up_to(7)]);
    cluster.put_job("second", "b", 0);
    let refusal = Rejection::PendingLimit { queue: queue("team"), pending: 6, limit: 5 };
    assert_eq!(cluster.declare("second", &[up_to(3)]), Err(refusal));
    cluster.declare("second", &[up_to(2)]).unwrap();
    assert_eq!(cluster.state.queue_load(&queue("team")).pending_slots, 5);
}

#[test]
fn waiting_requests_count_as_pending_demand_of_their_path() {
    let mut cluster = Cluster::new(&[1], &["team", "a parent=team", "b"]);
    cluster.put_job("job", "a", 0);
    let ticket = cluster.request("job", 3, 60_000);
    let waiting = |cluster: &Cluster| {
        ["team", "a", "b"].map(|name| cluster.scheduler.requested_slots(&cluster.state, &queue(name)))
    };
    cluster.settle();
    assert_eq!(waiting(&cluster), [3, 3, 0]);
    cluster.scheduler.expire(&cluster.state, ticket);
    cluster.settle();
    assert!(matches!(cluster.answers[&ticket], Err(Rejection::InsufficientResources { .. })));
    assert_eq!(waiting(&cluster), [0, 0, 0]);
}

#[test]
fn a_parent_is_metered_for_the_use_of_its_leaves() {
    let mut cluster = Cluster::new(&[10], &["team", "a parent=team", "b parent=team"]);
    cluster.start("a", "a", 0, &[gang(3)]);
    cluster.wait(10);
    cluster.start("b", "b", 0, &[gang(1).of(2, 0)]);
    cluster.wait(20);
    cluster.finish("a");
    cluster.wait(5);
    let core_seconds = ["a", "b", "team"].map(|name| {
        let queue = &cluster.state.queues()[&queue(name)];
        queue.meter.reading(&queue.used, cluster.state.now()).get(&CPU) / 1_000_000
    });
    assert_eq!(core_seconds, [90, 50, 140]);
}

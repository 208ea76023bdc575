//! Worked examples of the order between queues and inside a leaf.

use super::cluster::*;

#[test]
fn queues_with_different_needs_get_equal_dominant_shares() {
    let mut cluster = Cluster::of(&[size(12, 24)], &["a", "b"]);
    cluster.add("memory", "a", 0, &[up_to(20).of(1, 4)]);
    cluster.add("cpu", "b", 0, &[up_to(20).of(2, 1)]);
    cluster.settle();
    // 16 of 24 GiB, and 8 of 12 cores.
    assert_eq!(cluster.held(["memory", "cpu"]), [4, 4]);
}

#[test]
fn what_a_queue_cannot_use_is_split_by_weight() {
    let mut cluster = Cluster::new(&[17, 17], &["a weight=3", "b weight=2", "c weight=9 maximum=4"]);
    for name in ["a", "b", "c"] {
        cluster.add(name, name, 0, &[up_to(34)]);
    }
    cluster.settle();
    assert_eq!(cluster.held(["a", "b", "c"]), [18, 12, 4]);
}

#[test]
fn more_leaves_earn_a_parent_nothing() {
    let queues = ["one weight=2", "many", "x parent=many", "y parent=many", "z parent=many"];
    let mut cluster = Cluster::new(&[36], &queues);
    for name in ["x", "y", "z", "one"] {
        cluster.add(name, name, 0, &[up_to(36)]);
    }
    cluster.settle();
    assert_eq!(cluster.held(["one", "x", "y", "z"]), [24, 4, 4, 4]);
}

#[test]
fn siblings_that_need_different_resources_each_get_their_parents_share() {
    let mut cluster =
        Cluster::of(&[size(16, 16)], &["solo", "team", "cpu parent=team", "memory parent=team"]);
    cluster.add("solo", "solo", 0, &[up_to(16).of(1, 1)]);
    cluster.add("cpu", "cpu", 0, &[up_to(16).of(1, 0)]);
    cluster.add("memory", "memory", 0, &[up_to(16).of(0, 1)]);
    cluster.settle();
    assert_eq!(cluster.held(["solo", "cpu", "memory"]), [8, 8, 8]);
}

#[test]
fn a_child_that_holds_all_of_one_resource_does_not_starve_its_sibling() {
    let mut cluster = Cluster::of(&[size(12, 8)], &["solo", "team", "cpu parent=team", "memory parent=team"]);
    cluster.start("memory", "memory", 0, &[up_to(20).of(0, 1)]);
    cluster.add("solo", "solo", 0, &[up_to(12)]);
    cluster.add("cpu", "cpu", 0, &[up_to(12)]);
    cluster.settle();
    assert_eq!(cluster.held(["memory", "solo", "cpu"]), [8, 6, 6]);
}

#[test]
fn guarantees_are_served_before_weights_and_in_proportion() {
    let mut cluster = Cluster::new(&[9], &["heavy weight=100", "a guaranteed=12", "b guaranteed=6"]);
    for name in ["heavy", "a", "b"] {
        cluster.add(name, name, 0, &[up_to(20)]);
    }
    cluster.settle();
    assert_eq!(cluster.held(["heavy", "a", "b"]), [0, 6, 3]);
}

#[test]
fn a_parent_without_a_guarantee_has_those_of_its_children() {
    let mut cluster = Cluster::new(&[8], &["other", "team", "a parent=team guaranteed=7"]);
    cluster.add("other", "other", 0, &[up_to(8)]);
    cluster.add("a", "a", 0, &[up_to(8)]);
    cluster.settle();
    assert_eq!(cluster.held(["other", "a"]), [1, 7]);
}

#[test]
fn a_leaf_serves_by_priority_and_then_by_its_ordering() {
    for (leaf, expected) in [("q", [8, 0, 2]), ("q ordering=fair", [4, 4, 2])] {
        let mut cluster = Cluster::new(&[10], &[leaf]);
        cluster.add("first", "q", 0, &[up_to(10)]);
        cluster.add("second", "q", 0, &[up_to(10)]);
        cluster.add("urgent", "q", 1, &[up_to(2)]);
        cluster.settle();
        assert_eq!(cluster.held(["first", "second", "urgent"]), expected, "{leaf}");
    }
}

#[test]
fn priority_does_not_reach_across_queues() {
    let mut cluster = Cluster::new(&[6], &["a", "b"]);
    cluster.add("high", "a", 1000, &[up_to(6)]);
    cluster.add("low", "b", 0, &[up_to(6)]);
    cluster.settle();
    assert_eq!(cluster.held(["high", "low"]), [3, 3]);
}

#[test]
fn requests_and_requirements_wait_in_one_line_by_their_current_priority() {
    let mut cluster = Cluster::new(&[2], &["q"]);
    cluster.start("holder", "q", 0, &[gang(2)]);
    cluster.put_job("early", "q", 0);
    cluster.request("early", 2, 60_000);
    cluster.start("declared", "q", 0, &[gang(2)]);
    cluster.put_job("late", "q", 0);
    cluster.request("late", 2, 60_000);
    cluster.put_job("late", "q", 1);
    for (ending, expected) in [("holder", [0, 0, 2]), ("late", [2, 0, 0]), ("early", [0, 2, 0])] {
        cluster.finish(ending);
        assert_eq!(cluster.held(["early", "declared", "late"]), expected, "after {ending}");
    }
}

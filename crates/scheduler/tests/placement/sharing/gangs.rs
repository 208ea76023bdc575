//! Worked examples of gangs: the minimums of one job.

use slotkeeper_state::Requirement;

use super::cluster::*;

#[test]
fn the_minimums_of_a_job_are_granted_together_or_not_at_all() {
    let mut cluster = Cluster::new(&[4, 4], &["q"]);
    let roles = [gang(1).named("master"), slots(4, 6).named("workers")];
    cluster.add("first", "q", 0, &roles);
    cluster.add("second", "q", 0, &roles);
    cluster.settle();
    assert_eq!(cluster.held(["first", "second"]), [7, 0]);
    cluster.finish("first");
    assert_eq!(cluster.held(["second"]), [7]);
}

#[test]
fn a_gang_fits_whatever_its_requirements_are_called() {
    for (small, large) in [("a", "b"), ("b", "a")] {
        for cores in [[6, 2], [2, 6]] {
            let mut cluster = Cluster::new(&cores, &["q"]);
            cluster.start("job", "q", 0, &[gang(2).named(small), gang(1).of(6, 0).named(large)]);
            assert_eq!(cluster.held(["job"]), [3], "{small} is small, on {cores:?}");
        }
    }
}

#[test]
fn a_gang_respects_the_maximum_with_the_sum_of_its_parts() {
    let mut cluster = Cluster::new(&[10], &["q maximum=5"]);
    cluster.start("job", "q", 0, &[gang(3).named("a"), gang(3).named("b")]);
    assert_eq!(cluster.held(["job"]), [0]);
    cluster.put_queues(&["q maximum=6"], false).unwrap();
    cluster.settle();
    assert_eq!(cluster.held(["job"]), [6]);
}

#[test]
fn a_gang_that_lost_a_slot_is_completed_before_older_demand() {
    let mut cluster = Cluster::new(&[2, 2], &["q"]);
    cluster.start("gang", "q", 0, &[gang(4)]);
    cluster.start("older", "q", 0, &[up_to(2)]);
    cluster.lose("tm-1");
    cluster.wait(30);
    assert_eq!(cluster.held(["gang", "older"]), [2, 0]);
    cluster.register("spare", size(2, 0));
    cluster.settle();
    assert_eq!(cluster.held(["gang", "older"]), [4, 0]);
}

/// Two gangs with one slot on each of three TaskManagers, of which one is lost.
fn two_broken_gangs(second_priority: i32) -> Cluster {
    let mut cluster = Cluster::new(&[2, 2, 2], &["q"]);
    let three: [Requirement; 1] = [gang(3)];
    cluster.start("first", "q", 0, &three);
    cluster.start("second", "q", second_priority, &three);
    cluster.lose("tm-2");
    cluster.wait(1);
    assert_eq!(cluster.held(["first", "second"]), [2, 2]);
    cluster
}

#[test]
fn of_two_gangs_that_block_each_other_after_a_loss_the_one_behind_gives_way() {
    for (second_priority, expected) in [(0, [3, 0]), (1, [0, 3])] {
        let mut cluster = two_broken_gangs(second_priority);
        cluster.wait(60);
        assert_eq!(cluster.held(["first", "second"]), expected);
        let causes: Vec<_> = cluster
            .victims
            .iter()
            .map(|id| cluster.state.ended_allocation(*id).unwrap().reason.cause())
            .collect();
        assert_eq!(causes, [Some("gang_incomplete"); 2]);
    }
}

#[test]
fn a_gang_that_is_giving_way_dissolves_no_other() {
    let mut cluster = two_broken_gangs(0);
    cluster.wait(2);
    assert_eq!(cluster.noticed(["first", "second"]), [0, 2]);
    cluster.put_job("second", "q", 1);
    cluster.wait(60);
    assert_eq!((cluster.held(["first", "second"]), cluster.victims.len()), ([3, 0], 2));
}

#[test]
fn no_gang_gives_way_if_capacity_returns_in_time() {
    let mut cluster = two_broken_gangs(0);
    cluster.register("spare", size(2, 0));
    cluster.wait(60);
    assert_eq!((cluster.held(["first", "second"]), cluster.victims.len()), ([3, 3], 0));
}

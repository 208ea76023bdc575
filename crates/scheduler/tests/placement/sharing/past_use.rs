//! The setting `usage_half_life`.

use super::cluster::*;
use super::properties::{cluster, count, for_seeds};
use super::rules::Case;

/// `old` of `first` has held the fleet for a minute. `next` of `first` then waits ahead of `new` of `second`.
fn after_a_minute(queues: &[&str], first: (&str, &str), second: (&str, &str), half_life_s: u64) -> Cluster {
    let mut cluster = Cluster::new(&[4], queues);
    cluster.set_half_life(half_life_s);
    cluster.add_owned("old", first.0, first.1, &[gang(4)]);
    cluster.settle();
    cluster.add_owned("next", first.0, first.1, &[gang(4)]);
    cluster.add_owned("new", second.0, second.1, &[gang(4)]);
    cluster.wait(60);
    cluster
}

fn winner(mut cluster: Cluster) -> [u64; 2] {
    cluster.finish("old");
    cluster.settle();
    cluster.held(["next", "new"])
}

#[test]
fn past_use_puts_a_queue_a_subtree_and_an_owner_behind_but_only_with_the_setting() {
    let cases = [
        (&["a", "b"][..], ("a", "ann"), ("b", "ann")),
        (&["team", "a parent=team", "b"], ("a", "ann"), ("b", "ann")),
        (&["a ordering=fair"], ("a", "ann"), ("a", "ben")),
    ];
    for (queues, first, second) in cases {
        assert_eq!(winner(after_a_minute(queues, first, second, 0)), [4, 0], "{queues:?}");
        // The first has had no step of the decay yet.
        for half_life_s in [7 * 86_400, 120] {
            let mut cluster = after_a_minute(queues, first, second, half_life_s);
            assert_eq!(winner(after_a_minute(queues, first, second, half_life_s)), [0, 4], "{queues:?}");
            cluster.restart_scheduler();
            assert_eq!(winner(cluster), [0, 4], "{queues:?} under a new leader");
        }
    }
}

#[test]
fn a_guarantee_and_the_order_of_a_fifo_leaf_are_not_affected() {
    assert_eq!(winner(after_a_minute(&["a guaranteed=4", "b"], ("a", "ann"), ("b", "ben"), 20)), [4, 0]);
    assert_eq!(winner(after_a_minute(&["a"], ("a", "ann"), ("a", "ben"), 120)), [4, 0]);
}

#[test]
fn a_job_that_has_waited_for_a_half_life_is_no_longer_behind_lighter_owners() {
    assert_eq!(winner(after_a_minute(&["a ordering=fair"], ("a", "ann"), ("a", "ben"), 50)), [4, 0]);
}

#[test]
fn explain_names_past_use() {
    let mut cluster = after_a_minute(&["a ordering=fair"], ("a", "ann"), ("a", "ben"), 120);
    let of = |cluster: &mut Cluster, id| cluster.explain(id).missing.remove(0);
    let (next, new) = (of(&mut cluster, "next"), of(&mut cluster, "new"));
    assert!(next.detail.contains("% for its owner") && !new.detail.contains("owner"), "{next:?} {new:?}");
    assert_eq!((new.position, next.position), (1, 2));
}

#[test]
fn old_use_is_forgotten_and_slots_from_before_the_upgrade_count() {
    let mut cluster = Cluster::new(&[4], &["a"]);
    cluster.start("old", "a", 0, &[gang(4)]);
    cluster.set_half_life(10);
    cluster.wait(5);
    cluster.finish("old");
    assert_eq!(cluster.state.violations(), []);
    assert!(cluster.state.past_use_in(&queue("a")).0[1] > 0);
    cluster.wait(300);
    assert_eq!(cluster.state.past_use_in(&queue("a")).0, [0; 4]);
}

#[test]
fn d1_holds_with_past_use_and_that_use_decays_as_the_formula_says() {
    for_seeds(&[Case::ContestedGrant], |draw| {
        let mut cluster = cluster(draw, 0);
        let half_life_s = *draw.one_of(&[16, 60, 3_600]);
        cluster.set_half_life(half_life_s);
        let rate = 2_f64.ln() / half_life_s as f64;
        let mut core_seconds = 0.0;
        for _ in 0..6 {
            for leaf in ["a", "b", "c"] {
                cluster.add(leaf, leaf, 0, &[up_to(count(draw, 1, 12))]);
            }
            cluster.settle();
            let seconds = draw.within(1..=4);
            let kept = (-rate * seconds as f64).exp();
            core_seconds = core_seconds * kept + cluster.held(["a"])[0] as f64 * (1.0 - kept) / rate;
            cluster.wait(seconds);
            ["a", "b", "c"].into_iter().for_each(|leaf| cluster.finish(leaf));
            let stored = cluster.state.past_use_in(&queue("a")).0[1] as f64 / 1e6;
            assert!((stored / core_seconds - 1.0).abs() < 0.08, "{stored} for {core_seconds}");
        }
        cluster
    });
}

//! Rules of the queue tree: its validation, the limits along a path, and metering.

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

/// A TaskManager `tm` of ten slots, these queues, and for each leaf a job of its name.
fn with_queues(specs: impl IntoIterator<Item = Spec>) -> Ledger {
    let mut ledger = Ledger::at_level_2();
    ledger.static_task_manager("tm", 10);
    ledger.reply(put_queues(specs));
    let queues = ledger.state.queues().clone();
    for name in queues.keys() {
        if queues.values().all(|other| other.policy.parent.as_ref() != Some(name)) {
            ledger.reply(put_job(name.as_str(), name.as_str()));
        }
    }
    ledger
}

/// Grants single slots to a job until `apply` refuses one, and counts them.
fn fill(ledger: &mut Ledger, job_id: &str) -> usize {
    let grant =
        |_: &_| ledger.run(None, Command::Allocate(ledger.allocation(job_id, &["tm"]))).result.is_ok();
    (0..=10).take_while(grant).count()
}

fn release_all(ledger: &mut Ledger, job_id: &str) {
    let held: Vec<_> = ledger.find_job(job_id).allocations.iter().copied().collect();
    ledger.reply(release(job_id, &held));
}

fn patch(name: &str, patch: QueuePatch, force: bool) -> Command {
    Command::PatchQueue { name: queue(name), patch: Box::new(patch), force }
}

fn siblings(parent: Spec) -> Ledger {
    with_queues([spec("a").under("org"), spec("b").under("org"), parent])
}

#[test]
fn a_change_that_breaks_the_tree_is_refused_whole_and_names_the_field() {
    let mut ledger = with_queues([spec("busy")]);
    let chain = |depth: u32| {
        let link = |level: u32| spec(&format!("q{level}")).under(&format!("q{}", level - 1));
        (2..=depth).map(link).chain([spec("q1")]).collect::<Vec<_>>()
    };
    let children = [spec("a").under("p").guaranteed(3), spec("b").under("p").guaranteed(3)];
    for (expected, specs) in [
        ("parent", vec![spec("a").under("none")]),
        ("parent", vec![spec("a").under("a")]),
        ("parent", vec![spec("a").under("b"), spec("b").under("a")]),
        ("parent", vec![spec("a").under("busy")]),
        ("parent", vec![spec("a").under("default")]),
        ("parent", chain(9)),
        ("queues", vec![spec("a"), spec("a")]),
        ("weight", vec![spec("a").weight(0)]),
        ("weight", vec![spec("a").weight(1_000_001)]),
        ("guaranteed", vec![spec("a").guaranteed(3).maximum(2)]),
        ("guaranteed", [&children[..], &[spec("p").guaranteed(5)]].concat()),
    ] {
        let refused = ledger.refusal(put_queues([spec("sound")].into_iter().chain(specs)));
        assert!(
            matches!(&refused, Rejection::InvalidCommand { field, .. } if field == expected),
            "{refused}"
        );
    }
    ledger.reply(put_queues(chain(8).into_iter().chain(children).chain([spec("p").guaranteed(6)])));
}

#[test]
fn a_parent_has_no_jobs_and_goes_only_with_its_children() {
    let mut ledger = Ledger::at_level_2();
    ledger.reply(put_queues([spec("a").under("org"), spec("org")]));
    assert!(matches!(ledger.refusal(put_job("job", "org")), Rejection::InvalidCommand { .. }));
    let alone = Command::DeleteQueue { name: queue("org") };
    assert_eq!(ledger.refusal(alone), Rejection::QueueHasChildren(queue("org")));
    ledger.reply(Command::ChangeQueues(QueueChange { delete: vec![queue("org"), queue("a")], ..change([]) }));
    assert_eq!(ledger.state.queues().len(), 1);
}

#[test]
fn a_parent_s_maximum_and_stop_bind_its_whole_subtree() {
    let mut ledger = siblings(spec("org").maximum(5));
    ledger.allocate("a", &["tm"; 3]);
    assert_eq!(ledger.stale("b", &["tm"; 3]), StaleDecision::QueueMaximum);
    assert_eq!((fill(&mut ledger, "b"), ledger.find_queue("org").used.slots), (2, 5));
    release_all(&mut ledger, "a");
    ledger.reply(patch("org", QueuePatch { phase: Some(QueuePhase::Stopped), ..Default::default() }, false));
    assert_eq!(ledger.stale("a", &["tm"]), StaleDecision::QueueStopped);
}

#[test]
fn a_moved_queue_takes_its_use_along_if_the_new_parent_has_room() {
    let mut ledger =
        with_queues([spec("a").under("old"), spec("old"), spec("b").under("new"), spec("new").maximum(3)]);
    ledger.allocate("a", &["tm"; 3]);
    ledger.allocate("b", &["tm"]);
    let moved = put_queues([spec("a").under("new")]);
    assert_eq!(ledger.refusal(moved.clone()), Rejection::QueueAboveMaximum(queue("new")));
    release_all(&mut ledger, "b");
    ledger.reply(moved);
    assert_eq!(["old", "new"].map(|name| ledger.find_queue(name).used.slots), [0, 3]);
}

#[test]
fn a_forced_maximum_ends_nothing_and_admits_nothing_until_the_use_is_below_it() {
    let mut ledger = with_queues([spec("a").weight(3)]);
    let granted = ledger.allocate("a", &["tm"; 4]);
    let lower = |force| patch("a", QueuePatch { maximum: Some(slots(2)), ..Default::default() }, force);
    assert_eq!(ledger.refusal(lower(false)), Rejection::QueueAboveMaximum(queue("a")));
    ledger.reply(lower(true));
    assert_eq!(ledger.find_queue("a").config(), spec("a").weight(3).maximum(2).1);
    ledger.reply(put_queues([spec("a").weight(4).maximum(2), spec("other")]));
    for (id, admitted) in granted.iter().zip([0, 0, 1]) {
        ledger.reply(release("a", &[*id]));
        assert_eq!(fill(&mut ledger, "a"), admitted);
    }
}

#[test]
fn a_queue_borrows_up_to_its_limit_above_its_guarantee() {
    let mut ledger = with_queues([spec("a").guaranteed(2).borrows(1), spec("b").borrows(2)]);
    assert_eq!(["a", "b"].map(|name| fill(&mut ledger, name)), [3, 2]);
    let mut ledger = siblings(spec("org").guaranteed(4).borrows(0));
    assert_eq!(["a", "b"].map(|name| fill(&mut ledger, name)), [4, 0]);
}

#[test]
fn other_queues_leave_free_what_a_queue_does_not_lend() {
    for (lent, left_to_others) in [(0, 6), (1, 7), (4, 10)] {
        let mut ledger = with_queues([spec("a").guaranteed(4).lends(lent), spec("b")]);
        assert_eq!(["b", "a"].map(|name| fill(&mut ledger, name)), [left_to_others, 10 - left_to_others]);
    }
    let mut ledger = with_queues([spec("a").guaranteed(4).lends(1), spec("b")]);
    ledger.allocate("a", &["tm"; 2]);
    assert_eq!(fill(&mut ledger, "b"), 7, "used slots are not withheld again");
}

#[test]
fn what_is_not_lent_stays_free_under_a_common_maximum() {
    let lender = spec("a").under("org").guaranteed(2).lends(0);
    let mut ledger = with_queues([lender, spec("b").under("org"), spec("org").maximum(5)]);
    assert_eq!(["b", "default", "a"].map(|name| fill(&mut ledger, name)), [3, 5, 2]);
}

#[test]
fn lenders_get_their_own_part_of_a_fleet_that_is_too_small_for_both() {
    let mut ledger = with_queues([spec("a").guaranteed(8).lends(0), spec("b").guaranteed(8).lends(0)]);
    assert_eq!(["default", "a", "b"].map(|name| fill(&mut ledger, name)), [0, 8, 2]);
}

#[test]
fn running_jobs_max_keeps_further_jobs_out_and_lets_running_ones_grow() {
    let mut ledger = siblings(spec("org").with(|policy| policy.running_jobs_max = Some(1)));
    ledger.allocate("a", &["tm"]);
    assert_eq!(ledger.stale("b", &["tm"]), StaleDecision::QueueMaximum);
    ledger.allocate("a", &["tm"]);
    release_all(&mut ledger, "a");
    ledger.allocate("b", &["tm"]);
}

#[test]
fn pending_max_limits_what_would_wait_and_never_refuses_a_reduction() {
    let mut ledger = siblings(spec("org").with(|policy| policy.pending_max = Some(3)));
    let wish = |id, version, desired| declaration(id, version, vec![requirement("line", 0, desired)]);
    let beyond = Rejection::PendingLimit { queue: queue("org"), pending: 4, limit: 3 };
    assert_eq!(ledger.refusal(wish("a", 1, 14)), beyond);
    ledger.reply(wish("a", 1, 12));
    ledger.fulfil("a", "line", &["tm"; 10]);
    assert_eq!(ledger.refusal(wish("b", 1, 2)), beyond);
    ledger.reply(wish("b", 1, 1));
    ledger.reply(patch("org", QueuePatch { pending_max: Some(Some(0)), ..Default::default() }, false));
    ledger.reply(wish("a", 2, 11));
    assert_eq!(
        ledger.state.queue_load(&queue("org")),
        QueueLoad { running_jobs: 1, waiting_jobs: 2, pending_slots: 2 }
    );
}

fn metered_seconds(ledger: &Ledger, name: &str, resource: &Resource) -> u128 {
    let queue = ledger.find_queue(name);
    queue.meter.reading(&queue.used, ledger.state.now()).get(resource) / 1000
}

#[test]
fn use_is_metered_over_time_for_the_queue_and_its_parent_of_that_time() {
    let mut ledger = siblings(spec("org"));
    ledger.wait_ms(1_000);
    ledger.allocate("a", &["tm"; 2]);
    ledger.wait_ms(10_000);
    ledger.allocate("b", &["tm"]);
    ledger.wait_ms(5_000);
    release_all(&mut ledger, "a");
    ledger.reply(put_queues([spec("b")]));
    ledger.wait_ms(2_000);
    assert_eq!(["a", "b", "org"].map(|name| metered_seconds(&ledger, name, &Resource::Slots)), [30, 7, 35]);
    assert_eq!(metered_seconds(&ledger, "org", &Resource::Plain(0)), 35_000);
}

#[test]
fn metering_begins_when_the_upgrade_is_finalized() {
    let mut ledger = Ledger::new();
    ledger.static_task_manager("tm", 1);
    ledger.job("job");
    ledger.allocate("job", &["tm"]);
    ledger.wait_ms(10_000);
    ledger
        .reply(Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: ledger.state.session() });
    ledger.wait_ms(3_000);
    assert_eq!(metered_seconds(&ledger, "default", &Resource::Slots), 3);
}

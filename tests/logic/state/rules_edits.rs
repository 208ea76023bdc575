//! Rules of changes that must harm nothing: edited requirements, and writes fenced by the job master.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

/// Declares a requirement with slots on `a1`, `a2` and `b1`, whose zone is their first letter, and then edits
/// it. Returns which slots are kept.
fn kept_after(mut ledger: Ledger, edit: impl FnOnce(&mut Requirement)) -> [bool; 3] {
    let places = ["a1", "a2", "b1"];
    for id in places {
        let mut command = register(id, "first", Offer::Static { slots: 2, slot_profile: profile(1000, 0) });
        if let Command::RegisterTaskManager { labels, .. } = &mut command {
            labels.insert(name("zone"), id[..1].to_owned());
        }
        ledger.reply(command);
    }
    ledger.job("job");
    ledger.declare("job", 1, &[("line", 0, 3)]);
    let granted = ledger.fulfil("job", "line", &places);
    let mut line = requirement("line", 0, 3);
    edit(&mut line);
    ledger.reply(declaration("job", 2, vec![line]));
    [0, 1, 2].map(|index| ledger.end_of(granted[index]).is_none())
}

fn kept(edit: impl FnOnce(&mut Requirement)) -> [bool; 3] {
    kept_after(Ledger::at_level_2(), edit)
}

fn zone_in(zones: &[&str]) -> Vec<Constraint> {
    let values = zones.iter().map(|zone| (*zone).to_owned()).collect();
    vec![Constraint::Label { label: name("zone"), operator: LabelOperator::In, values }]
}

#[test]
fn edited_constraints_end_only_the_slots_that_break_them() {
    assert_eq!(kept(|line| line.rules.constraints = zone_in(&["a", "b"])), [true; 3]);
    assert_eq!(kept(|line| line.rules.constraints = zone_in(&["a"])), [true, true, false]);
    let spread = Constraint::SpreadBy { label: name("zone"), per_value_max: 1 };
    assert_eq!(kept(|line| line.rules.constraints = vec![spread]), [true, false, true]);
    let pinned = Constraint::TaskManager(task_manager("a2"));
    assert_eq!(kept(|line| line.rules.constraints = vec![pinned]), [false, true, false]);
}

#[test]
fn a_lowered_count_is_taken_from_the_slots_that_satisfy_the_edit() {
    assert_eq!(
        kept(|line| (line.rules.constraints, line.desired) = (zone_in(&["b"]), 1)),
        [false, false, true]
    );
    assert_eq!(
        kept(|line| (line.rules.constraints, line.desired) = (zone_in(&["a"]), 1)),
        [true, false, false]
    );
}

#[test]
fn slots_stay_while_they_cover_the_edited_profile() {
    assert_eq!(kept(|line| line.profile = Some(profile(1000, 0))), [true; 3]);
    assert_eq!(kept(|line| line.profile = Some(profile(1001, 0))), [false; 3]);
}

#[test]
fn a_new_launch_or_exclusiveness_needs_new_slots_and_a_time_limit_does_not() {
    assert_eq!(kept(|line| line.work = Some(Arc::new(launching("sleep", "1")))), [false; 3]);
    assert_eq!(kept(|line| line.work = Some(Arc::new(exclusive()))), [false; 3]);
    assert_eq!(kept(|line| line.work = Some(Arc::new(lasting(1_000)))), [true; 3]);
}

#[test]
fn at_level_1_an_edit_ends_all_slots() {
    assert_eq!(kept_after(Ledger::new(), |line| line.rules.constraints = zone_in(&["a", "b"])), [false; 3]);
}

fn write(master: Option<&str>, write: JobWrite) -> Command {
    Command::WriteJob { id: job("job"), job_master_id: master.map(job_master), write }
}

/// A job with one slot, a priority, a lease and the master `new`.
fn led() -> (Ledger, Vec<AllocationId>) {
    let mut ledger = Ledger::at_level_2();
    ledger.static_task_manager("tm", 1);
    ledger.reply(Command::PutJob {
        id: job("job"),
        queue: queue("default"),
        priority: 7,
        job_master_id: Some(job_master("new")),
        lease_ms: Some(30_000),
        details: Default::default(),
        takeover: None,
    });
    let granted = ledger.allocate("job", &["tm"]);
    (ledger, granted)
}

#[test]
fn a_replaced_master_is_fenced_out_of_every_write() {
    for master in [Some("new"), None] {
        let (mut ledger, granted) = led();
        let patch = JobPatch { priority: Some(1), ..JobPatch::default() };
        for change in [JobWrite::Release(granted.clone()), JobWrite::Patch(patch), JobWrite::Delete] {
            assert_eq!(
                ledger.refusal(write(Some("old"), change.clone())),
                Rejection::StaleJobMaster(job("job"))
            );
            ledger.reply(write(master, change));
        }
        assert_eq!(ledger.end_of(granted[0]), Some("released"));
        assert_eq!((ledger.find_job("job").priority, ledger.find_job("job").is_running()), (1, false));
    }
}

#[test]
fn a_patch_changes_only_the_named_fields_of_a_running_job() {
    let (mut ledger, _) = led();
    let patch = |patch| write(None, JobWrite::Patch(patch));
    let before = ledger.find_job("job").clone();
    ledger.reply(patch(JobPatch { lease_ms: Some(None), ..JobPatch::default() }));
    let after = ledger.find_job("job");
    assert_eq!(*after, Job { lease_ms: None, epoch: after.epoch, ..before });
    ledger.reply(put_queues([spec("team")]));
    let moved = patch(JobPatch { queue: Some(queue("team")), ..JobPatch::default() });
    assert_eq!(ledger.refusal(moved), Rejection::JobHoldsSlots(job("job")));
    ledger.reply(write(None, JobWrite::Delete));
    assert_eq!(ledger.refusal(patch(JobPatch::default())), Rejection::UnknownJob(job("job")));
}

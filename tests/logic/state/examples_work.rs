//! Examples of the stored values that only level 2 holds. `examples.rs` appends them to its lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

fn allocation() -> AllocationId {
    AllocationId::minted(cluster(), 1)
}

fn work() -> Arc<WorkSpec> {
    let env = BTreeMap::from([("APP_MODE".to_owned(), "fast".to_owned())]);
    let launch = Launch { launcher: name("sleep"), args: vec!["60".to_owned()], env };
    Arc::new(WorkSpec { launch: Some(launch), exclusive: true, max_duration_ms: Some(9), ..on_gpus(460) })
}

fn exit() -> Exit {
    Exit { code: Some(3), signal: Some(9), out_of_memory: true, stderr_tail: "killed".to_owned() }
}

fn team() -> Spec {
    spec("team").under("org").weight(2).guaranteed(3).borrows(4).lends(1).maximum(9).with(|policy| {
        (policy.ordering, policy.running_jobs_max, policy.pending_max) =
            (JobOrdering::Fair, Some(5), Some(6));
        policy.strategy = Some("dot_product".parse().unwrap());
    })
}

fn scheduling() -> SchedulingPatch {
    SchedulingPatch {
        reclaim: None,
        preemption: Some(Preemption::Observe),
        preemption_grace_ms: Some(1),
        preemption_slots_max: Some(2),
        reservation_delay_ms: Some(3),
        reservation_timeout_ms: Some(4_000),
        strategy_parameters: Some(BTreeMap::from([(name("zone"), "a".to_owned())])),
    }
}

pub fn job_writes() -> Vec<JobWrite> {
    let patch = JobPatch {
        queue: Some(queue("team")),
        priority: Some(-3),
        job_master_id: Some(Some(job_master("next"))),
        lease_ms: Some(None),
        details: Default::default(),
    };
    vec![JobWrite::Release(vec![allocation()]), JobWrite::Delete, JobWrite::Patch(patch)]
}

pub fn healths() -> Vec<Health> {
    vec![Health::Healthy, Health::Suspect, Health::Flapping { until: LogicalTime(START_MS) }]
}

pub fn commands() -> Vec<Command> {
    let (id, epoch) = (task_manager("tm"), Epoch(7));
    let offer = Offer::Dynamic { total: profile(7, 0), slot_profile: profile(1, 0) };
    let stuck = StuckSlot {
        allocation: allocation(),
        profile: profile(500, 1),
        detail: "busy".into(),
        devices: vec![gpu_share(1, 250)],
    };
    let request = Ledger::new().allocation("job", &["tm"]);
    let patch = QueuePatch {
        priority_max: None,
        maximum: Some(slots(9)),
        phase: Some(QueuePhase::Stopped),
        parent: Some(Some(queue("org"))),
        weight: Some(2),
        guaranteed: Some(slots(3)),
        borrowing_limit: Some(slots(4)),
        lending_limit: Some(slots(1)),
        ordering: Some(JobOrdering::Fair),
        running_jobs_max: Some(Some(5)),
        pending_max: Some(None),
        strategy: Some(Some("best_fit".parse().unwrap())),
        limits: Default::default(),
    };
    vec![
        with_gpus(capable(register("tm", "session", offer), &["sleep"], Some(4)), 2),
        Command::Allocate(Allocate { work: Some(work()), shortfall: Some("wants 2".into()), ..request }),
        declaration("job", 5, vec![Requirement { work: Some(work()), ..requirement("line", 1, 3) }]),
        exited("tm", epoch, allocation(), exit()),
        schedule_by(scheduling()),
        Command::WriteJob {
            id: job("job"),
            job_master_id: Some(job_master("leader")),
            write: JobWrite::Delete,
        },
        Command::SetSuspect { id: id.clone(), epoch, is_suspect: true },
        Command::NoteHeld { id: id.clone(), epoch, idle_at: Some(Generation(8)) },
        Command::ReportStuck { id, epoch, slots: vec![(3, stuck)] },
        Command::ChangeQueues(QueueChange { delete: vec![queue("old")], force: true, ..change([team()]) }),
        Command::PatchQueue { name: queue("team"), patch: Box::new(patch), force: true },
        revoke(&[allocation()], "job", 15_000),
        Command::CancelRevocations { for_job: job("job") },
    ]
}

/// A grant with terms, a metered queue and scheduling settings, as `apply` answers them.
pub fn replies() -> Vec<Reply> {
    let mut ledger = Ledger::at_level_2();
    let offer = Offer::Static { slots: 1, slot_profile: profile(500, 1) };
    ledger.reply(with_gpus(capable(register("tm", "session", offer), &["sleep"], None), 2));
    ledger.reply(put_queues([team(), spec("org")]));
    ledger.reply(put_job("job", "team"));
    let granted = ledger.reply(ledger.work("job", &["tm"], (*work()).clone()));
    ledger.wait_ms(5);
    vec![granted, ledger.reply(put_queues([team()])), ledger.reply(schedule_by(scheduling()))]
}

pub fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::InsufficientResources { reasons: Vec::new(), shortfall: Some("wants 2".into()) },
        Rejection::TaskManagerIdInUse(task_manager("tm")),
        Rejection::QueueHasChildren(queue("org")),
        Rejection::PendingLimit { queue: queue("team"), pending: 7, limit: 6 },
    ]
}

pub fn refusal_reasons() -> Vec<RefusalReason> {
    use RefusalReason::*;
    vec![Unhealthy, NoLauncher, Exclusive, Reserved]
}

pub fn end_reasons() -> Vec<EndReason> {
    let revoked =
        |cause| EndReason::Revoked(Arc::new(Revocation { at: LogicalTime(9), for_job: job("job"), cause }));
    vec![
        EndReason::Exited { exit: Arc::new(exit()), requirement: Some(requirement_name("line")) },
        revoked(RevocationCause::Preempted),
        revoked(RevocationCause::GangIncomplete),
        EndReason::MaxDuration,
        EndReason::SlotStuck,
        revoked(RevocationCause::Moved),
    ]
}

pub fn events() -> Vec<Event> {
    let (id, at) = (task_manager("tm"), Some(LogicalTime(START_MS)));
    vec![
        Event::TaskManagerHealthChanged { id: id.clone(), health: Health::Suspect, stuck_slots: 2 },
        Event::AllocationRevoking { id: allocation(), job: job("job"), task_manager: id, at },
    ]
}

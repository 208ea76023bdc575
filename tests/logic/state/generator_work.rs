//! The random commands that only level 2 takes, and the level-2 fields of the older commands.

use std::sync::Arc;

use slotkeeper_state::*;

use super::generator::{Choice, job_name, queue_name, task_manager_name};
use crate::level_2::*;
use crate::support::*;

/// Replaces `older` by a command of level 2, gives it fields of level 2, or leaves it, as `choice.level_2`
/// says.
pub fn vary(state: &State, choice: &Choice, older: Command) -> Command {
    let Choice { who, what, amount, .. } = *choice;
    let id = task_manager(&task_manager_name(who));
    let known = state.task_managers().get(&id);
    let epoch = Epoch(known.map_or(0, |known| known.epoch.0).saturating_sub(u64::from(amount < 20)));
    let any_job = job(&job_name(who));
    match choice.level_2 {
        0..=5 => write_job(state, choice),
        6..=9 => Command::SetSuspect { id, epoch, is_suspect: what < 100 },
        10..=15 => {
            let seen = known.map(|known| Generation(known.generation.0 - u64::from(what < 80)));
            Command::NoteHeld { id, epoch, idle_at: seen.filter(|_| what > 40) }
        }
        16..=23 => {
            Command::ReportStuck { id, epoch, slots: choice.places.iter().skip(2).map(stuck).collect() }
        }
        24..=35 => change_queues(choice),
        36..=42 => patch_queue(choice),
        43..=52 => {
            let allocations = choice.places.iter().filter_map(|pick| living(state, *pick)).collect();
            let cause = [RevocationCause::Preempted, RevocationCause::GangIncomplete, RevocationCause::Moved]
                [usize::from(what % 3)];
            Command::Revoke { allocations, for_job: any_job, cause, grace_ms: u64::from(what / 64) * 1_000 }
        }
        53..=55 => Command::CancelRevocations { for_job: any_job },
        56..=159 => with_fields(state, choice, older),
        _ => older,
    }
}

fn living(state: &State, pick: u8) -> Option<AllocationId> {
    let all = state.allocations();
    all.keys().nth(usize::from(pick) % all.len().max(1)).copied()
}

fn stuck(place: &u8) -> (u32, StuckSlot) {
    let (allocation, profile) = (AllocationId::minted(cluster(), 1), profile(u64::from(*place) * 20, 1));
    let devices = (*place > 220).then(|| gpu_share(u16::from(place % 2), 700)).into_iter().collect();
    (u32::from(place % 4), StuckSlot { allocation, profile, detail: "busy".into(), devices })
}

fn write_job(state: &State, &Choice { who, what, amount, .. }: &Choice) -> Command {
    let write = match what % 4 {
        0 => JobWrite::Delete,
        1 => JobWrite::Release(living(state, amount).into_iter().collect()),
        2 => JobWrite::Patch(JobPatch { queue: Some(queue(queue_name(amount))), ..JobPatch::default() }),
        _ => JobWrite::Patch(JobPatch { priority: Some(i32::from(amount % 3)), ..JobPatch::default() }),
    };
    let job_master_id = (amount < 128).then(|| job_master("leader-0"));
    Command::WriteJob { id: job(&job_name(who)), job_master_id, write }
}

/// Mostly puts `org` and queues below it; at times deletes one of them instead.
fn change_queues(&Choice { who, what, amount, ref places, .. }: &Choice) -> Command {
    let limited = |spec: Spec, pick: u8| match pick % 8 {
        0 => spec.maximum(u64::from(pick / 64)),
        1 => spec.guaranteed(2).borrows(u64::from(pick / 128)),
        2 => spec.guaranteed(u64::from(pick / 32)).lends(1),
        3 => spec.with(|policy| policy.running_jobs_max = Some(1)),
        4 => spec.with(|policy| policy.pending_max = Some(u64::from(pick / 128))),
        _ => spec.weight(u32::from(pick / 8)),
    };
    if what < 90 {
        let delete = vec![queue(if what < 70 { "org" } else { queue_name(who) })];
        return Command::ChangeQueues(QueueChange { delete, ..change([]) });
    }
    let children =
        ["team", "small"].into_iter().zip(places).map(|(name, pick)| limited(spec(name).under("org"), *pick));
    Command::ChangeQueues(QueueChange {
        force: amount > 128,
        ..change(children.chain([limited(spec("org"), who)]))
    })
}

fn patch_queue(&Choice { who, what, amount, .. }: &Choice) -> Command {
    let (mut patch, count) = (QueuePatch::default(), u64::from(amount % 3));
    match what % 8 {
        0 | 1 => patch.maximum = Some(slots(count)),
        2 => patch.parent = Some((amount > 100).then(|| queue(queue_name(amount)))),
        3 => patch.borrowing_limit = Some(slots(count)),
        _ => (patch.pending_max, patch.maximum) = (Some(Some(0)), Some(slots(count + 1))),
    }
    Command::PatchQueue { name: queue(queue_name(who)), patch: Box::new(patch), force: what > 100 }
}

fn terms(pick: u8) -> Option<Arc<WorkSpec>> {
    Some(Arc::new(match pick % 4 {
        0 => launching("sleep", "1"),
        1 => exclusive(),
        2 if pick > 100 => on_gpus([300, 460, 1000, 2000][usize::from(pick / 4 % 4)]),
        _ => lasting(u64::from(pick) * 10),
    }))
}

fn with_fields(state: &State, choice: &Choice, mut command: Command) -> Command {
    let pick = choice.level_2;
    match &mut command {
        Command::RegisterTaskManager { .. } => {
            return with_gpus(capable(command, &["sleep"], (pick < 100).then_some(3)), 2);
        }
        Command::Allocate(request) => request.work = terms(pick),
        Command::PutRequirements(put) => {
            put.requirements.iter_mut().take(2).for_each(|line| line.work = terms(pick))
        }
        Command::Report { started, exited, .. } => {
            let ended = started.first().copied().into_iter().chain(living(state, pick));
            exited.extend(ended.map(|id| (id, Exit { code: Some(i32::from(pick % 2)), ..Exit::default() })));
        }
        Command::ChangeSettings(patch) => patch.scheduling.preemption = Some(Preemption::On),
        _ => {}
    }
    command
}

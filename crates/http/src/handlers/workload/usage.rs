//! The real use of slots: agents report it, and a job's slots are summed up with a hint at a better size.

use std::collections::BTreeMap;

use axum::extract::State;
use slotkeeper_api::convert;
use slotkeeper_api::units::{CpuCores, INTEGER_MAX};
use slotkeeper_api::workload::usage::{JobUsage, SlotSize, SlotUsage, UsageGroup, UsageReport, UsageTaken};
use slotkeeper_leader::SlotUse;
use slotkeeper_state::{JobId, Rejection, RequirementName, TaskManagerId, limits};

use crate::App;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    report_usage: Leader, Worker;
    get_job_usage: Read, Job;
}

/// A slot counts for the CPU hint once it is measured for this long, because a start is often busier than the
/// rest.
const SETTLED_MS: u64 = 60_000;
/// Hints are multiples of these.
const CPU_STEP_MILLIS: u64 = 100;
const MEMORY_STEP_BYTES: u64 = 16 << 20;
/// The most cores that a mean can show, times 1000.
const CPU_MILLIS_MAX: u64 = 100_000_000;

/// A TaskManager reports the real use of its slots. The leader keeps it in memory; nothing enters the log.
#[utoipa::path(post, path = "/v1/task-managers/{id}/usage", tag = "TaskManagers", request_body = UsageReport,
    responses((status = 200, body = UsageTaken)))]
pub(crate) async fn report_usage(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<UsageReport>,
) -> Result<Answer<UsageTaken>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    convert::check_count("slots", request.slots.len(), limits::SLOTS_PER_TASK_MANAGER_MAX as usize)?;
    let mut slots = Vec::new();
    for SlotUsage { allocation_id, measured_ms, cpu_ms, memory_bytes, memory_peak_bytes } in request.slots {
        if [measured_ms, cpu_ms, memory_bytes, memory_peak_bytes].iter().any(|amount| *amount > INTEGER_MAX) {
            return Err(Refusal::invalid("slots", format!("an amount is at most {INTEGER_MAX}")));
        }
        slots.push((allocation_id, SlotUse { measured_ms, cpu_ms, memory_bytes, memory_peak_bytes }));
    }
    let taken = app.services.leader.report_usage((&id, request.epoch), slots)?;
    Ok(Answer::read(app.state().revision(), UsageTaken { taken: taken as u64 }))
}

/// What the slots of a job really use, with a hint at a better size.
///
/// Only the leader knows, so a follower refuses `consistency=stale` with `no_leader`.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/usage", tag = "Jobs",
    responses((status = 200, body = JobUsage)))]
pub(crate) async fn get_job_usage(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<JobUsage>, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    let measured = app.services.leader.usage_of(&job_id)?;
    let state = app.state();
    if !state.jobs().contains_key(&job_id) {
        return Err(Refusal::from(&Rejection::UnknownJob(job_id)));
    }
    let mut groups: BTreeMap<_, Vec<SlotUse>> = BTreeMap::new();
    for (allocation, used) in
        measured.iter().filter_map(|(id, used)| Some((state.allocations().get(id)?, used)))
    {
        let [cpu_millis, memory @ ..] = allocation.profile.plain();
        let memory_bytes = memory.into_iter().fold(0, u64::saturating_add);
        groups.entry((allocation.requirement.clone(), cpu_millis, memory_bytes)).or_default().push(*used);
    }
    let groups = groups
        .into_iter()
        .map(|((requirement, cpu, memory), slots)| group(requirement, size(cpu, memory), &slots));
    Ok(Answer::read(state.revision(), JobUsage { job_id, groups: groups.collect() }))
}

fn size(cpu_millis: u64, memory_bytes: u64) -> SlotSize {
    SlotSize { cpu_cores: CpuCores { millis: cpu_millis }, memory_bytes: memory_bytes.min(INTEGER_MAX) }
}

fn cpu_millis(slot: &SlotUse) -> u64 {
    (slot.cpu_ms.saturating_mul(1000) / slot.measured_ms.max(1)).min(CPU_MILLIS_MAX)
}

fn group(requirement: Option<RequirementName>, granted: SlotSize, slots: &[SlotUse]) -> UsageGroup {
    let count = slots.len() as u64;
    let mean = |of: fn(&SlotUse) -> u64| slots.iter().map(of).fold(0, u64::saturating_add) / count.max(1);
    let highest = |of: fn(&SlotUse) -> u64| slots.iter().map(of).max().unwrap_or(0);
    let memory_peak = highest(|slot| slot.memory_peak_bytes.max(slot.memory_bytes));
    let settled_cpu = slots.iter().filter(|slot| slot.measured_ms >= SETTLED_MS).map(cpu_millis).max();
    let hint = settled_cpu.map(|cpu| {
        size(
            better(granted.cpu_cores.millis, cpu, CPU_STEP_MILLIS),
            better(granted.memory_bytes, memory_peak, MEMORY_STEP_BYTES),
        )
    });
    UsageGroup {
        requirement,
        slots: count,
        measured_ms: highest(|slot| slot.measured_ms),
        granted,
        mean: size(mean(cpu_millis), mean(|slot| slot.memory_bytes)),
        highest: size(highest(cpu_millis), memory_peak),
        hint: hint.filter(|hint| *hint != granted),
    }
}

/// A quarter above `used`, if that saves a quarter of `granted` or `used` is above 90 % of it. Otherwise
/// `granted`.
fn better(granted: u64, used: u64, step: u64) -> u64 {
    let suits = (used + used / 4).div_ceil(step).max(1) * step;
    if suits <= granted - granted / 4 || used > granted - granted / 10 { suits } else { granted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_changes_only_if_it_is_much_too_large_or_nearly_used_up() {
        let hints = [0, 300, 1_200, 1_300, 1_800, 1_900].map(|used| better(2_000, used, 100));
        assert_eq!(hints, [100, 400, 1_500, 2_000, 2_000, 2_400]);
        assert_eq!(better(0, 300, 100), 400);
    }

    #[test]
    fn a_young_slot_counts_for_memory_and_not_for_cpu() {
        let young =
            SlotUse { measured_ms: 1_000, cpu_ms: 2_000, memory_bytes: 0, memory_peak_bytes: 256 << 20 };
        let settled = SlotUse { measured_ms: 100_000, cpu_ms: 40_000, ..SlotUse::default() };
        let hint = |slots: &[SlotUse]| group(None, size(2_000, 1 << 30), slots).hint;
        assert_eq!((hint(&[young]), hint(&[young, settled])), (None, Some(size(500, 320 << 20))));
    }
}

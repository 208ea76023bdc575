//! Follows the replicas of launched requirements: their versions, their checks, and the backoff of each.

use std::sync::Arc;

use super::super::placing::PlannedSlots;
use crate::apply::Transaction;
use crate::apply::shape::{check_length, cut_reason};
use crate::entities::workload::service::replica_launch;
use crate::{
    Allocation, AllocationId, CheckResult, EndReason, Endpoint, Epoch, Event, FeatureLevel, JobId, Launch,
    Rejection, Replica, ReplicaHealth, ReplicaHistory, Reply, RequirementName, RequirementState,
    RevocationCause, Rollout, Standing, TaskManagerId, Vacancy, Version, WorkSpec, limits,
};

/// The backoff of a replica doubles with each failure in a row. One that has run for the maximum resets it.
const BACKOFF_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 60_000;
/// With so many failures in a row, a replica is in a crash loop.
pub const CRASH_LOOP_EXITS: u32 = 4;
/// A process that exits with 0 after this time has recycled itself, and has not failed.
const CLEAN_RUN_MIN_MS: u64 = 5_000;
/// The latest ends that a new replica looks at, to avoid their slots.
const ENDS_EXAMINED: usize = 64;

/// How the end of a replica counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// It is no longer wanted, or it is replaced already.
    Retired,
    /// Its machine or its room was taken away, or it has failed as a version that is no longer started.
    Lost,
    Recycled,
    /// The machine may be at fault.
    NotStarted,
    Crashed,
}

fn verdict(reason: &EndReason, ran_ms: u64) -> Verdict {
    match reason {
        EndReason::Released | EndReason::JobFinished | EndReason::RequirementLowered => Verdict::Retired,
        EndReason::Revoked(notice) if notice.cause == RevocationCause::Moved => Verdict::Retired,
        EndReason::Exited { exit, .. } if exit.code == Some(0) && ran_ms >= CLEAN_RUN_MIN_MS => {
            Verdict::Recycled
        }
        EndReason::Exited { .. } | EndReason::Unhealthy(_) => Verdict::Crashed,
        _ if reason.is_failed_setup() => Verdict::Crashed,
        EndReason::StartFailed(_) | EndReason::ConfirmTimeout => Verdict::NotStarted,
        _ => Verdict::Lost,
    }
}

impl Transaction<'_> {
    pub(crate) fn line(&self, job: &JobId, name: &RequirementName) -> Option<&RequirementState> {
        self.state.jobs.get(job)?.requirements.get(name)
    }

    /// Changes the rollout of a requirement, which gets one if it has none.
    pub(crate) fn change_rollout<T>(
        &mut self,
        id: &JobId,
        name: &RequirementName,
        change: impl FnOnce(&mut Rollout) -> T,
    ) -> Option<T> {
        let job = Arc::make_mut(self.state.jobs.get_mut(id)?);
        let line = job.requirements.get_mut(name)?;
        let before = line.pending();
        let result = change(Arc::make_mut(line.rollout.get_or_insert_default()));
        let after = line.pending();

        self.state.indexes.note_crashes(id, job.has_had_crash());
        self.changed_rollouts.insert((id.clone(), name.clone()));
        // A move may wait for a replica of the last good version.
        if after != before {
            self.note_pending(id, name, before);
        }
        Some(result)
    }

    /// What an edit of `line` would fall back to.
    pub(crate) fn last_good_version(&self, line: &RequirementState) -> Option<Version> {
        let fresh = Rollout { version: 1, ..Rollout::default() };
        let rollout = line.rollout.as_deref().unwrap_or(&fresh);
        let has_served = rollout.has_passed
            || line.standings(self.state).any(|(_, slot, standing)| {
                standing.is_ready() && slot.replica.as_ref().is_none_or(|own| own.version == rollout.version)
            });
        let is_good = has_served && self.state.now >= rollout.crash_loop_until && line.requirement.min == 0;
        let present =
            is_good.then(|| Version { number: rollout.version, requirement: line.requirement.clone() });
        rollout.good.clone().or(present)
    }

    /// A requirement was declared. `good` is what its new version would fall back to.
    pub(crate) fn note_declaration(
        &mut self,
        (id, name): (&JobId, &RequirementName),
        is_new_version: bool,
        good: Option<Version>,
    ) {
        let Some(line) = self.line(id, name) else { return };
        let has_replicas = replica_launch(line.requirement.work.as_deref()).is_some();
        if self.state.feature_level() < FeatureLevel::EIGHT || !(has_replicas || line.rollout.is_some()) {
            return;
        }

        // Without moves, the old replicas have ended already.
        let good = good.filter(|_| line.migrate().is_some() && line.requirement.min == 0);
        let (now, revision) = (self.state.now, self.revision);
        self.change_rollout(id, name, |rollout| {
            rollout.vacancies.iter_mut().for_each(|vacancy| vacancy.due_at = now);
            if rollout.version == 0 {
                rollout.version = good.as_ref().filter(|_| is_new_version).map_or(0, |good| good.number);
                rollout.highest_version = rollout.version;
                rollout.endpoints_changed_in = revision;
            } else if !is_new_version {
                return;
            }

            rollout.highest_version += 1;
            rollout.version = rollout.highest_version;
            rollout.good = good.filter(|_| is_new_version);
            rollout.has_passed = false;
            rollout.forget_crashes();
        });
        if is_new_version {
            self.resume_moves(id, name);
        }
    }

    pub(crate) fn resume_moves(&mut self, id: &JobId, name: &RequirementName) {
        self.change_requirement(id, name, |line| {
            line.moves.under_way.iter_mut().for_each(|moving| moving.has_failed = false);
        });
    }

    /// A replica that was just withdrawn keeps its slot on the agent for some seconds. A new replica in that
    /// slot would wait for it, so it takes another if one is free.
    pub(crate) fn avoid_vacated_slots(&self, planned: &mut PlannedSlots) {
        let has_port = replica_launch(planned.work.as_deref()).is_some_and(|launch| launch.port().is_some());
        let (true, [slot]) = (has_port, &mut planned.slots[..]) else { return };
        let id = &planned.places[slot.place].id;
        let Some(host) = self.state.task_managers.get(id) else { return };

        let latest = self.state.ended.iter().skip(self.state.ended.len().saturating_sub(ENDS_EXAMINED));
        let vacated: Vec<_> = latest
            .filter(|ended| {
                ended.task_manager == *id && self.state.now < ended.ended_at.after(BACKOFF_MAX_MS)
            })
            .map(|ended| ended.slot_index)
            .collect();

        // The slot that was vacated first is the best of those that were.
        let free = std::iter::successors(Some(slot.slot_index), |index| host.lowest_free_index(index + 1));
        let best =
            free.take(vacated.len() + 1).min_by_key(|index| vacated.iter().rposition(|other| other == index));
        slot.slot_index = best.unwrap_or(slot.slot_index);
    }

    /// The replica for the next grant of a requirement. `position` counts the slots of that grant.
    pub(crate) fn begin_replica(
        &mut self,
        (id, name): (&JobId, &RequirementName),
        work: Option<&WorkSpec>,
        host: &TaskManagerId,
        position: usize,
    ) -> Option<Replica> {
        let line = self.line(id, name)?;
        let (rollout, launch) = line.rollout.as_ref().zip(replica_launch(work))?;
        let restored = line.restored().map(|(good, _)| good.number);
        let version = restored.unwrap_or(rollout.version);

        let host = self.state.task_managers.get(host)?.host();
        let endpoint = launch.port().map(|port| match port {
            Launch::ANY_PORT => self.free_endpoint(host.into()),
            port => Endpoint { host: host.into(), port },
        });
        let health =
            if launch.has_check() { ReplicaHealth::Starting(None) } else { ReplicaHealth::Unchecked };

        // The replacement of a hung replica counts as its restart.
        let replaced = line.unreplaced().nth(position).filter(|_| restored.is_none());
        let hung = replaced.and_then(|moving| self.state.allocations.get(&moving.old)).and_then(|old| {
            let last_end = Some(EndReason::Unhealthy(old.failing_check()?.clone()));
            let earlier = &old.replica.as_ref()?.history;
            Some(ReplicaHistory { restarts: earlier.restarts.saturating_add(1), last_end, ..earlier.clone() })
        });
        let vacancy = self.change_rollout(id, name, |rollout| rollout.vacancies.pop_front()).flatten();
        let history = vacancy.map(|vacancy| vacancy.history).or(hung).unwrap_or_default();
        Some(Replica { version, endpoint, health, history })
    }

    /// Begins the backoff of a replica that has ended, and judges its version.
    pub(crate) fn note_replica_end(&mut self, slot: &Allocation, reason: &EndReason) {
        let Some((replica, name)) = slot.replica.as_deref().zip(slot.requirement.as_ref()) else { return };
        let Some(line) = self.line(&slot.job, name) else { return };
        let is_service = line.service().is_some();
        let is_replaced = line.rollout.as_ref().is_some_and(|rollout| !rollout.starts(replica.version));
        if replica.health == ReplicaHealth::Passing {
            self.note_endpoints_change(&slot.job, name);
        }

        let now = self.state.now;
        let ran_ms = now.0.saturating_sub(slot.granted_at.0);
        let verdict = match verdict(reason, ran_ms) {
            Verdict::NotStarted | Verdict::Crashed if is_replaced => Verdict::Lost,
            verdict => verdict,
        };
        let has_failed = matches!(verdict, Verdict::NotStarted | Verdict::Crashed);
        if is_service && !has_failed && self.has_no_failed_replica(&slot.job, name) {
            self.resume_moves(&slot.job, name);
        }

        let has_recovered = ran_ms >= BACKOFF_MAX_MS && !matches!(replica.health, ReplicaHealth::Starting(_));
        let counts_anew = has_recovered || is_replaced || verdict == Verdict::Recycled;
        let earlier = if counts_anew { 0 } else { replica.history.crashes };
        let crashes = earlier.saturating_add(has_failed.into());
        let backoff_ms = match verdict {
            Verdict::Crashed => (BACKOFF_MS << earlier.min(6)).min(BACKOFF_MAX_MS),
            Verdict::Recycled => BACKOFF_MS,
            Verdict::Retired | Verdict::Lost | Verdict::NotStarted => 0,
        };
        let restarts = replica.history.restarts.saturating_add(1);
        let history = ReplicaHistory { restarts, crashes, last_end: Some(reason.clone()) };
        let vacancy = Vacancy { history, due_at: now.after(backoff_ms) };

        let begins_crash_loop = self.change_rollout(&slot.job, name, |rollout| {
            if verdict != Verdict::Retired {
                let place = rollout.vacancies.partition_point(|other| other.due_at <= vacancy.due_at);
                rollout.vacancies.insert(place, vacancy);
            }
            if !has_failed {
                return false;
            }
            rollout.last_crash = Some(reason.clone());

            // One failed start may be the machine's fault.
            let is_unproven = rollout.good.is_some() && replica.version == rollout.version;
            if is_service && is_unproven && (verdict == Verdict::Crashed || crashes > 1) {
                rollout.rolled_back.get_or_insert((rollout.version, reason.clone()));
            }

            let was_looping = now < rollout.crash_loop_until;
            if crashes >= CRASH_LOOP_EXITS {
                // The loop lasts until the next process has outlived this one by a minute.
                let until = now.after(backoff_ms + ran_ms + BACKOFF_MAX_MS);
                rollout.crash_loop_until = rollout.crash_loop_until.max(until);
            }
            !was_looping && crashes >= CRASH_LOOP_EXITS
        });
        if is_service && begins_crash_loop == Some(true) {
            self.notify_of_trouble(
                &slot.job,
                &format!("its replicas keep failing: {}", reason.failure_text()),
            );
        }
    }

    /// Whether each missing replica was lost without a failure, so that no move needs to halt.
    fn has_no_failed_replica(&self, id: &JobId, name: &RequirementName) -> bool {
        let rollout = self.line(id, name).and_then(|line| line.rollout.as_ref());
        rollout.is_some_and(|rollout| rollout.vacancies.iter().all(|vacancy| vacancy.history.crashes == 0))
    }

    pub(crate) fn note_endpoints_change(&mut self, id: &JobId, name: &RequirementName) {
        let revision = self.revision;
        self.change_rollout(id, name, |rollout| rollout.endpoints_changed_in = revision);
        self.events.push(Event::ReplicasChanged { job: id.clone() });
    }

    pub(crate) fn report_checks(
        &mut self,
        (id, epoch): (&TaskManagerId, Epoch),
        results: &[CheckResult],
    ) -> Result<Reply, Rejection> {
        check_length("checks", results.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        self.living(id, epoch)?;

        let mut unknown = 0;
        for result in results {
            // A check shows that the process runs, and its report can overtake the confirmation.
            if !self.activate(id, result.allocation) || self.note_check(result).is_none() {
                unknown += 1;
            }
        }
        Ok(Reply::Confirmed { active: 0, failed: 0, unknown })
    }

    fn note_check(
        &mut self,
        CheckResult { allocation: id, problem, is_overdue }: &CheckResult,
    ) -> Option<()> {
        let slot = self.allocation(*id);
        let (job, name, replica) = (slot.job.clone(), slot.requirement.clone()?, slot.replica.as_deref()?);
        let line = self.line(&job, &name)?;
        let is_current = line.rollout.as_ref()?.version == replica.version;

        // Neither a new version nor a replacement has earned a replacement of its own.
        let is_on_trial = (is_current && line.rollout.as_ref()?.good.is_some())
            || line.moves.under_way.iter().any(|moving| moving.replacement == Some(*id));
        let health = match (&replica.health, problem.as_ref().map(cut_reason)) {
            (ReplicaHealth::Unchecked, _) => return None,
            (_, None) => ReplicaHealth::Passing,
            (ReplicaHealth::Starting(_), problem) if !is_overdue => ReplicaHealth::Starting(problem),
            (ReplicaHealth::Passing | ReplicaHealth::Failing(_), Some(problem)) if !is_on_trial => {
                ReplicaHealth::Failing(problem)
            }
            (_, Some(problem)) => {
                self.evict(*id, EndReason::Unhealthy(problem));
                return Some(());
            }
        };
        if health == replica.health {
            return Some(());
        }

        let passes = health == ReplicaHealth::Passing;
        let slot = Arc::make_mut(self.state.allocations.get_mut(id)?);
        Arc::make_mut(slot.replica.as_mut()?).health = health;
        self.change_rollout(&job, &name, |rollout| rollout.has_passed |= passes && is_current);
        self.note_endpoints_change(&job, &name);
        Some(())
    }

    /// A replica that hangs during an update cannot wait for a move, because the new version may never become
    /// ready. It restarts as the good version, but only while no other does.
    fn hung_in_update(&self, line: &RequirementState) -> Option<(AllocationId, Arc<str>)> {
        line.service().and(line.rollout.as_ref()?.good.as_ref())?;
        let outdated = || line.standings(self.state).filter(|(id, ..)| line.is_outdated(*id));
        let is_restarting = line.restored().is_some()
            || outdated().any(|(.., standing)| matches!(standing, Standing::Starting | Standing::Stopping));

        let (id, slot, _) =
            outdated().find(|(.., standing)| *standing == Standing::Unhealthy && !is_restarting)?;
        Some((id, slot.failing_check()?.clone()))
    }

    /// Rolls back the updates that have failed, and completes those whose replicas all serve.
    pub(crate) fn settle_rollouts(&mut self) {
        while let Some((id, name)) = self.changed_rollouts.pop_first() {
            let Some(line) = self.line(&id, &name) else { continue };
            let Some(rollout) = line.rollout.as_deref() else { continue };

            let failure = rollout.rolled_back.clone().filter(|(version, _)| *version == rollout.version);
            if let Some((good, (version, cause))) = rollout.good.clone().zip(failure) {
                self.return_to(&id, good);
                self.notify_of_trouble(
                    &id,
                    &format!("version {version} was rolled back: {}", cause.failure_text()),
                );
                continue;
            }

            if let Some((hung, problem)) = self.hung_in_update(line) {
                self.evict(hung, EndReason::Unhealthy(problem));
                continue;
            }

            let is_complete = rollout.good.is_some()
                && line.moves == Default::default()
                && line.held() > 0
                && line.standings(self.state).all(|(.., standing)| standing == Standing::Serving);
            let pending = usize::try_from(line.pending()).unwrap_or(usize::MAX);
            if is_complete || rollout.vacancies.len() > pending {
                self.change_rollout(&id, &name, |rollout| {
                    rollout.vacancies.truncate(pending);
                    if let Some(good) = rollout.good.take_if(|_| is_complete) {
                        rollout.previous = rollout.service.is_some().then_some(good);
                        rollout.forget_crashes();
                    }
                });
            }
            if is_complete {
                self.events.push(Event::ReplicasChanged { job: id });
            }
        }
    }
}

impl Rollout {
    /// Whether new replicas can have this version.
    fn starts(&self, version: u64) -> bool {
        version == self.version || self.good.as_ref().is_some_and(|good| good.number == version)
    }

    /// The crashes so far were those of another version.
    pub(crate) fn forget_crashes(&mut self) {
        self.last_crash = None;
        self.crash_loop_until = Default::default();
        self.vacancies.iter_mut().for_each(|vacancy| vacancy.history.crashes = 0);
    }
}

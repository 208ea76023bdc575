//! Applies declared requirements and the grants that serve them.
//!
//! - A declaration replaces the previous one and is versioned; a lower version never takes effect.
//! - Slots that satisfy the new requirement of the same name are kept; at level 1 only those of an unchanged
//!   one.
//! - With `migrate`, the other slots stay until they are replaced.
//! - Surplus slots are released at once, newest first, after those that the declaration names and the
//!   replicas that are not ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::allocation::EndReason;
use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_requirement, invalid};
use crate::apply::slots::wait_from;
use crate::collections::cow_set::CowSet;
use crate::command::{Fulfil, PutRequirements};
use crate::entities::workload::service::replica_launch;
use crate::event::Event;
use crate::ids::{AllocationId, LogicalTime, RequirementName, Revision};
use crate::job::{Job, Requirement, RequirementState};
use crate::limits;
use crate::outcome::{Rejection, Reply, RequirementStatus, StaleDecision};
use crate::{Condition, Constraint, FeatureLevel, Moves, Standing, State, WorkSpec};

impl Transaction<'_> {
    pub(crate) fn declare_for_client(&mut self, put: &PutRequirements) -> Result<Reply, Rejection> {
        if self.job_of(&put.job, None).is_ok_and(|job| job.service_line().is_some()) {
            let problem = format!("job `{}` is a service; submit its file again to change it", put.job);
            return Err(invalid("job_id", &problem));
        }
        self.declare_requirements(put)
    }

    /// A service that was there before its queue got `tasks_only` can keep or lower its demand.
    pub(crate) fn declare_requirements(&mut self, put: &PutRequirements) -> Result<Reply, Rejection> {
        if let Some(job) = self.state.jobs.get(&put.job) {
            let is_known = |line: &Requirement| {
                job.requirements.get(&line.name).is_some_and(|known| {
                    is_same_slot(&known.requirement, line) && line.desired <= known.requirement.desired
                })
            };
            if !put.requirements.iter().all(is_known) {
                self.state.check_services_allowed(&job.queue)?;
            }
        }

        // What is good depends on the slots before the edit.
        let job = self.state.jobs.get(&put.job);
        let is_repeated = job.is_some_and(|job| job.requirements_version == put.version);
        let edit_of = |line: &Requirement| {
            let edited =
                job?.requirements.get(&line.name).filter(|known| !is_same_slot(&known.requirement, line))?;
            Some(self.last_good_version(edited))
        };
        let edits: Vec<_> = put.requirements.iter().map(edit_of).collect();

        let reply = self.put_requirements(put)?;
        for (line, edit) in put.requirements.iter().zip(edits).filter(|_| !is_repeated) {
            self.note_declaration((&put.job, &line.name), edit.is_some(), edit.flatten());
        }
        Ok(reply)
    }

    pub(crate) fn put_requirements(&mut self, put: &PutRequirements) -> Result<Reply, Rejection> {
        let released = &put.release;
        check_lines(&put.requirements)?;
        let job = self.job_of(&put.job, put.job_master_id.as_ref())?;
        if job.batch.is_some() {
            return Err(Rejection::BatchConflict(put.job.clone()));
        }
        let current = job.requirements_version;
        if put.version < current {
            return Err(Rejection::StaleVersion { given: put.version, current });
        }
        let is_repeated = put.version == current;
        if is_repeated && !declares(job, &put.requirements) {
            return Err(Rejection::VersionReused(current));
        }
        let is_foreign =
            |id: &&AllocationId| !job.allocations.contains(*id) && !self.was_held_by(&put.job, **id);
        if let Some(id) = released.iter().find(is_foreign) {
            return Err(invalid("release", &format!("job `{}` never held allocation {id}", put.job)));
        }

        if !is_repeated {
            self.check_backlog(job, &put.requirements, || self.state.ended_by(job, &put.requirements).len())?;
        }
        if !released.is_empty() {
            self.release(&put.job, released)?;
        }
        if !is_repeated {
            self.replace_requirements(put);
        }
        Ok(status(self.job_of(&put.job, None)?))
    }

    /// The job must be running.
    pub(crate) fn replace_requirements(&mut self, put: &PutRequirements) {
        let job = self.state.jobs.get(&put.job).expect("the job is running");
        let (unwanted, mut moves) = self.state.unwanted(job, &put.requirements);
        self.end_allocations(unwanted.into_iter().rev(), &EndReason::RequirementLowered);
        let keeps_edited = self.state.feature_level() >= FeatureLevel::TWO;
        let (now, revision) = (self.state.now, self.revision);
        let record = self.state.jobs.get_mut(&put.job).expect("the job is running");
        self.state.indexes.remove_job(&put.job, record);
        let job = Arc::make_mut(record);
        let mut before = std::mem::take(&mut job.requirements);
        job.requirements = put
            .requirements
            .iter()
            .map(|line| {
                let present = before
                    .remove(&line.name)
                    .filter(|present| keeps_edited || is_same_slot(&present.requirement, line));
                declared(line, present, moves.remove(&line.name).unwrap_or_default(), now, revision)
            })
            .collect();
        job.requirements_version = put.version;
        self.state.indexes.add_job(&put.job, job);
        self.events.push(Event::RequirementsPut { job: put.job.clone(), version: put.version });
    }
}

impl State {
    /// The slots of `job` that a declaration of `lines` would end at once, oldest first.
    pub fn ended_by(&self, job: &Job, lines: &[Requirement]) -> Vec<AllocationId> {
        self.unwanted(job, lines).0
    }

    /// The slots that the new requirements do not keep, oldest first, and the moves that each goes on with.
    fn unwanted(
        &self,
        job: &Job,
        lines: &[Requirement],
    ) -> (Vec<AllocationId>, BTreeMap<RequirementName, Moves>) {
        let wanted: BTreeMap<_, _> = lines.iter().map(|line| (&line.name, line)).collect();
        let (mut unwanted, mut moves) = (Vec::new(), BTreeMap::new());
        let keeps_edited = self.feature_level() >= FeatureLevel::TWO;
        for (name, present) in &job.requirements {
            match wanted.get(name).filter(|line| keeps_edited || is_same_slot(&present.requirement, line)) {
                Some(line) => {
                    moves.insert(name.clone(), self.edit(present, line, &mut unwanted));
                }
                None => unwanted.extend(present.granted.iter()),
            }
        }
        unwanted.sort_unstable();
        (unwanted, moves)
    }

    /// Adds the slots of `present` that `line` does not keep to `unwanted`, and returns its moves.
    fn edit(
        &self,
        present: &RequirementState,
        line: &Requirement,
        unwanted: &mut Vec<AllocationId>,
    ) -> Moves {
        let (is_same, mut moves) = (is_same_slot(&present.requirement, line), present.moves.clone());
        if is_same && line.desired >= present.requirement.desired {
            return moves;
        }
        let mut kept: Vec<_> = present.granted.iter().copied().collect();
        let migrates = line.work.as_ref().is_some_and(|work| work.migrate.is_some());
        let slot_of =
            |id: &AllocationId| self.allocations.get(id).expect("a requirement lists living allocations");
        let standing = |id: &AllocationId| present.standing(*id, slot_of(id));
        let ended_before = unwanted.len();
        if !is_same {
            let mut spread = BTreeMap::new();
            moves.under_way.iter_mut().for_each(|moving| moving.has_failed = false);
            moves.planned = Default::default();

            // A replica of a service must have its new size, also a smaller one.
            let resized = present
                .rollout
                .as_ref()
                .filter(|rollout| rollout.service.is_some() && present.requirement.profile != line.profile);
            let has_old_size = |id: &AllocationId| {
                resized
                    .zip(slot_of(id).replica.as_ref())
                    .is_some_and(|(rollout, own)| own.version == rollout.version)
            };
            kept.retain(|id| {
                if !has_old_size(id) && satisfies(self, *id, line, &mut spread) {
                    return true;
                }
                // Work of which only one copy may run must stop before its replacement starts.
                let is_of_no_use = present.service().is_some() && standing(id) == Standing::Starting;
                let stays = (migrates && !is_of_no_use) || slot_of(id).sole_copy_kept_for_ms().is_some();
                if stays {
                    moves.planned.insert(*id, None);
                } else {
                    unwanted.push(*id);
                }
                stays
            });
        }
        if migrates {
            if line.desired >= present.requirement.desired
                && unwanted.len() == ended_before
                && moves.planned.keys().eq(present.moves.planned.keys())
            {
                return moves;
            }
            // Replacements that are not ready go first, and then the slots that would have to move.
            kept.sort_by_cached_key(|id| {
                let slot = slot_of(id);
                let is_drained = self
                    .task_managers
                    .get(&slot.task_manager)
                    .is_some_and(|host| matches!(host.condition, Condition::Draining { .. }));
                (
                    moves.under_way.iter().any(|moving| moving.replacement == Some(*id)),
                    is_drained
                        || slot.revocation.is_some()
                        || slot.lingering.is_some()
                        || moves.planned.contains_key(id),
                )
            });
        }
        if self.feature_level() >= FeatureLevel::EIGHT && replica_launch(line.work.as_deref()).is_some() {
            // Replicas that take no requests go before all others.
            kept.sort_by_cached_key(|id| standing(id).max(Standing::Outdated));
        }
        // A move whose old slot still serves starts again.
        moves.under_way.retain(|moving| moving.is_stopping);
        kept.retain(|id| moves.under_way.iter().all(|moving| moving.old != *id));
        for id in kept.into_iter().skip(usize::try_from(line.desired).expect("32 bits fit")) {
            moves.planned.remove(&id);
            unwanted.push(id);
        }
        moves
    }
}

impl Transaction<'_> {
    /// Checks the `pending_max` of the job's queues. If nothing waits in its leaf, what is free now does not
    /// count.
    pub(crate) fn check_backlog(
        &self,
        job: &Job,
        lines: &[Requirement],
        ending: impl FnOnce() -> usize,
    ) -> Result<(), Rejection> {
        if self.state.queue_path(&job.queue).all(|(_, queue)| queue.policy.pending_max.is_none()) {
            return Ok(());
        }
        let held: usize = job.requirements.values().map(|line| line.granted.len()).sum();
        let kept = u64::try_from(held - ending()).unwrap_or(u64::MAX);
        let desired: u64 = lines.iter().map(|line| u64::from(line.desired)).sum();
        let mut more = desired.saturating_sub(kept).saturating_sub(job.pending());
        if self.state.queue_load(&job.queue).pending_slots == 0 {
            let headrooms = self.state.headrooms(job);
            let free = |line: &Requirement| {
                let devices = WorkSpec::devices_of(line.work.as_deref());
                let charge = devices.map(|devices| devices.charge()).unwrap_or_default();
                let profile =
                    line.profile.as_ref().and_then(|profile| profile.checked_add(&charge)).unwrap_or(charge);
                let quota =
                    headrooms.iter().filter_map(|room| room.left.checked_div(profile.amount(&room.resource)));
                let (capacity, wanted) = (self.state.indexes.capacity(), line.profile.as_ref());
                let fleet = match devices {
                    None => capacity.slots_possible(wanted, line.desired),
                    Some(devices) => capacity.open().iter().fold(0_u32, |sum, (shape, group)| {
                        let each = shape.slots_possible(wanted).min(shape.devices().slots_possible(devices));
                        sum.saturating_add(each.saturating_mul(group.len()))
                    }),
                };
                quota.fold(fleet.into(), u64::min)
            };
            more = more.saturating_sub(lines.iter().map(free).min().unwrap_or(0));
        }
        self.state.check_pending(&job.queue, more, |_| 0)
    }

    pub(crate) fn fulfil(&mut self, fulfil: &Fulfil) -> Result<Reply, Rejection> {
        let job = self.job_of(&fulfil.job, None)?;
        if fulfil.version != job.requirements_version {
            return Err(Rejection::StaleVersion { given: fulfil.version, current: job.requirements_version });
        }
        let stale = Rejection::StaleDecision;
        let line = job.requirements.get(&fulfil.requirement).ok_or(stale(StaleDecision::TooMany))?;
        let placed = u32::try_from(fulfil.placements.len()).unwrap_or(u32::MAX);
        let most = line.restored().map_or(line.pending(), |(_, slots)| slots);
        if placed > most || job.batch.as_ref().is_some_and(|batch| batch.is_restarting()) {
            return Err(stale(StaleDecision::TooMany));
        }
        let granted = line.held() + placed;
        if granted < line.requirement.min {
            return Err(stale(StaleDecision::TooFew));
        }
        let terms = line.next_terms();
        let planned = self
            .plan_slots((&fulfil.job, job), terms.profile.as_ref(), terms.work.as_ref(), &fulfil.placements)
            .map_err(stale)?;
        let allocations = self.take_slots(&fulfil.job, Some(&fulfil.requirement), planned, |id, _, _| id);
        Ok(Reply::Fulfilled { allocations })
    }
}

fn check_lines(lines: &[Requirement]) -> Result<(), Rejection> {
    check_length("requirements", lines.len(), limits::REQUIREMENTS_PER_JOB_MAX)?;
    let mut names = BTreeSet::new();
    for line in lines {
        if !names.insert(&line.name) {
            return Err(invalid("requirements.name", &format!("`{}` is there twice", line.name)));
        }
        check_requirement(line)?;
    }
    Ok(())
}

/// Whether the job's declaration is exactly `lines`, in any order.
fn declares(job: &Job, lines: &[Requirement]) -> bool {
    let is_present =
        |line: &Requirement| job.requirements.get(&line.name).is_some_and(|own| own.requirement == *line);
    job.requirements.len() == lines.len() && lines.iter().all(is_present)
}

/// Whether slots of one requirement also serve the other. Preferences and strategy only rank, so they may
/// differ.
fn is_same_slot(left: &Requirement, right: &Requirement) -> bool {
    left.profile == right.profile
        && left.rules.constraints == right.rules.constraints
        && left.work == right.work
}

/// Whether an allocation satisfies `line`. `spread` counts the accepted allocations by constraint and label
/// value.
fn satisfies<'a>(
    state: &'a State,
    id: AllocationId,
    line: &Requirement,
    spread: &mut BTreeMap<(usize, &'a str), u32>,
) -> bool {
    let allocation = state.allocations.get(&id).expect("a requirement lists living allocations");
    let task_manager =
        state.task_managers.get(&allocation.task_manager).expect("an allocation's TaskManager is known");
    let (had, wants) = (allocation.work.as_deref(), line.work.as_deref());
    let fits = line.profile.as_ref().is_none_or(|profile| profile.fits_within(&allocation.profile))
        && WorkSpec::devices_of(had) == WorkSpec::devices_of(wants)
        && had.and_then(|work| work.launch.as_ref()) == wants.and_then(|work| work.launch.as_ref())
        && (allocation.replica.is_none() || had.map(|work| work.files) == wants.map(|work| work.files))
        && (!wants.is_some_and(|work| work.exclusive) || task_manager.status.owner.is_some())
        && line
            .rules
            .constraints
            .iter()
            .all(|rule| rule.admits(&allocation.task_manager, &task_manager.labels));
    let spreads = || {
        line.rules.constraints.iter().enumerate().filter_map(|(index, rule)| match rule {
            Constraint::SpreadBy { label, per_value_max } => {
                Some(((index, task_manager.labels.get(label)?.as_str()), *per_value_max))
            }
            _ => None,
        })
    };
    let is_kept = fits && spreads().all(|(key, max)| spread.get(&key).copied().unwrap_or(0) < max);
    if is_kept {
        spreads().for_each(|(key, _)| *spread.entry(key).or_default() += 1);
    }
    is_kept
}

/// A declared requirement with the slots and the age that it keeps.
fn declared(
    line: &Requirement,
    present: Option<RequirementState>,
    moves: Moves,
    now: LogicalTime,
    revision: Revision,
) -> (RequirementName, RequirementState) {
    let waited = present.as_ref().is_some_and(|present| present.pending() > 0);
    let mut state = RequirementState {
        requirement: line.clone(),
        granted: CowSet::default(),
        pending_since: now,
        pending_in: revision,
        moves,
        rollout: None,
    };
    if let Some(present) = present {
        state.rollout = present.rollout;
        state.granted = present.granted;
        state.pending_since = present.pending_since;
        state.pending_in = present.pending_in;
    }
    state.update_moves();
    if !waited {
        wait_from(&mut state, now, revision);
    }
    (line.name.clone(), state)
}

fn status(job: &Job) -> Reply {
    let requirements = job.requirements.iter().map(|(name, line)| RequirementStatus {
        name: name.clone(),
        granted: u32::try_from(line.granted.len()).unwrap_or(u32::MAX),
        pending: line.pending(),
    });
    Reply::RequirementsPut { version: job.requirements_version, requirements: requirements.collect() }
}

//! Applies the commands for services. A service owns the one requirement of its job.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::jobs::JobPut;
use crate::apply::Transaction;
use crate::apply::shape::{check_length, invalid};
use crate::{
    JobId, JobSubmission, PutRequirements, QueueName, Rejection, Reply, Requirement, RequirementState,
    RequirementVersion, Service, ServiceCommand, Version, WorkSpec, limits,
};

impl Transaction<'_> {
    pub(crate) fn service_command(&mut self, command: &ServiceCommand) -> Result<Reply, Rejection> {
        match command {
            ServiceCommand::Submit(submitted) => {
                let (job, requirement, visible_to) = &**submitted;
                self.submit_service(job, requirement, visible_to)?;
            }
            ServiceCommand::Scale(id, replicas) => {
                let line = self.service_of(id)?;
                self.declare_replicas(id, Requirement { desired: *replicas, ..line.requirement.clone() })?;
            }
            ServiceCommand::Restart(id) => self.restart_service(id)?,
            ServiceCommand::RollBack(id) => self.roll_service_back(id)?,
            ServiceCommand::Report(id, epoch, results) => return self.report_checks((id, *epoch), results),
        }
        Ok(Reply::Done)
    }

    fn service_of(&self, id: &JobId) -> Result<&RequirementState, Rejection> {
        let line = self.job_of(id, None)?.service_line();
        line.ok_or_else(|| invalid("job_id", &format!("job `{id}` is no service")))
    }

    fn next_declaration(&self, id: &JobId, requirement: Requirement) -> PutRequirements {
        let current = self.state.jobs.get(id).map_or(0, |job| job.requirements_version.0);
        PutRequirements {
            job: id.clone(),
            job_master_id: None,
            version: RequirementVersion(current.saturating_add(1)),
            requirements: vec![requirement],
            release: Vec::new(),
        }
    }

    fn declare_replicas(&mut self, id: &JobId, requirement: Requirement) -> Result<(), Rejection> {
        if requirement.desired > limits::REPLICAS_MAX {
            return Err(invalid("replicas", &format!("at most {}", limits::REPLICAS_MAX)));
        }
        self.declare_requirements(&self.next_declaration(id, requirement)).map(drop)
    }

    fn submit_service(
        &mut self,
        job: &JobSubmission,
        requirement: &Requirement,
        visible_to: &[QueueName],
    ) -> Result<(), Rejection> {
        let id = job.id.as_ref().ok_or_else(|| invalid("job_id", "a service needs a name"))?;
        check_length("visible_to", visible_to.len(), limits::VISIBLE_TO_MAX)?;
        if job.batch.is_some()
            || requirement.min > 0
            || requirement.work.as_ref().is_none_or(|work| work.migrate.is_none())
        {
            return Err(invalid("replicas", "a service is no batch and no gang, and its replicas move"));
        }

        let mut requirement = requirement.clone();
        if let Some(profile) = &mut requirement.profile
            && let Some(bytes) = self.state.effective_queue_limits(&job.queue).default_memory_bytes(profile)
        {
            profile.task_heap_bytes = bytes;
        }
        let service = Service {
            replicas: requirement.desired,
            priority: job.priority,
            visible_to: visible_to.to_vec(),
        };

        if self.service_of(id).is_ok() && !job.details.must_be_new {
            self.update_service(id, job, &requirement, &service)?;
        } else {
            let before = self.submit_job_as(id, job)?;
            if let Err(rejection) = self.declare_replicas(id, requirement.clone()) {
                self.roll_back(before);
                return Err(rejection);
            }
        }

        // The owner has seen the failure of the last update.
        self.change_rollout(id, &requirement.name, |rollout| {
            rollout.service = Some(service);
            rollout.rolled_back = None;
        });
        Ok(())
    }

    /// Changes only what differs from the last file, so that it does not undo `jobs set`.
    fn update_service(
        &mut self,
        id: &JobId,
        submission: &JobSubmission,
        requirement: &Requirement,
        service: &Service,
    ) -> Result<(), Rejection> {
        let (job, line) = (self.job_of(id, None)?.clone(), self.service_of(id)?);
        let earlier = line.service().unwrap_or(service);
        if submission.queue != job.queue || requirement.name != line.requirement.name {
            let problem = format!("service `{id}` is in queue `{}`; delete it to move it", job.queue);
            return Err(invalid("queue", &problem));
        }

        let desired =
            if service.replicas == earlier.replicas { line.requirement.desired } else { service.replicas };
        let priority = if service.priority == earlier.priority { job.priority } else { service.priority };
        let requirement = Requirement { desired, ..requirement.clone() };
        let is_edited = requirement != line.requirement;
        let details = &submission.details;
        let renames = details.name.as_ref().is_some_and(|name| *name != job.name);
        let changes_job = priority != job.priority || renames || (details.hides_env && !job.has_private_env);

        // A rejected command must have no effect, so all checks come first.
        if changes_job {
            self.check_priority(&job.queue, priority)?;
            self.check_details(id, details)?;
        }
        if is_edited && !submission.files.is_empty() {
            self.check_upload(id, &submission.files)?;
        }

        if is_edited {
            self.declare_replicas(id, requirement)?;
            if !submission.files.is_empty() {
                self.upload(id, &submission.files)?;
            }
            self.unpin_unused_images(id);
        }
        if changes_job {
            let (job_master_id, lease_ms) = (job.job_master_id.clone(), job.lease_ms);
            self.put_job(id, JobPut { queue: &job.queue, priority, job_master_id, lease_ms, details })?;
        }
        Ok(())
    }

    /// A service may name a new image in each update.
    fn unpin_unused_images(&mut self, id: &JobId) {
        let Some(job) = self.state.jobs.get(id) else { return };
        let declared =
            job.requirements.values().flat_map(RequirementState::kept_terms).map(|terms| &terms.work);
        let held = job.allocations.iter().map(|slot| &self.allocation(*slot).work);
        let used: BTreeSet<Arc<str>> =
            declared.chain(held).filter_map(|work| WorkSpec::image(work.as_ref()?)).map(Arc::from).collect();
        self.change_work_of(id, |job| job.images.retain(|image, _| used.contains(image)));
    }

    fn restart_service(&mut self, id: &JobId) -> Result<(), Rejection> {
        let requirement = self.service_of(id)?.requirement.clone();
        let name = requirement.name.clone();
        self.declare_replicas(id, requirement)?;

        self.change_requirement(id, &name, |line| {
            for slot in line.granted.iter() {
                line.moves.planned.insert(*slot, None);
            }
        });
        self.change_rollout(id, &name, |rollout| rollout.rolled_back = None);
        Ok(())
    }

    fn roll_service_back(&mut self, id: &JobId) -> Result<(), Rejection> {
        let line = self.service_of(id)?;
        let name = line.requirement.name.clone();
        let rollout = line.rollout.as_deref().cloned().unwrap_or_default();

        if let Some(good) = rollout.good {
            self.return_to(id, good);
        } else if rollout.rolled_back.is_none() {
            let problem = format!("service `{id}` has no earlier version that has served");
            let previous = rollout.previous.ok_or_else(|| invalid("job_id", &problem))?;
            self.declare_replicas(
                id,
                Requirement { desired: line.requirement.desired, ..previous.requirement },
            )?;
            self.change_rollout(id, &name, |declared| {
                (declared.version, declared.highest_version) = (previous.number, rollout.highest_version);
            });
        }

        // After an automatic rollback, the owner means the version that has failed, and not an earlier one.
        self.change_rollout(id, &name, |rollout| rollout.rolled_back = None);
        Ok(())
    }

    /// Abandons the update under way. No limit can refuse that.
    pub(crate) fn return_to(&mut self, id: &JobId, Version { number, requirement }: Version) {
        let name = requirement.name.clone();
        let Some(desired) = self.line(id, &name).map(|line| line.requirement.desired) else { return };
        self.replace_requirements(&self.next_declaration(id, Requirement { desired, ..requirement }));

        let now = self.state.now;
        self.change_rollout(id, &name, |rollout| {
            (rollout.version, rollout.good, rollout.has_passed) = (number, None, true);
            rollout.forget_crashes();
            rollout.vacancies.iter_mut().for_each(|vacancy| vacancy.due_at = now);
        });
        self.resume_moves(id, &name);
    }
}

//! Dispatches each command to the file of its subject.

use std::sync::Arc;

use super::Transaction;
use super::capacity::registration::Registration;
use super::shape::invalid;
use super::workload::jobs::JobPut;
use crate::{ClusterStore, Command, FailureCause, LogicalTime, QueueConfig, Rejection, Reply, StoreRecord};

impl Transaction<'_> {
    #[expect(clippy::too_many_lines, reason = "it lists the commands")]
    pub(super) fn execute(&mut self, command: &Command) -> Result<Reply, Rejection> {
        match command {
            // TaskManagers
            Command::RegisterTaskManager {
                id,
                session,
                address,
                offer,
                labels,
                capabilities,
                resumes,
                problem,
                launchers,
            } => {
                let resumes = resumes.as_deref();
                let problem = problem.as_ref();
                let launchers = if launchers.is_empty() { None } else { Some(launchers) };
                self.register(
                    id,
                    Registration {
                        session,
                        address,
                        offer,
                        labels,
                        capabilities,
                        resumes,
                        problem,
                        launchers,
                    },
                )
            }
            Command::DeregisterTaskManager { id } => self.remove_task_manager(id),
            Command::LeaveTaskManager { id, epoch } => self.leave_task_manager(id, *epoch),
            Command::ExpireTaskManager { id, epoch } => self.expire_task_manager(id, *epoch),
            Command::Cordon { id } => self.cordon(id),
            Command::Uncordon { id } => self.uncordon(id),
            Command::Drain { id, deadline_ms } => self.drain(id, *deadline_ms),
            Command::SetSuspect { id, epoch, is_suspect } => self.set_suspect(id, *epoch, *is_suspect),
            Command::NoteHeld { id, epoch, idle_at } => self.note_held(id, *epoch, *idle_at),
            Command::ReportStuck { id, epoch, slots } => self.report_stuck(id, *epoch, slots),
            Command::Report { id, epoch, started, failed, exited, ends } => {
                self.report_with_ends((id, *epoch), started, failed, exited, ends)
            }
            Command::Confirm { id, epoch, started, failed } => {
                let ended = |(id, reason): &(_, Arc<str>)| (*id, FailureCause::StartFailed, reason.clone());
                self.report((id, *epoch), started, failed.iter().map(ended).collect(), &[])
            }
            Command::EndNotHeld { id, epoch, allocations } => self.end_not_held(id, *epoch, allocations),
            Command::Pool(command) => self.pool_command(command),

            // Jobs
            Command::PutJob { id, queue, priority, job_master_id, lease_ms, details, takeover } => {
                let job_master_id = job_master_id.clone();
                let put = JobPut { queue, priority: *priority, job_master_id, lease_ms: *lease_ms, details };
                match takeover {
                    Some((election, term)) => self.take_over_job(id, put, election, *term),
                    None => self.put_job(id, put),
                }
            }
            Command::WriteJob { id, job_master_id, write } => {
                self.write_job(id, job_master_id.as_ref(), write)
            }
            Command::DeleteJob { id } => self.delete_job(id),
            Command::ExpireJob { id, epoch } => self.expire_job(id, *epoch),
            Command::NextJobNumber => Ok(Reply::job_number(self.next_job_number())),
            Command::PinImage { allocation, digest } => self.pin_image(*allocation, digest),

            // Slots
            Command::Allocate(allocate) => self.allocate(allocate),
            Command::Release { job, allocations } => self.release(job, allocations),
            Command::PutRequirements(put) => self.declare_for_client(put),
            Command::Service(command) => self.service_command(command),
            Command::Fulfil(fulfil) => self.fulfil(fulfil),
            Command::Move(command) => self.move_slot(command),
            Command::Revoke { allocations, for_job, cause, grace_ms } => {
                self.revoke(allocations, for_job, *cause, *grace_ms)
            }
            Command::CancelRevocations { for_job } => Ok(self.cancel_revocations(for_job)),
            Command::WithdrawNotices(allocations) => self.withdraw_notices(allocations),

            // Batches
            Command::SubmitJob(submission) => self.submit_job(submission),
            Command::SubmitPipeline(id, stages) => self.submit_pipeline(id.as_ref(), stages),
            Command::Batch(command) => self.batch_command(command),
            Command::ControlBatch { job, control } => self.control_batch(job, *control),
            Command::RetryTasks(retry) => self.retry_tasks(retry),
            Command::RetryLost { job, task, lost } => self.retry_lost(job, *task, lost),
            Command::SetTimeLimit(job, limit_ms) => self.set_time_limit(job, *limit_ms),
            Command::History(command) => self.history_command(command),
            Command::Schedule(name, action) => self.schedule_command(name, action),
            Command::Notification(command) => Ok(self.notification_command(command)),

            // Queues and access
            Command::ChangeQueues(change) => self.change_queues(change),
            Command::PatchQueue { name, patch, force } => self.patch_queue(name, patch, *force),
            Command::PutQueue { name, maximum, phase } => {
                let config =
                    QueueConfig { maximum: maximum.clone(), phase: *phase, ..QueueConfig::default() };
                let force = false;
                self.put_queue(name, config, force)
            }
            Command::DeleteQueue { name } => self.delete_queue(name),
            Command::Token(command) => self.token_command(command),
            Command::Credential(command) => self.credential_command(command),
            Command::Sso(command) => self.sso_command(command),

            // The cluster
            Command::ChangeSettings(patch) => self.change_settings(patch),
            Command::PatchSettings(patch) => self.patch_settings(patch),
            Command::Election(command) => self.election(command),
            Command::ExpireDue => self.expire_due(),
            Command::MintNodeId { peer_addr, incarnation } => self.mint_node_id(peer_addr, *incarnation),
            Command::RaiseFeatureLevel { level, .. } => self.raise_feature_level(*level),
            Command::SetStore(record) => self.set_store(record.as_ref()),
            Command::CorrectDate { from, offset_ms } => {
                self.state.usage.correct_date(self.state.now, *offset_ms);
                self.state.dates.correct(*from, *offset_ms);
                Ok(Reply::Done)
            }
            Command::ConfirmBackup => {
                self.state.last_backup_at = Some(self.state.now);
                Ok(Reply::Done)
            }
        }
    }

    fn set_store(&mut self, record: Option<&Arc<StoreRecord>>) -> Result<Reply, Rejection> {
        // Only a restore can leave jobs in the store that the state has never seen.
        let knows_jobs_since = if self.state.restore_epoch() == 0 { LogicalTime(0) } else { self.state.now };
        self.state.store = match record {
            Some(record) if !record.is_valid() => return Err(invalid("store", "it has 1 to 4,096 bytes")),
            Some(record) => ClusterStore::Recorded { record: Arc::clone(record), knows_jobs_since },
            None => ClusterStore::Unrecorded,
        };
        Ok(Reply::Done)
    }
}

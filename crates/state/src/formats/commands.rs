//! Commands as the levels 4 to 7 store them.
//!
//! Those levels wrap a command of level 3 to give it more fields, and keep their own commands in the same
//! enum. The chain hash covers a step as it is stored, so a step that was read keeps its wrapper.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::de::value::{EnumAccessDeserializer, U32Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, Error as _, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{level_4, level_5, level_6, level_7, level_8};
use crate::election::{ElectionName, Term};
use crate::notifications::NotificationCommand;
use crate::schedules::{ScheduleAction, ScheduleName};
use crate::sso::SsoCommand;
use crate::{
    AllocationId, BatchAction, BatchCommand, BatchControl, BatchOptions, Command, CredentialCommand,
    HistoryCommand, JobDetailsPatch, JobId, JobPatch, JobSubmission, JobWrite, LauncherRules, LogicalTime,
    ProcessEnd, PutRequirements, QueueChange, QueueLimits, QueueLimitsPatch, QueueName, RequestKey,
    SettingsPatch, Step, StoreRecord, TaskRetry,
};

/// A wrapper is stored as this variant of `Command`, which had fewer.
const WRAPPER_INDEX: u32 = 64;

/// Below level 8, the fields with the mark `moved_in_8` take no bytes in the wrapped `Command`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Wrapper {
    WriteJob(Command, JobDetailsPatch),
    Register(Command, Option<Arc<str>>, Arc<LauncherRules>),
    Report(Command, Vec<ProcessEnd>),
    SubmitBatch(Command, Arc<BatchOptions>),
    ControlBatch(JobId, BatchControl),
    NextJobNumber,
    PinImage(AllocationId, Arc<str>),
    Credential(CredentialCommand),
    ChangeSettings(Command, u64),
    RetryLost(#[serde(with = "level_5::variant")] JobId, Option<u32>, BTreeSet<AllocationId>),
    SubmitJob(#[serde(with = "level_5::variant")] JobSubmission),
    History(#[serde(with = "level_5::variant")] HistoryCommand),
    ChangeAllSettings(#[serde(with = "level_5::variant")] Command, [Option<u64>; 3]),
    CorrectDate(#[serde(with = "level_5::variant")] LogicalTime, i64),
    ConfirmBackup(#[serde(with = "level_6::variant")] ()),
    SetStore(#[serde(with = "level_6::variant")] Option<Arc<StoreRecord>>),
    RetryTasks(#[serde(with = "level_6::variant")] TaskRetry),
    ChangeQueues(#[serde(with = "level_6::variant")] QueueChange, Vec<(QueueName, QueueLimits)>),
    PatchQueue(#[serde(with = "level_6::variant")] Command, QueueLimitsPatch),
    Schedule(#[serde(with = "level_6::variant")] ScheduleName, ScheduleAction),
    Notification(#[serde(with = "level_6::variant")] NotificationCommand),
    Sso(#[serde(with = "level_6::variant")] SsoCommand),
    SetTimeLimit(#[serde(with = "level_7::variant")] JobId, Option<u64>),
    TakeOverJob(#[serde(with = "level_7::variant")] Command, JobDetailsPatch, ElectionName, Term),
    ReleaseAndDeclare(#[serde(with = "level_7::variant")] Command, Vec<AllocationId>),
    SubmitPipeline(#[serde(with = "level_7::variant")] Option<JobId>, Vec<JobSubmission>),
}

/// The command that a wrapper means. `None` if it wraps a command that no release has put there.
fn lift(wrapper: Wrapper) -> Option<Command> {
    Some(match wrapper {
        Wrapper::ControlBatch(job, control) => Command::ControlBatch { job, control },
        Wrapper::NextJobNumber => Command::NextJobNumber,
        Wrapper::PinImage(allocation, digest) => Command::PinImage { allocation, digest },
        Wrapper::Credential(command) => Command::Credential(command),
        Wrapper::RetryLost(job, task, lost) => Command::RetryLost { job, task, lost },
        Wrapper::SubmitJob(submission) => Command::SubmitJob(submission),
        Wrapper::History(command) => Command::History(command),
        Wrapper::CorrectDate(from, offset_ms) => Command::CorrectDate { from, offset_ms },
        Wrapper::ConfirmBackup(()) => Command::ConfirmBackup,
        Wrapper::SetStore(record) => Command::SetStore(record),
        Wrapper::RetryTasks(retry) => Command::RetryTasks(retry),
        Wrapper::Schedule(name, action) => Command::Schedule(name, action),
        Wrapper::Notification(command) => Command::Notification(command),
        Wrapper::Sso(command) => Command::Sso(command),
        Wrapper::SetTimeLimit(job, limit_ms) => Command::SetTimeLimit(job, limit_ms),
        Wrapper::SubmitPipeline(id, stages) => Command::SubmitPipeline(id, stages),
        wrapper => return lift_fields(wrapper),
    })
}

/// Moves the fields of a wrapper into the command that it wraps.
fn lift_fields(wrapper: Wrapper) -> Option<Command> {
    use Command::{Batch, ChangeSettings, PatchQueue, PutJob, RegisterTaskManager, Report, WriteJob};

    Some(match wrapper {
        Wrapper::WriteJob(PutJob { id, queue, priority, job_master_id, lease_ms, .. }, details) => {
            PutJob { id, queue, priority, job_master_id, lease_ms, details, takeover: None }
        }
        Wrapper::TakeOverJob(
            PutJob { id, queue, priority, job_master_id, lease_ms, .. },
            details,
            name,
            term,
        ) => PutJob { id, queue, priority, job_master_id, lease_ms, details, takeover: Some((name, term)) },
        Wrapper::WriteJob(WriteJob { id, job_master_id, write: JobWrite::Patch(patch) }, details) => {
            WriteJob { id, job_master_id, write: JobWrite::Patch(JobPatch { details, ..patch }) }
        }
        Wrapper::Register(
            RegisterTaskManager { id, session, address, offer, labels, capabilities, resumes, .. },
            problem,
            launchers,
        ) => RegisterTaskManager {
            id,
            session,
            address,
            offer,
            labels,
            capabilities,
            resumes,
            problem,
            launchers,
        },
        Wrapper::Report(Report { id, epoch, started, failed, exited, .. }, ends) => {
            Report { id, epoch, started, failed, exited, ends }
        }
        Wrapper::SubmitBatch(Batch(BatchCommand { job, action: BatchAction::Submit(spec, _) }), options) => {
            Batch(BatchCommand { job, action: BatchAction::Submit(spec, options) })
        }
        Wrapper::ChangeSettings(ChangeSettings(patch), half_life_ms) => {
            ChangeSettings(SettingsPatch { usage_half_life_ms: Some(half_life_ms), ..patch })
        }
        Wrapper::ChangeAllSettings(
            ChangeSettings(patch),
            [usage_half_life_ms, job_retention_ms, history_memory_bytes],
        ) => ChangeSettings(SettingsPatch {
            usage_half_life_ms,
            job_retention_ms,
            history_memory_bytes,
            ..patch
        }),
        Wrapper::ChangeQueues(mut change, all_limits) => {
            for (name, limits) in all_limits {
                let mut configs =
                    change.put.iter_mut().filter(|(put, _)| *put == name).map(|(_, config)| config);
                configs.find(|config| config.limits == QueueLimits::default())?.limits = limits;
            }
            Command::ChangeQueues(change)
        }
        Wrapper::PatchQueue(PatchQueue { name, mut patch, force }, limits) => {
            patch.limits = limits;
            PatchQueue { name, patch, force }
        }
        Wrapper::ReleaseAndDeclare(Command::PutRequirements(put), release) => {
            Command::PutRequirements(PutRequirements { release, ..put })
        }
        _ => return None,
    })
}

/// The wrapper in which release 0.7 reads a command. `None` if the command needs none.
fn lower(command: &Command) -> Option<Wrapper> {
    Some(match command {
        Command::ControlBatch { job, control } => Wrapper::ControlBatch(job.clone(), *control),
        Command::NextJobNumber => Wrapper::NextJobNumber,
        Command::PinImage { allocation, digest } => Wrapper::PinImage(*allocation, digest.clone()),
        Command::Credential(command) => Wrapper::Credential(command.clone()),
        Command::RetryLost { job, task, lost } => Wrapper::RetryLost(job.clone(), *task, lost.clone()),
        Command::SubmitJob(submission) => Wrapper::SubmitJob(submission.clone()),
        Command::History(command) => Wrapper::History(command.clone()),
        Command::CorrectDate { from, offset_ms } => Wrapper::CorrectDate(*from, *offset_ms),
        Command::ConfirmBackup => Wrapper::ConfirmBackup(()),
        Command::SetStore(record) => Wrapper::SetStore(record.clone()),
        Command::RetryTasks(retry) => Wrapper::RetryTasks(retry.clone()),
        Command::Schedule(name, action) => Wrapper::Schedule(name.clone(), action.clone()),
        Command::Notification(command) => Wrapper::Notification(command.clone()),
        Command::Sso(command) => Wrapper::Sso(command.clone()),
        Command::SetTimeLimit(job, limit_ms) => Wrapper::SetTimeLimit(job.clone(), *limit_ms),
        Command::SubmitPipeline(id, stages) => Wrapper::SubmitPipeline(id.clone(), stages.clone()),
        command => return lower_fields(command),
    })
}

/// Wraps a command if one of its fields with the mark `moved_in_8` is set.
fn lower_fields(command: &Command) -> Option<Wrapper> {
    Some(match command {
        Command::PutJob { details, takeover: Some((election, term)), .. } => {
            Wrapper::TakeOverJob(command.clone(), details.clone(), election.clone(), *term)
        }
        Command::PutJob { details, .. }
        | Command::WriteJob { write: JobWrite::Patch(JobPatch { details, .. }), .. }
            if *details != JobDetailsPatch::default() =>
        {
            Wrapper::WriteJob(command.clone(), details.clone())
        }
        Command::RegisterTaskManager { problem, launchers, .. }
            if problem.is_some() || !launchers.is_empty() =>
        {
            Wrapper::Register(command.clone(), problem.clone(), launchers.clone())
        }
        Command::Report { ends, .. } if !ends.is_empty() => Wrapper::Report(command.clone(), ends.clone()),
        Command::Batch(BatchCommand { action: BatchAction::Submit(_, options), .. })
            if **options != BatchOptions::default() =>
        {
            Wrapper::SubmitBatch(command.clone(), options.clone())
        }
        Command::ChangeSettings(patch) => {
            match [patch.usage_half_life_ms, patch.job_retention_ms, patch.history_memory_bytes] {
                [None, None, None] => return None,
                [Some(half_life_ms), None, None] => Wrapper::ChangeSettings(command.clone(), half_life_ms),
                settings => Wrapper::ChangeAllSettings(command.clone(), settings),
            }
        }
        Command::ChangeQueues(change) => {
            let limited = change.put.iter().filter(|(_, config)| config.limits != QueueLimits::default());
            let limits: Vec<_> =
                limited.map(|(name, config)| (name.clone(), config.limits.clone())).collect();
            if limits.is_empty() {
                return None;
            }
            Wrapper::ChangeQueues(change.clone(), limits)
        }
        Command::PatchQueue { patch, .. } if patch.limits != QueueLimitsPatch::default() => {
            Wrapper::PatchQueue(command.clone(), patch.limits.clone())
        }
        Command::PutRequirements(put) if !put.release.is_empty() => {
            Wrapper::ReleaseAndDeclare(command.clone(), put.release.clone())
        }
        _ => return None,
    })
}

impl Serialize for Step {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !level_8::is_in_use() {
            if let Some(wrapper) = &self.stored_as {
                return (&self.key, Wrapped(wrapper)).serialize(serializer);
            }
            if let Some(wrapper) = lower(&self.command) {
                return (&self.key, Wrapped(&wrapper)).serialize(serializer);
            }
        }
        (&self.key, &self.command).serialize(serializer)
    }
}

struct Wrapped<'a>(&'a Wrapper);

impl Serialize for Wrapped<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        level_4::note_needed();
        serializer.serialize_newtype_variant("Command", WRAPPER_INDEX, "Wrapper", self.0)
    }
}

impl<'de> Deserialize<'de> for Step {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, StoredCommand(command, stored_as)): (Option<RequestKey>, _) =
            Deserialize::deserialize(deserializer)?;
        Ok(Self { key, command, stored_as })
    }
}

/// A command, and its wrapper if it was stored with one.
struct StoredCommand(Command, Option<Box<Wrapper>>);

impl<'de> Deserialize<'de> for StoredCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Command", &[], StoredCommandVisitor)
    }
}

struct StoredCommandVisitor;

impl<'de> Visitor<'de> for StoredCommandVisitor {
    type Value = StoredCommand;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<StoredCommand, A::Error> {
        let (index, content) = access.variant()?;
        if index == WRAPPER_INDEX && level_4::is_in_use() && !level_8::is_in_use() {
            let wrapper: Wrapper = content.newtype_variant()?;
            let command =
                lift(wrapper.clone()).ok_or_else(|| A::Error::custom("a wrapper of another command"))?;
            return Ok(StoredCommand(command, Some(Box::new(wrapper))));
        }

        let command = Command::deserialize(EnumAccessDeserializer::new(ReadVariant { index, content }))?;
        if !level_8::is_in_use() && lower(&command).is_some() {
            return Err(A::Error::custom("a command without its wrapper"));
        }
        Ok(StoredCommand(command, None))
    }
}

/// A variant whose index has been read.
struct ReadVariant<V> {
    index: u32,
    content: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for ReadVariant<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.index))?, self.content))
    }
}

//! The records of the ended attempts of all batches, within one budget for the cluster.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{level_5, level_6};
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::limits::to_u64;
use crate::{
    AllocationId, AttemptCause, JobId, Launch, LogicalTime, ResourceProfile, State, TaskManagerId, WorkSpec,
};

/// The most records that the cluster keeps. Beyond it, the oldest are dropped.
pub(crate) const ATTEMPT_RECORDS_MAX: u64 = 2_000_000;
/// The most bytes of termination messages in the working state, and of one job.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 64 << 20;
const JOB_MESSAGE_BYTES_MAX: u64 = 4 << 20;

/// What an ended attempt means for its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptOutcome {
    Succeeded,
    Failed,
    /// It has used up no retry.
    Interrupted,
}

/// How the first process of an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessExit {
    Unknown,
    Code(u8),
    Signal(u8),
}

impl ProcessExit {
    pub(crate) fn new(code: Option<i32>, signal: Option<i32>) -> Self {
        let byte = |number: Option<i32>| u8::try_from(number?).ok();
        byte(signal).map(Self::Signal).or(byte(code).map(Self::Code)).unwrap_or(Self::Unknown)
    }
}

/// One ended attempt of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    pub allocation: AllocationId,
    pub started_at: LogicalTime,
    /// Shorter in storage than the time of the end.
    pub duration_ms: u64,
    pub task: u32,
    pub attempt: u32,
    /// A key of `JobAttempts::machines`.
    pub machine: u32,
    /// 0 if it is not known.
    pub memory_peak_kib: u32,
    pub exit: ProcessExit,
    pub cause: AttemptCause,
    pub outcome: AttemptOutcome,
    pub out_of_memory: bool,
    pub left_processes: bool,
    /// Whether the store had its required results at its end.
    #[serde(with = "level_5")]
    pub results_stored: bool,
    /// The processor time; 0 if it is not known.
    #[serde(with = "level_6")]
    pub cpu_ms: u64,
    /// A key of `JobAttempts::sizes`; 0 if it is not known.
    #[serde(with = "level_6")]
    pub size: u8,
}

const _: () = assert!(size_of::<(u64, AttemptRecord)>() <= 72, "a record takes at most 72 bytes");

/// What an attempt had. An amount of 0 was not limited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptSize {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub max_duration_ms: Option<u64>,
    /// The value of [`Launch::RETRY_DIR`].
    pub retry_dir: Option<Arc<str>>,
}

impl AttemptSize {
    pub fn from_profile(profile: &ResourceProfile, work: Option<&WorkSpec>) -> Self {
        let [cpu_millis, memory @ ..] = profile.plain();
        let launch = work.and_then(|work| work.launch.as_ref());
        Self {
            cpu_millis,
            memory_bytes: memory.into_iter().fold(0, u64::saturating_add),
            max_duration_ms: work.and_then(|work| work.max_duration_ms),
            retry_dir: launch.and_then(|launch| Some(launch.env.get(Launch::RETRY_DIR)?.as_str().into())),
        }
    }
}

/// The records of one batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAttempts {
    /// By a number that grows with each end in the cluster. Records are only appended, so the map has no
    /// gaps.
    pub records: CowMap<u64, AttemptRecord>,
    machines: CowMap<u32, TaskManagerId>,
    machine_numbers: CowMap<TaskManagerId, u32>,
    /// Records that were dropped for the budget.
    pub dropped: u64,
    /// Attempts that left processes behind, which had to be killed.
    pub with_left_processes: u32,
    /// The termination messages of `records`. A message that exceeded the budget is empty.
    #[serde(with = "level_5")]
    pub messages: CowMap<AllocationId, Arc<str>>,
    #[serde(with = "level_5")]
    pub(crate) message_bytes: u64,
    #[serde(with = "level_6")]
    pub sizes: CowMap<u8, AttemptSize>,
}

impl JobAttempts {
    /// The key of `size`, or 0 if all keys are taken.
    fn key_of(&mut self, size: AttemptSize) -> u8 {
        if let Some((key, _)) = self.sizes.iter().find(|(_, known)| **known == size) {
            return *key;
        }

        let Ok(key) = u8::try_from(self.sizes.len() + 1) else { return 0 };
        self.sizes.insert(key, size);
        key
    }

    pub fn machine_of(&self, record: &AttemptRecord) -> Option<&TaskManagerId> {
        self.machines.get(&record.machine)
    }

    fn number_of(&mut self, machine: &TaskManagerId) -> u32 {
        if let Some(number) = self.machine_numbers.get(machine) {
            return *number;
        }
        let number = u32::try_from(self.machines.len()).unwrap_or(u32::MAX);
        self.machines.insert(number, machine.clone());
        self.machine_numbers.insert(machine.clone(), number);
        number
    }

    fn oldest(&self) -> Option<u64> {
        self.records.first_key_value().map(|(number, _)| *number)
    }
}

/// The records of all batches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptHistory {
    pub(crate) by_job: CowMap<JobId, Arc<JobAttempts>>,
    /// The oldest record of each job that has one.
    pub(crate) oldest: CowSet<(u64, JobId)>,
    pub(crate) count: u64,
    last_number: u64,
    #[serde(with = "level_5")]
    pub(crate) message_bytes: u64,
}

impl AttemptHistory {
    /// Appends a record, and drops the cluster's oldest if it then has more than `budget`.
    pub(crate) fn add(
        &mut self,
        job: &JobId,
        machine: &TaskManagerId,
        size: Option<AttemptSize>,
        record: AttemptRecord,
        budget: u64,
    ) {
        self.last_number += 1;
        self.count += 1;
        if !self.by_job.contains_key(job) {
            self.by_job.insert(job.clone(), Arc::default());
        }
        let own = Arc::make_mut(self.by_job.get_mut(job).expect("it was just inserted"));
        if own.records.is_empty() {
            self.oldest.insert((self.last_number, job.clone()));
        }
        let machine = own.number_of(machine);
        let size = size.map_or(0, |size| own.key_of(size));
        own.records.insert(self.last_number, AttemptRecord { machine, size, ..record });
        if self.count > budget {
            self.drop_oldest();
        }
    }

    /// Keeps the first message of a recorded attempt.
    pub(crate) fn add_message(&mut self, job: &JobId, allocation: AllocationId, text: &Arc<str>) {
        let Some(own) = self.by_job.get_mut(job).map(Arc::make_mut) else { return };
        if own.messages.contains_key(&allocation) {
            return;
        }

        let bytes = to_u64(text.len());
        if own.message_bytes + bytes > JOB_MESSAGE_BYTES_MAX || self.message_bytes + bytes > MESSAGE_BYTES_MAX
        {
            own.messages.insert(allocation, Arc::default());
            return;
        }
        own.messages.insert(allocation, Arc::clone(text));
        own.message_bytes += bytes;
        self.message_bytes += bytes;
    }

    fn drop_oldest(&mut self) {
        let Some((number, job)) = self.oldest.iter().next().cloned() else { return };
        self.oldest.remove(&(number, job.clone()));
        let own = Arc::make_mut(self.by_job.get_mut(&job).expect("a listed job has records"));
        if let Some(record) = own.records.remove(&number)
            && let Some(message) = own.messages.remove(&record.allocation)
        {
            own.message_bytes -= to_u64(message.len());
            self.message_bytes -= to_u64(message.len());
        }
        own.dropped += 1;
        self.count -= 1;
        if let Some(next) = own.oldest() {
            self.oldest.insert((next, job));
        }
    }

    pub(crate) fn of_job_mut(&mut self, job: &JobId) -> Option<&mut JobAttempts> {
        self.by_job.get_mut(job).map(Arc::make_mut)
    }

    /// Undoes [`Self::remove_job`].
    pub(crate) fn insert_job(&mut self, job: &JobId, own: JobAttempts) {
        if own == JobAttempts::default() {
            return;
        }
        self.count += to_u64(own.records.len());
        self.message_bytes += own.message_bytes;
        self.oldest.extend(own.oldest().map(|number| (number, job.clone())));
        self.by_job.insert(job.clone(), Arc::new(own));
        while self.count > ATTEMPT_RECORDS_MAX {
            self.drop_oldest();
        }
    }

    pub(crate) fn remove_job(&mut self, job: &JobId) {
        let Some(own) = self.by_job.remove(job) else { return };
        self.count -= u64::try_from(own.records.len()).unwrap_or(u64::MAX);
        self.message_bytes -= own.message_bytes;
        if let Some(oldest) = own.oldest() {
            self.oldest.remove(&(oldest, job.clone()));
        }
    }
}

impl State {
    pub fn attempts_of(&self, id: &JobId) -> Option<&JobAttempts> {
        self.attempts.by_job.get(id).map(Arc::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(task: u32) -> AttemptRecord {
        AttemptRecord {
            allocation: AllocationId(uuid::Uuid::max()),
            started_at: LogicalTime(u64::MAX),
            duration_ms: u32::MAX.into(),
            task,
            attempt: u16::MAX.into(),
            machine: u32::MAX,
            memory_peak_kib: u32::MAX,
            exit: ProcessExit::Signal(u8::MAX),
            cause: AttemptCause::SupervisorLost,
            outcome: AttemptOutcome::Interrupted,
            out_of_memory: true,
            left_processes: true,
            results_stored: false,
            cpu_ms: 0,
            size: 0,
        }
    }

    #[test]
    fn the_oldest_records_of_the_cluster_are_dropped_and_counted() {
        let [first, second] = ["first", "second"].map(|id| JobId::new(id).unwrap());
        let machine = TaskManagerId::new("a").unwrap();
        let mut history = AttemptHistory::default();
        for (job, task) in [(&first, 0), (&second, 0), (&first, 1), (&second, 1), (&second, 2)] {
            history.add(job, &machine, None, record(task), 3);
        }
        let kept = |history: &AttemptHistory, job| {
            let own = history.by_job.get(job).unwrap();
            (own.records.values().map(|record| record.task).collect::<Vec<_>>(), own.dropped)
        };
        assert_eq!(kept(&history, &first), (vec![1], 1));
        assert_eq!(kept(&history, &second), (vec![1, 2], 1));
        history.remove_job(&first);
        history.add(&second, &machine, None, record(3), 3);
        assert_eq!(kept(&history, &second), (vec![1, 2, 3], 1));
    }

    #[test]
    fn a_message_beyond_the_budget_is_marked_and_a_dropped_record_frees_its_bytes() {
        let job = JobId::new("job").unwrap();
        let text: Arc<str> = "x".repeat(3 << 20).into();
        let mut history = AttemptHistory::default();
        for number in 0..3 {
            let allocation = AllocationId(uuid::Uuid::from_u128(number));
            history.add(
                &job,
                &TaskManagerId::new("a").unwrap(),
                None,
                AttemptRecord { allocation, ..record(0) },
                2,
            );
            history.add_message(&job, allocation, &text);
            history.add_message(&job, allocation, &text);
        }

        let kept = history.by_job.get(&job).unwrap().messages.values().map(|text| text.len());
        assert_eq!((kept.collect::<Vec<_>>(), history.message_bytes), (vec![0, 3 << 20], 3 << 20));
    }

    #[test]
    fn a_record_of_up_to_49_days_is_stored_in_at_most_64_bytes() {
        let entry = (u64::MAX, record(crate::limits::TASKS_MAX));
        assert!(bincode::serde::encode_to_vec(entry, bincode::config::standard()).unwrap().len() <= 64);
    }

    /// The golden files cannot name these private types. A variant is stored as its position.
    #[test]
    fn the_variants_of_level_4_keep_their_positions() {
        fn names<T: serde::de::DeserializeOwned + std::fmt::Debug>(count: u8) -> String {
            let decode = |position| {
                bincode::serde::decode_from_slice::<T, _>(&[position, 0], bincode::config::standard())
            };
            (0..count)
                .map(|position| format!("{:?}", decode(position).unwrap().0))
                .collect::<Vec<_>>()
                .join(" ")
        }
        assert_eq!(names::<AttemptOutcome>(3), "Succeeded Failed Interrupted");
        assert_eq!(names::<ProcessExit>(3), "Unknown Code(0) Signal(0)");
        assert_eq!(names::<crate::StopNotice>(2), "Drain Preemption");
        assert_eq!(
            names::<AttemptCause>(17),
            "Exited MaxDuration StartFailed GangStopped Preempted Drained Released Cancelled TaskManagerLost \
             TaskManagerLeft TaskManagerRestarted TaskManagerFenced NotHeld ConfirmTimeout SlotStuck \
             SupervisorStopped SupervisorLost"
        );
    }
}

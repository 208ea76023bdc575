//! The limits of a queue on the time and memory of a task, and on what one person holds.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::apply::shape::invalid;
use crate::codec::level_7;
use crate::{
    Job, Name, QueueName, Rejection, Resource, ResourceLimit, ResourceProfile, State, WorkSpec, limits,
};

/// As the shortest time limit of a request.
pub(crate) const TIME_MIN_MS: u64 = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimits {
    pub time_default_ms: Option<u64>,
    pub time_max_ms: Option<u64>,
    pub memory_per_core_default_bytes: Option<u64>,
    /// The most that the jobs of one owner hold in the queue's subtree.
    pub owner_maximum: ResourceLimit,
    /// Whether it refuses requirements, which no time limit ends, and limits plain allocations as tasks.
    #[serde(with = "level_7")]
    pub tasks_only: bool,
}

/// A change of [`QueueLimits`]. `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimitsPatch {
    pub time_default_ms: Option<Option<u64>>,
    pub time_max_ms: Option<Option<u64>>,
    pub memory_per_core_default_bytes: Option<Option<u64>>,
    pub owner_maximum: Option<ResourceLimit>,
    #[serde(with = "level_7")]
    pub tasks_only: Option<bool>,
}

impl QueueLimitsPatch {
    pub(crate) fn applied_to(self, limits: QueueLimits) -> QueueLimits {
        QueueLimits {
            time_default_ms: self.time_default_ms.unwrap_or(limits.time_default_ms),
            time_max_ms: self.time_max_ms.unwrap_or(limits.time_max_ms),
            memory_per_core_default_bytes: self
                .memory_per_core_default_bytes
                .unwrap_or(limits.memory_per_core_default_bytes),
            owner_maximum: self.owner_maximum.unwrap_or(limits.owner_maximum),
            tasks_only: self.tasks_only.unwrap_or(limits.tasks_only),
        }
    }
}

impl QueueLimits {
    /// Refuses limits that contradict each other, or under which no task could run.
    pub fn check(&self, queue: &QueueName) -> Result<(), Rejection> {
        for (field, time_ms) in [("time_default", self.time_default_ms), ("time_max", self.time_max_ms)] {
            if time_ms.is_some_and(|ms| ms < TIME_MIN_MS) {
                return Err(invalid(field, &format!("in queue `{queue}` it must be at least 100ms")));
            }
        }
        if self.time_default_ms.zip(self.time_max_ms).is_some_and(|(default, max)| default > max) {
            return Err(invalid("time_default", &format!("in queue `{queue}` it is above `time_max`")));
        }
        if self.memory_per_core_default_bytes.is_some_and(|bytes| bytes < 1 << 20) {
            let problem = format!("in queue `{queue}` it must be at least 1MiB");
            return Err(invalid("memory_per_core_default", &problem));
        }

        let named_resources = self.owner_maximum.extended.len();
        crate::apply::shape::check_length("owner_maximum", named_resources, limits::EXTENDED_RESOURCES_MAX)
    }

    /// The memory of work with this profile, if the profile names cores and no memory.
    pub(crate) fn default_memory_bytes(&self, profile: &ResourceProfile) -> Option<u64> {
        let [cpu_millis, memory @ ..] = profile.plain();
        let bytes = u128::from(self.memory_per_core_default_bytes?) * u128::from(cpu_millis) / 1000;
        (memory == [0; 4] && bytes > 0).then(|| u64::try_from(bytes).unwrap_or(u64::MAX))
    }
}

/// `90m`, in the largest unit that is exact.
fn time_text(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, name) =
        units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{name}", ms / unit_ms)
}

impl State {
    /// The limits of the queues on the path of `leaf`, upwards.
    fn limits_on_path<'a>(
        &'a self,
        leaf: &QueueName,
    ) -> impl Iterator<Item = (&'a QueueName, &'a QueueLimits)> + use<'a> {
        // Most clusters have no such limits, and every grant asks for them.
        let path = self.indexes.has_queue_limits.then(|| self.queue_path(leaf));
        path.into_iter().flatten().map(|(name, queue)| (name, &queue.limits))
    }

    /// The limits that apply in `leaf`: the nearest default and the lowest maximum on its path.
    pub fn effective_queue_limits(&self, leaf: &QueueName) -> QueueLimits {
        let mut effective = QueueLimits::default();
        for (_, own) in self.limits_on_path(leaf) {
            effective.time_default_ms = effective.time_default_ms.or(own.time_default_ms);
            effective.time_max_ms = effective.time_max_ms.into_iter().chain(own.time_max_ms).min();
            effective.memory_per_core_default_bytes =
                effective.memory_per_core_default_bytes.or(own.memory_per_core_default_bytes);
            effective.tasks_only |= own.tasks_only;
            for (resource, amount) in own.owner_maximum.iter() {
                let lowest = effective.owner_maximum.get(&resource).map_or(amount, |known| known.min(amount));
                effective.owner_maximum.set(&resource, lowest);
            }
        }

        // As in Slurm, work that names no time gets the maximum if there is no shorter default.
        effective.time_default_ms = effective.time_default_ms.into_iter().chain(effective.time_max_ms).min();
        effective
    }

    /// Refuses a time limit above a `time_max` on the path of `leaf`. `None` is no limit.
    pub(crate) fn check_time_limit(&self, leaf: &QueueName, limit_ms: Option<u64>) -> Result<(), Rejection> {
        let maximums = self.limits_on_path(leaf).filter_map(|(name, own)| Some((own.time_max_ms?, name)));
        let Some((max_ms, queue)) = maximums.min() else { return Ok(()) };

        let wanted = match limit_ms {
            Some(ms) if ms <= max_ms => return Ok(()),
            Some(ms) => time_text(ms),
            None => "no limit".to_owned(),
        };
        let max = time_text(max_ms);
        Err(invalid("time", &format!("at most {max}, the time_max of queue `{queue}`; the job has {wanted}")))
    }

    /// Refuses the requirements of a service if a queue on the path of `leaf` has `tasks_only`.
    pub(crate) fn check_services_allowed(&self, leaf: &QueueName) -> Result<(), Rejection> {
        let Some((queue, _)) = self.limits_on_path(leaf).find(|(_, own)| own.tasks_only) else {
            return Ok(());
        };
        let problem = format!("queue `{queue}` has `tasks_only`; use `submit` or `run`, or another queue");
        Err(invalid("requirements", &problem))
    }

    /// Gives the task of a batch, `run` or `shell` the defaults of its queue, and checks its time limit.
    pub fn apply_queue_limits(
        &self,
        leaf: &QueueName,
        profile: &mut Option<ResourceProfile>,
        work: &mut Option<Arc<WorkSpec>>,
    ) -> Result<(), Rejection> {
        let effective = self.effective_queue_limits(leaf);
        let named_ms = work.as_ref().and_then(|work| work.max_duration_ms);
        let limit_ms = named_ms.or(effective.time_default_ms);
        self.check_time_limit(leaf, limit_ms)?;

        if limit_ms != named_ms {
            Arc::make_mut(work.get_or_insert_default()).max_duration_ms = limit_ms;
        }
        if let Some(profile) = profile
            && let Some(bytes) = effective.default_memory_bytes(profile)
        {
            profile.task_heap_bytes = bytes;
        }
        Ok(())
    }

    /// The owner of `job`, if a queue on the job's path has an `owner_maximum`.
    pub fn limited_owner<'a>(&self, job: &'a Job) -> Option<&'a Name> {
        self.limits_on_path(&job.queue).find(|(_, own)| !own.owner_maximum.is_empty())?;
        job.owner.as_ref()
    }

    /// Each amount of an `owner_maximum` that limits `job`, with its queue.
    pub fn owner_ceilings<'a>(
        &'a self,
        job: &Job,
    ) -> impl Iterator<Item = (&'a QueueName, Resource, u64)> + use<'a> {
        let path = self.limited_owner(job).map(|_| self.limits_on_path(&job.queue));
        path.into_iter().flatten().flat_map(|(queue, own)| {
            own.owner_maximum.iter().map(move |(resource, ceiling)| (queue, resource, ceiling))
        })
    }

    /// What the jobs of `owner` hold in the subtree of `top`, which has the queue `leaf`.
    pub(crate) fn held_by_owner(
        &self,
        owner: &Name,
        (top, leaf): (&QueueName, &QueueName),
        resource: &Resource,
    ) -> u64 {
        let held_in =
            |queue: &QueueName| self.used_by_owner(queue, owner).map_or(0, |used| used.amount(resource));
        if top == leaf {
            return held_in(leaf);
        }

        let others = self.indexes.queue_loads.keys().filter(|other| *other != leaf);
        others
            .filter(|other| self.is_within_queue(other, top))
            .map(held_in)
            .fold(held_in(leaf), u64::saturating_add)
    }
}

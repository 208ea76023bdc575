//! The size, time limit and folder that a retry has given to some tasks.
//!
//! A batch has one requirement. That describes the task which starts next, and asks only for the slots of
//! tasks with the same override.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::BatchJob;
use crate::codec::level_7;
use crate::collections::cow_map::CowMap;
use crate::{Launch, Name, Requirement, limits};

/// The waiting tasks that are examined after each change of a batch with overrides.
const LOOKAHEAD: usize = 1_000;

/// What replaces the submitted values. `None` keeps one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOverride {
    pub cpu_millis: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub max_duration_ms: Option<u64>,
    /// The value of [`Launch::RETRY_DIR`].
    pub dir: Option<Arc<str>>,
    #[serde(with = "level_7")]
    pub gpus: Option<Gpus>,
}

/// The GPUs of a task. A fleet has them either as devices or as an amount in profiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpus {
    pub device_millis: u32,
    pub amount: u64,
}

impl Gpus {
    fn apply_to(self, requirement: &mut Requirement) {
        let gpu = Name::new("gpu").expect("the name is valid");
        if let Some(work) = requirement.work.as_mut().map(Arc::make_mut) {
            work.devices.0.remove(&gpu);
            work.devices.0.extend((self.device_millis > 0).then(|| (gpu.clone(), self.device_millis)));
        }

        if self.amount > 0 || requirement.profile.is_some() {
            let profile = requirement.profile.get_or_insert_default();
            *profile = profile.clone().with_extended(gpu, self.amount);
            // As in a submission, a profile has at least one core.
            if profile.cpu_millis == 0 {
                profile.cpu_millis = 1000;
            }
        }
    }
}

impl TaskOverride {
    fn on_top_of(&self, earlier: &Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.or(earlier.cpu_millis),
            memory_bytes: self.memory_bytes.or(earlier.memory_bytes),
            max_duration_ms: self.max_duration_ms.or(earlier.max_duration_ms),
            dir: self.dir.clone().or_else(|| earlier.dir.clone()),
            gpus: self.gpus.or(earlier.gpus),
        }
    }

    pub(crate) fn apply_to(&self, requirement: &mut Requirement) {
        if self.cpu_millis.is_some() || self.memory_bytes.is_some() {
            let profile = requirement.profile.get_or_insert_default();
            profile.task_heap_bytes = self.memory_bytes.unwrap_or(profile.task_heap_bytes);
            profile.cpu_millis = self.cpu_millis.unwrap_or(profile.cpu_millis);
            // As in a submission, memory alone brings one core.
            if profile.cpu_millis == 0 {
                profile.cpu_millis = 1000;
            }
        }

        if let Some(gpus) = self.gpus {
            gpus.apply_to(requirement);
        }

        let Some(work) = requirement.work.as_mut().map(Arc::make_mut) else { return };
        work.max_duration_ms = self.max_duration_ms.or(work.max_duration_ms);
        if let (Some(dir), Some(launch)) = (&self.dir, &mut work.launch) {
            launch.env.insert(Launch::RETRY_DIR.to_owned(), dir.to_string());
        }
    }
}

/// The overrides of one batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overrides {
    all: Vec<TaskOverride>,
    /// Positions in `all`.
    by_unit: CowMap<u32, u32>,
    /// The one that the job's requirement has now.
    active: Option<u32>,
}

impl Overrides {
    fn get(&self, position: Option<u32>) -> Option<&TaskOverride> {
        self.all.get(usize::try_from(position?).ok()?)
    }

    fn position_of(&self, unit: u32) -> Option<u32> {
        self.by_unit.get(&unit).copied()
    }

    /// Adds `change` to what each of `units` has. `None` beyond the limit.
    pub(crate) fn with(mut self, units: &[u32], change: &TaskOverride) -> Option<Self> {
        for unit in units {
            let earlier = self.get(self.position_of(*unit));
            let merged = earlier.map_or_else(|| change.clone(), |earlier| change.on_top_of(earlier));
            let position = self.all.iter().position(|known| *known == merged).unwrap_or_else(|| {
                self.all.push(merged);
                self.all.len() - 1
            });
            self.by_unit.insert(*unit, super::count(position));
        }
        (self.all.len() <= limits::OVERRIDES_MAX).then_some(self)
    }
}

impl BatchJob {
    pub fn has_overrides(&self) -> bool {
        self.controls.overrides.is_some()
    }

    /// The requirement of the tasks that start next, with the submitted numbers of slots.
    pub(crate) fn active_requirement(&self) -> Requirement {
        let mut requirement = self.spec.requirement.clone();
        if let Some(active) = self.controls.overrides.as_ref().and_then(|all| all.get(all.active)) {
            active.apply_to(&mut requirement);
        }
        requirement
    }

    fn fresh_units(&self) -> impl Iterator<Item = u32> {
        let first = if self.fresh() > 0 { self.first_unclosed(self.next) } else { None };
        std::iter::successors(first, |unit| self.first_unclosed(unit + self.unit_size()))
    }

    /// The units that the requirement asks for, in the order of their starts. `None` without overrides.
    pub(super) fn units_with_active_override(&self) -> Option<impl Iterator<Item = u32>> {
        let overrides = self.controls.overrides.as_ref()?;
        let is_active = |unit: &u32| overrides.position_of(*unit) == overrides.active;

        let ready = self.ready.iter().copied().take(LOOKAHEAD).filter(is_active);
        Some(ready.chain(self.fresh_units().take_while(is_active)).take(LOOKAHEAD))
    }

    /// Activates the override of the unit that starts next. Returns whether that is another one.
    pub(crate) fn activate_next_override(&mut self) -> bool {
        let first_waiting = self.ready.iter().copied().chain(self.fresh_units()).next();
        let next = if self.is_gang() { Some(0) } else { first_waiting };
        let Some(overrides) = &mut self.controls.overrides else { return false };

        let wanted = match next {
            // The history keeps only the submitted requirement.
            _ if self.ended_at.is_some() => None,
            Some(unit) => overrides.position_of(unit),
            None => overrides.active,
        };
        let is_other = wanted != overrides.active;
        if is_other {
            Arc::make_mut(overrides).active = wanted;
        }
        is_other
    }

    /// Gives all tasks this time limit, also those that a retry has given another.
    pub(crate) fn set_time_limit(&mut self, limit_ms: Option<u64>) {
        let work = &mut Arc::make_mut(&mut self.spec).requirement.work;
        Arc::make_mut(work.get_or_insert_default()).max_duration_ms = limit_ms;
        for own in self.controls.overrides.iter_mut().flat_map(|overrides| &mut Arc::make_mut(overrides).all)
        {
            own.max_duration_ms = None;
        }
    }

    /// The longest time limit of any of its tasks. `None` if it was submitted without one.
    pub(crate) fn longest_time_limit_ms(&self) -> Option<u64> {
        let submitted_ms = self.spec.requirement.work.as_ref()?.max_duration_ms?;
        let of_retries = self.controls.overrides.iter().flat_map(|overrides| &overrides.all);
        Some(of_retries.filter_map(|own| own.max_duration_ms).fold(submitted_ms, u64::max))
    }

    /// Its table, its secrets and the folders of its retries, each as the JSON of a folder in the store.
    pub fn further_dirs(&self) -> impl Iterator<Item = &str> {
        let of_retries = self.controls.overrides.iter().flat_map(|overrides| &overrides.all);
        let secrets = self.launch().into_iter().flat_map(Launch::secret_dirs);
        of_retries
            .filter_map(|own| own.dir.as_deref())
            .chain(self.launch().and_then(Launch::table))
            .chain(secrets)
    }
}

//! The queue tree: its paths, and the validation of changes to it.
//!
//! - Every parent exists, there is no cycle, and only leaves have jobs.
//! - A change is checked on its result, so its order does not matter.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::apply::shape::{check_length, check_room, invalid};
use crate::state::{DEFAULT_QUEUE, State};
use crate::{
    FeatureLevel, Job, Queue, QueueConfig, QueueLoad, QueueName, Rejection, Resource, Usage, WorkSpec, limits,
};

type Queues = BTreeMap<QueueName, Queue>;

/// Changes to several queues that take effect together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueChange {
    /// Queues to create or replace.
    pub put: Vec<(QueueName, QueueConfig)>,
    /// Queues to delete.
    pub delete: Vec<QueueName>,
    /// Whether a maximum may fall below the use.
    pub force: bool,
}

/// The queue `name` and its ancestors. A cycle ends one step beyond the greatest depth.
fn path<'a>(
    queues: &'a Queues,
    name: &QueueName,
) -> impl Iterator<Item = (&'a QueueName, &'a Queue)> + use<'a> {
    let parent = |(_, queue): &(&QueueName, &Queue)| queues.get_key_value(queue.policy.parent.as_ref()?);
    std::iter::successors(queues.get_key_value(name), parent).take(limits::QUEUE_DEPTH_MAX + 1)
}

/// A queue with the means to find its ancestors.
#[derive(Debug, Clone, Copy)]
pub struct Lineage<'a> {
    queues: &'a Queues,
    pub leaf: &'a QueueName,
    /// Whether it is that of launched work whose owner is no person.
    pub lacks_person: bool,
}

impl<'a> Lineage<'a> {
    /// The queue and its ancestors, upwards.
    pub fn names(self) -> impl Iterator<Item = &'a QueueName> {
        path(self.queues, self.leaf).map(|(name, _)| name)
    }
}

impl State {
    pub fn lineage<'a>(&'a self, leaf: &'a QueueName) -> Lineage<'a> {
        Lineage { queues: &self.queues, leaf, lacks_person: false }
    }

    pub fn lineage_of<'a>(&'a self, job: &'a Job, work: Option<&WorkSpec>) -> Lineage<'a> {
        let is_launched = work.is_some_and(|work| work.launch.is_some());
        Lineage { lacks_person: is_launched && !job.is_owned_by_user, ..self.lineage(&job.queue) }
    }

    /// The queue `name` and its ancestors, upwards.
    pub fn queue_path<'a>(
        &'a self,
        name: &QueueName,
    ) -> impl Iterator<Item = (&'a QueueName, &'a Queue)> + use<'a> {
        path(&self.queues, name)
    }

    /// Whether `name` is `ancestor` or below it.
    pub fn is_within_queue(&self, name: &QueueName, ancestor: &QueueName) -> bool {
        self.queue_path(name).any(|(step, _)| step == ancestor)
    }

    /// The load of the subtree of `name`.
    pub fn queue_load(&self, name: &QueueName) -> QueueLoad {
        let loads = self.indexes.queue_loads();
        if self.queues.get(name).is_some_and(|queue| queue.jobs > 0) {
            return loads.get(name).copied().unwrap_or_default();
        }
        let below = loads.iter().filter(|(leaf, _)| self.is_within_queue(leaf, name));
        below.fold(QueueLoad::default(), |sum, (_, load)| QueueLoad {
            running_jobs: sum.running_jobs + load.running_jobs,
            waiting_jobs: sum.waiting_jobs + load.waiting_jobs,
            pending_slots: sum.pending_slots + load.pending_slots,
        })
    }

    pub(crate) fn has_child_queues(&self, name: &QueueName) -> bool {
        let is_in_use = self.queues.get(name).is_some_and(|queue| queue.jobs > 0);
        !is_in_use && self.queues.values().any(|queue| queue.policy.parent.as_ref() == Some(name))
    }

    pub(crate) fn lenders(&self) -> Vec<QueueName> {
        let lenders = self.queues.iter().filter(|(_, queue)| !queue.policy.lending_limit.is_empty());
        lenders.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn has_queue_limits(&self) -> bool {
        self.queues.values().any(|queue| queue.limits != crate::QueueLimits::default())
    }

    /// The queues as they would be after `change`.
    ///
    /// # Errors
    /// The first rule that the result would break.
    pub fn changed_queues(&self, change: &QueueChange) -> Result<Queues, Rejection> {
        let mut queues = self.queues.clone();
        for name in &change.delete {
            let queue = queues.remove(name).ok_or_else(|| Rejection::UnknownQueue(name.clone()))?;
            if name.as_str() == DEFAULT_QUEUE {
                return Err(Rejection::QueueProtected(name.clone()));
            }
            if queue.jobs > 0 {
                return Err(Rejection::QueueInUse(name.clone()));
            }
            let user = self.schedules().iter().find(|(_, own)| own.spec.jobs().any(|job| job.queue == *name));
            if let Some((schedule, _)) = user {
                let problem = format!("schedule `{schedule}` uses queue `{name}`; delete the schedule first");
                return Err(invalid("queues", &problem));
            }
        }
        let mut seen: BTreeSet<&QueueName> = change.delete.iter().collect();
        for (name, config) in &change.put {
            if !seen.insert(name) {
                return Err(invalid("queues", &format!("`{name}` is there twice")));
            }
            check_config(name, config)?;
            if !queues.contains_key(name) {
                check_room("queues", queues.len(), limits::QUEUES_MAX)?;
            }
            let QueueConfig { maximum, phase, policy, limits } = config.clone();
            let queue = queues.entry(name.clone()).or_default();
            (queue.maximum, queue.phase, queue.policy, queue.limits) = (maximum, phase, policy, limits);
            queue.changed_in = self.revision.next();
        }
        check_tree(&queues, &change.delete)?;
        if self.feature_level() >= FeatureLevel::TWO {
            queues.values_mut().for_each(|queue| queue.meter.advance(&queue.used, self.now));
            sum_up(&mut queues)?;
        }
        for (name, queue) in &mut queues {
            let is_same = |old: &Queue| old.maximum == queue.maximum && old.used == queue.used;
            let is_above = !queue.maximum.admits(&queue.used);
            if is_above && !change.force && !self.queues.get(name).is_some_and(is_same) {
                return Err(Rejection::QueueAboveMaximum(name.clone()));
            }
            queue.is_lowered_by_force = is_above;
        }
        Ok(queues)
    }
}

fn check_config(
    name: &QueueName,
    QueueConfig { maximum, policy, .. }: &QueueConfig,
) -> Result<(), Rejection> {
    let amounts = [
        ("maximum", maximum),
        ("guaranteed", &policy.guaranteed),
        ("borrowing_limit", &policy.borrowing_limit),
        ("lending_limit", &policy.lending_limit),
    ];
    for (field, limit) in amounts {
        check_length(field, limit.extended.len(), limits::EXTENDED_RESOURCES_MAX)?;
    }
    if !(1..=limits::QUEUE_WEIGHT_MAX).contains(&policy.weight) {
        return Err(invalid(
            "weight",
            &format!("in queue `{name}` it must be 1 to {}", limits::QUEUE_WEIGHT_MAX),
        ));
    }
    for (resource, guaranteed) in policy.guaranteed.iter() {
        if let Some(maximum) = maximum.get(&resource).filter(|maximum| *maximum < guaranteed) {
            let (guaranteed, maximum) = (resource.format(guaranteed), resource.format(maximum));
            let problem = format!(
                "queue `{name}` is guaranteed {guaranteed} {resource}, above its maximum of {maximum}"
            );
            return Err(invalid("guaranteed", &problem));
        }
    }
    Ok(())
}

/// Checks the shape of the tree, and that no parent's guarantee is below the sum of its children's.
pub(crate) fn check_tree(queues: &Queues, deleted: &[QueueName]) -> Result<(), Rejection> {
    let mut promised: BTreeMap<(&QueueName, Resource), u64> = BTreeMap::new();
    for (name, queue) in queues {
        let Some(parent_name) = &queue.policy.parent else { continue };
        let refuse = |problem: &str| {
            Err(invalid("parent", &format!("the parent `{parent_name}` of queue `{name}` {problem}")))
        };
        let Some(parent) = queues.get(parent_name) else {
            if deleted.contains(parent_name) {
                return Err(Rejection::QueueHasChildren(parent_name.clone()));
            }
            return refuse("does not exist");
        };
        if parent.jobs > 0 || parent_name.as_str() == DEFAULT_QUEUE {
            return refuse("has jobs or is the default queue; only leaves have jobs");
        }
        if path(queues, name).count() > limits::QUEUE_DEPTH_MAX {
            return refuse(&format!("makes a cycle, or more than {} levels", limits::QUEUE_DEPTH_MAX));
        }
        for (resource, amount) in queue.policy.guaranteed.iter() {
            let Some(available) = parent.policy.guaranteed.get(&resource) else { continue };
            let sum = promised.entry((parent_name, resource.clone())).or_default();
            *sum = sum.saturating_add(amount);
            if *sum > available {
                let available = resource.format(available);
                let problem = format!(
                    "the children of queue `{parent_name}` are guaranteed more than its {available} {resource}"
                );
                return Err(invalid("guaranteed", &problem));
            }
        }
    }
    Ok(())
}

/// Sets the use of each queue without jobs to the sum over the leaves below it.
fn sum_up(queues: &mut Queues) -> Result<(), Rejection> {
    let mut sums: BTreeMap<QueueName, Usage> = BTreeMap::new();
    for (name, leaf) in queues.iter().filter(|(_, queue)| queue.jobs > 0) {
        for (ancestor, _) in path(queues, name).skip(1) {
            let sum = sums.entry(ancestor.clone()).or_default();
            *sum =
                sum.checked_add(&leaf.used).ok_or_else(|| Rejection::QueueAboveMaximum(ancestor.clone()))?;
        }
    }
    for (name, queue) in queues.iter_mut().filter(|(_, queue)| queue.jobs == 0) {
        queue.used = sums.remove(name).unwrap_or_default();
    }
    Ok(())
}

//! Cordons and drains of TaskManagers that are not registered.
//!
//! A TaskManager's record goes when it leaves, or when its tombstone expires. Its cordon is kept here until
//! the TaskManager registers again or an operator uncordons it.

use serde::{Deserialize, Serialize};

use super::task_manager::Condition;
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::entities::ids::{LogicalTime, TaskManagerId};
use crate::limits;

/// The cordon or drain of one absent TaskManager.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCordon {
    /// The condition in which the TaskManager returns: `Cordoned` or `Drained`.
    pub condition: Condition,
    /// When the TaskManager's record was removed.
    pub absent_since: LogicalTime,
}

/// All kept cordons, at most `limits::KEPT_CORDONS_MAX`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCordons {
    by_id: CowMap<TaskManagerId, KeptCordon>,
    by_age: CowSet<(LogicalTime, TaskManagerId)>,
}

impl KeptCordons {
    /// The cordons by TaskManager.
    pub fn by_id(&self) -> &CowMap<TaskManagerId, KeptCordon> {
        &self.by_id
    }

    /// Keeps a cordon. At the limit the oldest one goes: a fleet that drains workers and never reuses their
    /// ids would otherwise grow the state for ever.
    pub(crate) fn insert(&mut self, id: &TaskManagerId, cordon: KeptCordon) {
        self.remove(id);
        let oldest =
            self.by_age.iter().next().cloned().filter(|_| self.by_id.len() >= limits::KEPT_CORDONS_MAX);
        if let Some((_, oldest)) = oldest {
            self.remove(&oldest);
        }
        self.by_id.insert(id.clone(), cordon);
        self.by_age.insert((cordon.absent_since, id.clone()));
    }

    pub(crate) fn remove(&mut self, id: &TaskManagerId) -> Option<KeptCordon> {
        let cordon = self.by_id.remove(id)?;
        self.by_age.remove(&(cordon.absent_since, id.clone()));
        Some(cordon)
    }

    /// Whether both orders hold the same cordons.
    pub(crate) fn is_consistent(&self) -> bool {
        let is_known = |(since, id): &(LogicalTime, TaskManagerId)| {
            self.by_id.get(id).is_some_and(|cordon| cordon.absent_since == *since)
        };
        self.by_id.len() == self.by_age.len() && self.by_age.iter().all(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_cordon_goes_at_the_limit() {
        let id = |number: u64| TaskManagerId::new(&format!("worker-{number}")).unwrap();
        let limit = u64::try_from(limits::KEPT_CORDONS_MAX).unwrap();
        let mut cordons = KeptCordons::default();
        for number in 0..=limit {
            let absent_since = LogicalTime(if number == 5 { 0 } else { 1 + number });
            cordons.insert(&id(number), KeptCordon { condition: Condition::Cordoned, absent_since });
        }
        assert_eq!(cordons.by_id().len(), limits::KEPT_CORDONS_MAX);
        assert_eq!(
            [0, 5, limit].map(|number| cordons.by_id().get(&id(number)).is_some()),
            [true, false, true]
        );
        assert!(cordons.is_consistent());
    }
}

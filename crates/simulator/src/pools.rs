//! Pools in a replay: the real `Scaler`, and a provider whose workers boot in a fixed time and stop at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::Deserialize;
use slotkeeper_api::capacity::pools::PoolSpec;
use slotkeeper_api::convert;
use slotkeeper_api::unique_map;
use slotkeeper_api::units::DurationText;
use slotkeeper_scheduler::Outlook;
use slotkeeper_scheduler::autoscaler::Scaler;
use slotkeeper_state::pool::{PoolConfig, WorkerPhase};
use slotkeeper_state::{
    Command, Event, LogicalTime, PoolCommand, PoolEvent, PoolName, State, TaskManagerId, WorkerReport,
};

use crate::cluster::{Cluster, registration};
use crate::measures::Measures;
use crate::replay::ReplayError;
use crate::trace::NodeGroup;

pub(crate) const BOOT_MS: RangeInclusive<u64> = 1_000..=3_600_000;

/// The pools of a replay.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pools {
    /// Each as the body of `PUT /v1/pools/{name}`. Any provider is taken.
    #[serde(deserialize_with = "unique_map")]
    pub pools: BTreeMap<PoolName, PoolSpec>,
    /// For each pool, the time from the decision to start a worker until it registers.
    #[serde(deserialize_with = "unique_map")]
    pub boot_times: BTreeMap<PoolName, DurationText>,
}

impl Pools {
    pub(crate) fn configs(&self) -> Result<Vec<(PoolName, Arc<PoolConfig>)>, String> {
        if let Some(name) = self.boot_times.keys().find(|name| !self.pools.contains_key(*name)) {
            return Err(format!("`boot_times` has `{name}`, which is not in `pools`"));
        }
        let config = |name: &PoolName, spec: &PoolSpec| {
            let config = convert::pools::config(spec.clone()).map_err(|error| error.to_string())?;
            match self.boot_times.get(name).map(|boot| boot.ms) {
                None => Err("it is missing in `boot_times`".to_owned()),
                Some(ms) if !BOOT_MS.contains(&ms) => Err("a boot time is 1s to 1h".to_owned()),
                Some(ms) if ms > config.start_timeout_ms => {
                    Err("its boot time is above its `start_timeout`, so no worker would register".to_owned())
                }
                Some(_) => Ok((name.clone(), Arc::new(config))),
            }
        };
        let each = self.pools.iter();
        each.map(|(name, spec)| config(name, spec).map_err(|cause| format!("pool `{name}`: {cause}")))
            .collect()
    }
}

/// The pools at their maximum.
pub(crate) fn full_fleet(state: &State) -> Vec<NodeGroup> {
    let configs = state.pools().all().values().map(|pool| &pool.config).filter(|config| config.max > 0);
    configs
        .map(|config| NodeGroup {
            count: config.max,
            offer: config.template.offer.clone(),
            labels: config.template.labels.clone(),
            devices: config.template.devices.clone(),
        })
        .collect()
}

/// A server decides every few milliseconds. This decides only after a change, or when a time limit passes.
#[derive(Default)]
pub(crate) struct Autoscaling {
    scaler: Scaler,
    boot_times: BTreeMap<PoolName, DurationText>,
    /// Workers by the time at which they register.
    booting: BTreeSet<(LogicalTime, TaskManagerId)>,
    timers: BTreeSet<LogicalTime>,
    /// The cluster's count of commands at the last decision.
    seen: Option<u64>,
}

impl Autoscaling {
    /// `None` without pools.
    pub(crate) fn new(pools: &Pools) -> Option<Self> {
        (!pools.pools.is_empty()).then(|| Self { boot_times: pools.boot_times.clone(), ..Self::default() })
    }

    pub(crate) fn wake_at(&self) -> Option<LogicalTime> {
        self.booting.first().map(|(at, _)| *at).into_iter().chain(self.timers.first().copied()).min()
    }

    /// Registers the workers whose boot time has passed, unless they were stopped meanwhile.
    pub(crate) fn boot(&mut self, cluster: &mut Cluster) -> Result<(), ReplayError> {
        while self.booting.first().is_some_and(|(at, _)| *at <= cluster.state.now())
            && let Some((_, id)) = self.booting.pop_first()
        {
            let Some(worker) = cluster.state.pools().workers().get(&id) else { continue };
            let labels =
                worker.template.labels_of(&id).map(|(key, value)| (key.clone(), value.to_owned())).collect();
            let command = registration(id, worker.template.offer.clone(), labels, &worker.template.devices);
            cluster.apply(command).map_err(ReplayError::Fleet)?;
        }
        Ok(())
    }

    /// Applies one decision, and tells whether it changed anything.
    pub(crate) fn scale(
        &mut self,
        cluster: &mut Cluster,
        measures: &mut Measures<'_>,
    ) -> Result<bool, ReplayError> {
        let now = cluster.state.now();
        let is_due = self.timers.extract_if(..=now, |_| true).count() > 0;
        let has_changed = self.seen.replace(cluster.commands) != Some(cluster.commands);
        if !is_due && !has_changed {
            return Ok(false);
        }
        let outlook = cluster.outlook();
        let commands = self.scaler.decide(&outlook);
        if has_changed {
            self.set_timers(&outlook);
        }
        // While the outlook shares the state, each change would copy a part of it.
        drop(outlook);
        let has_decided = !commands.is_empty();
        commands.into_iter().try_for_each(|command| self.execute(command, cluster, measures))?;
        Ok(has_decided)
    }

    /// The times at which the `Scaler` may decide otherwise although nothing has changed.
    fn set_timers(&mut self, outlook: &Outlook) {
        let (state, now) = (&outlook.state, outlook.now);
        let is_idle =
            |id: &TaskManagerId| state.task_managers().get(id).is_none_or(|known| known.slots.is_empty());
        let has_idle = state.pools().workers().keys().any(is_idle);
        for config in state.pools().all().values().map(|pool| &pool.config) {
            let idle = has_idle.then(|| now.after(config.idle_timeout_ms));
            let overdue = config.thresholds.iter().flat_map(|thresholds| {
                outlook.demand.iter().map(move |demand| demand.since.after(thresholds.wait_max_ms))
            });
            self.timers.extend(overdue.chain(idle).filter(|at| *at > now));
        }
    }

    fn execute(
        &mut self,
        command: PoolCommand,
        cluster: &mut Cluster,
        measures: &mut Measures<'_>,
    ) -> Result<(), ReplayError> {
        let refused = |rejection| ReplayError::Autoscaler(format!("its decision was refused: {rejection}"));
        for event in cluster.apply(Command::Pool(command)).map_err(refused)? {
            let Event::Pool(PoolEvent::Worker { id, pool, phase, .. }) = event else { continue };
            let cost_micros =
                cluster.state.pools().all().get(&pool).map_or(0, |pool| pool.config.cost_micros);
            match phase {
                Some(WorkerPhase::Requested) => {
                    self.booting.insert((cluster.state.now().after(self.boot_times[&pool].ms), id));
                    measures.workers_started += 1;
                    measures.workers += 1;
                    measures.cost_micros += cost_micros;
                }
                Some(WorkerPhase::Stopping) => {
                    self.execute(PoolCommand::Report(id, WorkerReport::Stopped), cluster, measures)?;
                }
                None => {
                    measures.workers -= 1;
                    measures.cost_micros -= cost_micros;
                }
                Some(WorkerPhase::Starting | WorkerPhase::Running) => {}
            }
        }
        Ok(())
    }
}

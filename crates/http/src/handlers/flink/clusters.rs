//! Finds the elections and the job that make up a Flink cluster.
//!
//! Any tenant can take a free name. So the owner of the election `flink.NAME` owns the cluster, and a
//! controller or job of an unrelated queue is no part of it.

use std::collections::BTreeSet;

use slotkeeper_api::flink::{FlinkApplication, FlinkStatus, JobManagers, is_cluster_name};
use slotkeeper_api::workload::streams::WebPort;
use slotkeeper_state::election::{Election, ElectionName, RecordKey};
use slotkeeper_state::{AllocationId, JobId, QueueName, State};

use crate::access::Actor;

const PREFIX: &str = "flink.";
const CONTROLLER: &str = ".controller";
const JOBMANAGERS: &str = ".jobmanagers";

/// The names of the clusters that may have records.
pub(crate) fn names_in_elections(state: &State) -> BTreeSet<String> {
    let ids = state.elections().all().keys().filter_map(|id| id.as_str().strip_prefix(PREFIX));
    ids.map(|id| id.strip_suffix(CONTROLLER).unwrap_or(id).to_owned()).collect()
}

/// The names of the clusters that may have JobManagers.
pub(super) fn names_in_jobs(state: &State) -> BTreeSet<String> {
    let jobs = JobId::new(PREFIX).into_iter().flat_map(|first| state.jobs().range(first..));
    let ids = jobs.map_while(|(id, _)| id.as_str().strip_prefix(PREFIX));
    ids.filter_map(|id| id.strip_suffix(JOBMANAGERS)).map(str::to_owned).collect()
}

/// The parts of one cluster that an actor sees.
pub(crate) struct Cluster<'a> {
    name: &'a str,
    managers: Option<&'a Election>,
    controller: Option<&'a Election>,
    is_declared: bool,
}

impl<'a> Cluster<'a> {
    pub(crate) fn find(state: &'a State, actor: &Actor, name: &'a str) -> Option<Self> {
        if !is_cluster_name(name) {
            return None;
        }
        let election = |suffix: &str| {
            let id: ElectionName = format!("{PREFIX}{name}{suffix}").parse().ok()?;
            let found = state.elections().get(&id).filter(|_| actor.sees_election(state, &id))?;
            Some((found, state.tokens().owner_of(&id)))
        };
        let (managers, controller) = (election(""), election(CONTROLLER));
        let owners = managers.or(controller).and_then(|(_, owners)| owners);
        let is_related = |queue: &QueueName| {
            let mut owners = owners.into_iter().flatten();
            owners.any(|own| {
                own == queue || state.is_within_queue(queue, own) || state.is_within_queue(own, queue)
            })
        };
        // A tenant cannot write to an election without an owner.
        let controller = controller.filter(|(_, queues)| queues.is_none_or(|all| all.iter().any(is_related)));
        let job =
            JobId::new(&format!("{PREFIX}{name}{JOBMANAGERS}")).ok().and_then(|id| state.jobs().get(&id));
        let is_declared = job.is_some_and(|job| {
            job.is_registered()
                && actor.sees_queue(state, &job.queue)
                && (owners.is_none() || is_related(&job.queue))
        });
        let (managers, controller) = (managers.map(|(found, _)| found), controller.map(|(found, _)| found));
        let exists =
            is_declared || managers.is_some() || controller.is_some_and(|found| !found.records.is_empty());
        exists.then_some(Self { name, managers, controller, is_declared })
    }

    /// The most that [`Self::status`] parses.
    pub(super) fn bytes(&self) -> usize {
        self.managers.into_iter().chain(self.controller).map(|election| election.bytes).sum()
    }

    pub(crate) fn status(&self) -> FlinkStatus {
        let managers = JobManagers {
            term: self.managers.map_or(0, |election| election.term.0),
            has_leader: self.managers.is_some_and(|election| election.holder().is_some()),
            are_declared: self.is_declared,
        };
        let application = self.controller.and_then(|election| {
            FlinkApplication::of(election.records.iter().map(|(key, record)| (key.as_str(), &*record.value)))
        });
        FlinkStatus::of(self.name, managers, |key| self.record(key), application)
    }

    /// The job whose owner owns the cluster: that of the JobManagers, or without them the controller's.
    pub(crate) fn owning_job(&self) -> Option<JobId> {
        let suffix = if self.is_declared { JOBMANAGERS } else { CONTROLLER };
        JobId::new(&format!("{PREFIX}{}{suffix}", self.name)).ok()
    }

    /// The allocation that holds the election, and the published port, which may be an earlier leader's.
    pub(crate) fn leader(&self) -> Option<(AllocationId, WebPort)> {
        let allocation = self.managers?.holder()?.allocation?;
        let (_session, address) = self.record("leader.rest")?.split_once(' ')?;
        let number = address.rsplit_once(':')?.1.parse().ok()?;
        self.is_declared
            .then_some((allocation, WebPort { number, uses_tls: address.starts_with("https://") }))
    }

    fn record(&self, key: &str) -> Option<&'a str> {
        self.managers?.records.get(&key.parse::<RecordKey>().ok()?).map(|record| &*record.value)
    }
}

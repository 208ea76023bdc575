//! Gives the slots of a grant their tasks, and tasks that run together their master address.

use std::sync::Arc;

use uuid::Uuid;

use crate::apply::Transaction;
use crate::apply::placing::PlannedSlots;
use crate::entities::workload::batch::count;
use crate::{AllocationId, Endpoint, FeatureLevel, JobId, OnDisconnect, Task, WorkSpec};

/// Below the ephemeral ports of Linux and the node ports of Kubernetes, and without PyTorch's defaults.
const FIRST_PORT: u16 = 20_000;
const PORTS: u16 = 9_000;

/// An address without its scheme, port and brackets.
fn host_of(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match (address.strip_prefix('[').and_then(|rest| rest.split_once(']')), address.split_once(':')) {
        (Some((host, _)), _) => host,
        (_, Some((host, port))) if !port.contains(':') => host,
        _ => address,
    }
}

impl crate::TaskManager {
    /// The host at which other machines reach its work.
    pub(crate) fn host(&self) -> &str {
        self.status.host.as_deref().unwrap_or_else(|| host_of(&self.address))
    }
}

impl Transaction<'_> {
    /// The task of each slot; none for other work. `is_declared`: the slots serve a requirement.
    pub(crate) fn assign_tasks(
        &mut self,
        job: &JobId,
        is_declared: bool,
        planned: &mut PlannedSlots,
    ) -> Vec<Task> {
        if !is_declared {
            let is_ranked = planned.work.as_ref().is_some_and(|work| work.is_ranked);
            return if is_ranked { self.ranks(planned, 1) } else { Vec::new() };
        }
        let Some(batch) = self.batch_of(job).filter(|_| !planned.slots.is_empty()) else { return Vec::new() };
        let is_gang = batch.is_gang();
        // With any `keep_for`, an allocation ends only after its work has stopped. Attempts then never
        // overlap.
        if (is_gang || self.state.feature_level() >= FeatureLevel::FOUR)
            && let Some(work) = planned.work.as_mut().filter(|work| needs_keep_for(work))
        {
            Arc::make_mut(work).on_disconnect = Some(OnDisconnect { keep_for_ms: 1, replace: false });
        }
        if !is_gang {
            return self.change_batch(job, |batch| {
                let count = batch.spec.tasks;
                let begun = planned
                    .slots
                    .iter()
                    .map(|slot| batch.begin_attempt(Some(&planned.places[slot.place].id)));
                begun.map(|(index, attempt)| Task { index, count, attempt, master: None }).collect()
            });
        }
        let (_, attempt) = self.change_batch(job, |batch| batch.begin_attempt(None));
        self.ranks(planned, attempt)
    }

    fn ranks(&self, planned: &mut PlannedSlots, attempt: u32) -> Vec<Task> {
        let hosts: Vec<&str> = (planned.places.iter())
            .filter_map(|place| self.state.task_managers.get(&place.id))
            .map(|known| known.host())
            .collect();
        // The ranks of a TaskManager are consecutive, and rank 0 is on a host that the others can reach.
        let is_loopback = |host: &str| host.starts_with("127.") || matches!(host, "::1" | "localhost");
        planned.slots.sort_by_key(|slot| (is_loopback(hosts[slot.place]), slot.place));
        let master = planned.slots.first().map(|slot| self.free_endpoint(hosts[slot.place].into()));
        let count = count(planned.slots.len());
        (0..count).map(|index| Task { index, count, attempt, master: master.clone() }).collect()
    }

    /// The ports are taken in turn, so that a port is not used again while its last process still stops.
    pub(crate) fn free_endpoint(&self, host: Arc<str>) -> Endpoint {
        // Two clusters on one machine begin at different ports.
        let offset = self.state.cluster.map_or(0, |cluster| cluster.0.as_u64_pair().0);
        let turn = offset.wrapping_add(self.state.counters.allocation) % u64::from(PORTS);
        let turn = u16::try_from(turn).expect("it is below the number of ports");
        let endpoint = |step| Endpoint { host: host.clone(), port: FIRST_PORT + (turn + step) % PORTS };
        let is_free = |endpoint: &Endpoint| {
            let mut from = self.state.indexes.masters.range((endpoint.clone(), AllocationId(Uuid::nil()))..);
            from.next().is_none_or(|(used, _)| used != endpoint)
        };
        (0..PORTS).map(endpoint).find(is_free).unwrap_or_else(|| endpoint(0))
    }
}

fn needs_keep_for(work: &WorkSpec) -> bool {
    work.launch.is_some() && work.on_disconnect.is_none_or(|terms| terms.keep_for_ms == 0 && !terms.replace)
}

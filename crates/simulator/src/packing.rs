//! Measures how densely a strategy packs devices, by the protocol of Weng et al., USENIX ATC 2023.
//!
//! Nodes and jobs are shuffled, and jobs drawn with replacement follow. They arrive one by one, never leave
//! and are not retried. The figure is the share of the devices that is allocated when the demand reaches all
//! of them.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use slotkeeper_scheduler::{Registry, SlotRequest};
use slotkeeper_state::check::Room;
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::state::DEFAULT_QUEUE;
use slotkeeper_state::{
    AllocationMode, Command, Constraint, JobId, LogicalTime, QueueName, Requirement, State, WorkSpec, limits,
};

use crate::cluster::{Cluster, Configuration};
use crate::replay::ReplayError;
use crate::trace::{JOBS_MAX, Job, NodeGroup, Trace};

/// The result of one configuration over all seeds.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Packing {
    /// The configuration's name.
    pub configuration: String,
    /// The mean of `allocated_by_seed`.
    pub allocated: f64,
    /// For each seed, the share of the devices that is allocated at the end.
    pub allocated_by_seed: Vec<f64>,
    /// Jobs that arrived, over all seeds.
    pub arrived: u64,
    /// Those that were refused.
    pub refused: u64,
    /// Those that were refused although the fleet had room for them. Jobs with `spread_by` are not checked.
    pub refused_with_room: u64,
}

/// Fills the fleet of `trace` once for each seed.
///
/// # Errors
/// See [`ReplayError`]; also if the fleet or the jobs have no devices.
pub fn pack(
    trace: &Trace,
    configuration: &Configuration,
    registry: &Registry,
    seeds: impl IntoIterator<Item = u64>,
) -> Result<Packing, ReplayError> {
    let offered: u64 = trace
        .nodes
        .iter()
        .map(|group| u64::from(group.count) * group.devices.len() as u64 * u64::from(WHOLE_DEVICE))
        .sum();
    let wanted: u64 = trace.jobs.iter().map(demand).sum();
    if offered == 0 || wanted == 0 {
        return Err(ReplayError::NothingRan("packing needs nodes and jobs with devices".to_owned()));
    }
    if offered.div_ceil(wanted).saturating_mul(trace.jobs.len() as u64) > JOBS_MAX as u64 {
        return Err(ReplayError::NothingRan(format!(
            "more than {JOBS_MAX} such jobs are needed to fill the fleet"
        )));
    }
    let mut packing = Packing { configuration: configuration.name.clone(), ..Packing::default() };
    for seed in seeds {
        let mut random = StdRng::seed_from_u64(seed);
        let each = |group: &NodeGroup| {
            std::iter::repeat_n(NodeGroup { count: 1, ..group.clone() }, group.count as usize)
        };
        let mut nodes: Vec<_> = trace.nodes.iter().flat_map(each).collect();
        let mut jobs: Vec<&Job> = trace.jobs.iter().collect();
        nodes.shuffle(&mut random);
        jobs.shuffle(&mut random);
        let drawn = std::iter::repeat_with(|| &trace.jobs[random.random_range(0..trace.jobs.len())]);
        let cluster = Cluster::new(configuration, registry, &nodes, LogicalTime(0))?;
        let allocated = packing.fill(cluster, jobs.into_iter().chain(drawn), offered)?;
        packing.allocated_by_seed.push(allocated as f64 / offered as f64);
    }
    packing.allocated =
        packing.allocated_by_seed.iter().sum::<f64>() / packing.allocated_by_seed.len().max(1) as f64;
    Ok(packing)
}

/// Thousandths of devices, of all kinds and slots.
fn demand(job: &Job) -> u64 {
    job.devices.0.values().copied().map(u64::from).sum::<u64>() * u64::from(job.desired)
}

impl Packing {
    /// Returns the thousandths of devices that are allocated.
    fn fill<'a>(
        &mut self,
        mut cluster: Cluster,
        jobs: impl Iterator<Item = &'a Job>,
        offered: u64,
    ) -> Result<u64, ReplayError> {
        let (mut arrived, mut allocated) = (0, 0);
        for (number, job) in jobs.enumerate() {
            // A strategy may spread the slots of one job, and the number of jobs is limited.
            let id = JobId::new(&format!("job-{}", number % limits::JOBS_MAX)).expect("the name is valid");
            let is_spread = job.constraints.iter().any(|rule| matches!(rule, Constraint::SpreadBy { .. }));
            if !cluster.state.jobs().contains_key(&id) {
                let queue = QueueName::new(DEFAULT_QUEUE).expect("the name is valid");
                let put = Command::PutJob {
                    id: id.clone(),
                    queue,
                    priority: 0,
                    job_master_id: None,
                    lease_ms: None,
                    details: Default::default(),
                    takeover: None,
                };
                cluster.apply(put).map_err(|error| ReplayError::NothingRan(error.to_string()))?;
            }
            let Requirement { profile, rules, work, desired: slots, .. } = job.requirement();
            let work = work.map(|work| Arc::new(WorkSpec { is_ranked: false, ..WorkSpec::clone(&work) }));
            let request = SlotRequest {
                job: id,
                job_master_id: None,
                slots,
                profile,
                mode: AllocationMode::AllOrNothing,
                rules,
                wait_ms: 0,
                work,
            };
            self.arrived += 1;
            if cluster.request(request).map_err(|error| refused(job, error))? {
                allocated += demand(job);
            } else {
                self.refused += 1;
                self.refused_with_room += u64::from(!is_spread && has_room(&cluster.state, job));
            }
            arrived += demand(job);
            if arrived >= offered {
                break;
            }
        }
        Ok(allocated)
    }
}

fn refused(job: &Job, rejection: slotkeeper_state::Rejection) -> ReplayError {
    match rejection {
        slotkeeper_state::Rejection::InvalidCommand { .. } => {
            ReplayError::NothingRan(format!("line {}: {rejection}", job.line))
        }
        rejection => ReplayError::Decision(rejection),
    }
}

/// Asks each TaskManager's record, and so does not depend on the scheduler or its index.
fn has_room(state: &State, job: &Job) -> bool {
    let admitted = state
        .task_managers()
        .iter()
        .filter(|(id, known)| job.constraints.iter().all(|rule| rule.admits(id, &known.labels)));
    let slots = admitted.map(|(_, known)| {
        Room::for_task_manager(known)
            .slots_possible(job.profile.as_ref())
            .min(known.status.device_room.slots_possible(&job.devices))
    });
    slots.fold(0, u32::saturating_add) >= job.desired
}

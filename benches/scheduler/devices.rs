//! Decisions of `least_fragmentation` while a fleet with GPUs fills, until the demand reaches all of them.
//!
//! The time includes learning and the explanation of a refusal, but not `apply`.

use std::sync::Arc;
use std::time::Duration;

use hdrhistogram::Histogram;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use slotkeeper_scheduler::{Registry, Scheduler, SlotRequest};
use slotkeeper_state::*;

use crate::fleet::{Mix, apply, decide, fleet, name};

pub const FLEETS: [u32; 2] = [1_213, 12_130];
/// Model, GPUs, cores and GiB. TaskManagers take them in turn.
const NODES: [(&str, u32, u64, u64); 7] = [
    ("a", 8, 96, 384),
    ("b", 2, 64, 512),
    ("a", 8, 96, 384),
    ("b", 2, 64, 512),
    ("a", 8, 96, 384),
    ("c", 2, 16, 128),
    ("d", 4, 48, 384),
];
/// Thousandths of GPUs, each with its weight.
const SIZES: [(u32, u32); 9] =
    [(0, 130), (150, 20), (250, 30), (330, 50), (470, 100), (650, 40), (800, 130), (1_000, 490), (8_000, 10)];

fn host(cpu_millis: u64, gib: u64) -> ResourceProfile {
    ResourceProfile::from_plain([cpu_millis, gib << 30, 0, 0, 0])
}

fn gpu_fleet(size: u32) -> (State, u32) {
    let (mut state, mut offered) = (fleet(0, Mix::Zones), 0);
    for (number, (model, gpus, cores, gib)) in (0..size).zip(NODES.into_iter().cycle()) {
        let devices = (0..gpus).map(|id| Device { kind: name("gpu"), id: name(&id.to_string()) }).collect();
        let command = Command::RegisterTaskManager {
            id: TaskManagerId::new(&format!("tm-{number:06}")).unwrap(),
            session: TaskManagerSession::new("session").unwrap(),
            address: Arc::from("localhost:1"),
            offer: Offer::Dynamic { total: host(cores * 1000, gib), slot_profile: host(1000, 1) },
            labels: Labels::from([(name("model"), model.to_owned())]),
            capabilities: Capabilities { devices, ..Capabilities::default() },
            resumes: None,
            launchers: Default::default(),
            problem: None,
        };
        assert!(apply(&mut state, command).result.is_ok());
        offered += gpus * 1000;
    }
    (state, offered)
}

fn request(random: &mut StdRng) -> (SlotRequest, u32) {
    let millis = SIZES.choose_weighted(random, |(_, weight)| *weight).unwrap().0;
    let scale = u64::from(if millis == 0 { 1000 } else { millis });
    let profile =
        host(scale * random.random_range(4..=12), (scale * random.random_range(1..=4) * 12).div_ceil(1000));
    let values = vec![NODES.choose(random).unwrap().0.to_owned()];
    let model = Constraint::Label { label: name("model"), operator: LabelOperator::In, values };
    let constraints =
        ((1..=1000).contains(&millis) && random.random_bool(0.1)).then_some(model).into_iter().collect();
    let work = WorkSpec { devices: DeviceDemand([(name("gpu"), millis)].into()), ..WorkSpec::default() };
    let request = SlotRequest {
        job: JobId::new("job").unwrap(),
        job_master_id: None,
        slots: 1,
        profile: Some(profile),
        mode: AllocationMode::AllOrNothing,
        rules: PlacementRules {
            constraints,
            strategy: "least_fragmentation".parse().ok(),
            ..PlacementRules::default()
        },
        wait_ms: 0,
        work: (millis > 0).then(|| Arc::new(work)),
    };
    (request, millis)
}

pub fn measure(size: u32) {
    let (mut state, offered) = gpu_fleet(size);
    let mut scheduler = Scheduler::new(Registry::default(), &state);
    let mut times = [(); 3].map(|()| Histogram::<u64>::new(3).unwrap());
    let (mut random, mut arrived) = (StdRng::seed_from_u64(1), 0);
    while arrived < offered {
        let (request, millis) = request(&mut random);
        arrived += millis;
        let (took, is_granted) = decide(&mut state, &mut scheduler, request);
        for case in [0, if is_granted { 1 } else { 2 }] {
            times[case].record(u64::try_from(took.as_nanos()).unwrap()).unwrap();
        }
    }
    let free = state.indexes().capacity().free().get(&Resource::Extended(name("gpu.millidevices")));
    println!(
        "{size:>7}  least_fragmentation: {:.2} % of the GPUs allocated",
        100.0 - 100.0 * free as f64 / f64::from(offered)
    );
    for (case, times) in ["decisions", "grants", "refusals"].into_iter().zip(times) {
        let at = |quantile| Duration::from_nanos(times.value_at_quantile(quantile));
        println!(
            "{size:>7}  least_fragmentation: p50 {:.1?}, p99 {:.1?} over {} {case}",
            at(0.5),
            at(0.99),
            times.len()
        );
    }
}

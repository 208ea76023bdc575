//! Times the scheduler's decisions, without consensus.
//!
//! `cargo bench --bench scheduler [-- SIZE...]` uses 100 to 100,000 TaskManagers of 16 slots, or the given
//! numbers of them. Two options select other loads:
//!
//! - `--sharing`: the fair order with many queues and waiting jobs.
//! - `--devices`: `least_fragmentation` on 1,213 and 12,130 TaskManagers with GPUs.

mod devices;
mod fleet;
mod sharing;

use std::time::Instant;

use slotkeeper_scheduler::{Registry, Scheduler, SlotRequest};
use slotkeeper_state::*;

use self::fleet::{Mix, SLOTS, cpu, decide, declare, fleet, name, request};

const FLEETS: [u32; 4] = [100, 1_000, 10_000, 100_000];
const STRATEGIES: [&str; 3] = ["any_fit", "least_utilization", "most_utilization"];

/// The allocator that the server uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let has = |flag: &str| std::env::args().any(|word| word == flag);
    let given: Vec<u32> = std::env::args().filter_map(|word| word.parse().ok()).collect();
    let sizes = |usual: &[u32]| if given.is_empty() { usual.to_vec() } else { given.clone() };
    if has("--sharing") {
        sharing::measure();
    } else if has("--devices") {
        sizes(&devices::FLEETS).into_iter().for_each(devices::measure);
    } else {
        println!("{:>7}  {:44} {:>10} {:>10}", "fleet", "decision", "p50", "p99");
        sizes(&FLEETS).into_iter().for_each(measure);
    }
}

fn measure(size: u32) {
    let state = fleet(size, Mix::Zones);
    for strategy in STRATEGIES {
        plain(size, strategy, &state);
    }
    constrained(size, &fleet(size, Mix::OwnLabels));
    fragmented(size, &fleet(size, Mix::Fragmented));
    all_at_once(size, &state);
    lost_task_manager(size, &state);
}

/// Decides `request` `count` times on a copy of `state`, and prints one row.
fn row(size: u32, case: &str, state: &State, request: &SlotRequest, count: u32) {
    let mut state = state.clone();
    let mut scheduler = Scheduler::new(Registry::default(), &state);
    let mut decisions: Vec<_> =
        (0..count.max(1)).map(|_| decide(&mut state, &mut scheduler, request.clone())).collect();
    decisions.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent: usize| decisions[decisions.len() * percent / 100].0);
    let granted = decisions.iter().filter(|(_, is_granted)| *is_granted).count();
    println!("{size:>7}  {case:44} {p50:>10.1?} {p99:>10.1?}  {granted} of {} granted", decisions.len());
}

fn plain(size: u32, strategy: &str, state: &State) {
    let slots = size * SLOTS;
    // At most half of the fleet is taken, so that every decision finds room.
    let count = |each: u32, most: u32| (slots / 2 / each).min(most);
    row(size, &format!("1 slot, {strategy}"), state, &request(1, strategy), count(1, 2_000));
    if slots >= 2_000 {
        row(size, &format!("1,000 slots, {strategy}"), state, &request(1_000, strategy), count(1_000, 20));
    }
    let mut gang = request(60, strategy);
    gang.rules.constraints = vec![Constraint::SpreadBy { label: name("zone"), per_value_max: 1_000_000 }];
    row(size, &format!("gang of 60 over zones, {strategy}"), state, &gang, count(60, 100));
}

fn constrained(size: u32, state: &State) {
    let label = |text: &str, operator, values: &[&str]| Constraint::Label {
        label: name(text),
        operator,
        values: values.iter().map(|value| (*value).to_owned()).collect(),
    };
    let mut zone = request(1, "least_utilization");
    zone.rules.constraints = vec![label("zone", LabelOperator::Equal, &["z1"])];
    row(size, "1 slot, one zone, own labels", state, &zone, 200);
    let mut rack = request(1, "least_utilization");
    rack.rules.constraints = vec![
        label("zone", LabelOperator::In, &["z0", "z1"]),
        label("rack", LabelOperator::In, &["rack-0", "rack-1"]),
        label("host", LabelOperator::NotIn, &["host-1", "host-2"]),
    ];
    row(size, "1 slot, zone and rack and not host", state, &rack, 200);
}

fn fragmented(size: u32, state: &State) {
    for strategy in STRATEGIES {
        let large = SlotRequest { profile: Some(cpu(15_500)), ..request(1, strategy) };
        row(size, &format!("1 large slot, fragmented, {strategy}"), state, &large, (size / 4).min(200));
    }
    let too_large = SlotRequest { profile: Some(cpu(900_000)), ..request(1, "least_utilization") };
    row(size, "refusal with reasons, fragmented", state, &too_large, 20);
}

/// One job declares every slot of the fleet.
fn all_at_once(size: u32, state: &State) {
    let mut state = state.clone();
    let wanted = size * SLOTS;
    let requirements: Vec<_> =
        (0..wanted.div_ceil(100_000)).map(|index| ((wanted - index * 100_000).min(100_000), None)).collect();
    declare(&mut state, "job", &requirements);
    let mut scheduler = Scheduler::new(Registry::default(), &state);
    let begin = Instant::now();
    sharing::settle(&mut state, &mut scheduler);
    let rate = state.allocations().len() as f64 / begin.elapsed().as_secs_f64();
    println!("{size:>7}  {:44} {rate:>10.0} slots/s, decided and applied", "all slots at once");
}

/// A TaskManager with declared slots expires, and the scheduler replaces them.
fn lost_task_manager(size: u32, state: &State) {
    let mut state = state.clone();
    declare(&mut state, "job", &[((size * SLOTS / 2).min(100_000), None)]);
    let mut scheduler = Scheduler::new(Registry::default(), &state);
    sharing::settle(&mut state, &mut scheduler);
    let holder = state.allocations().iter().next().map(|(_, allocation)| allocation.task_manager.clone());
    let id = holder.expect("half of the fleet is taken");
    let epoch = state.task_managers().get(&id).expect("it holds a slot").epoch;
    let begin = Instant::now();
    sharing::observed(&mut state, &mut scheduler, Command::ExpireTaskManager { id, epoch });
    sharing::settle(&mut state, &mut scheduler);
    println!("{size:>7}  {:44} {:>10.1?} decided and applied", "lost TaskManager replaced", begin.elapsed());
}

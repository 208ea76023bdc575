//! Decisions of the `Scheduler` on a full fleet: 1,000 queues, 10,000 waiting jobs and 10,000 TaskManagers.
//!
//! Each step releases one slot, and times the scheduler until it is idle again, without `apply`.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use slotkeeper_scheduler::{Blocklist, Decision, Registry, Scheduler};
use slotkeeper_state::*;

use crate::fleet::{Mix, apply, declare, fleet};

const QUEUES: u32 = 1_000;
const JOBS: u32 = 10_000;
const TASK_MANAGERS: u32 = 10_000;
const STEPS: usize = 20_000;

/// Applies a command, and returns the time that the scheduler takes to observe it.
pub fn observed(state: &mut State, scheduler: &mut Scheduler, command: Command) -> Duration {
    let mut round = state.begin_round(state.session(), state.now());
    assert!(state.apply_step(&mut round, &Step::new(None, command)).result.is_ok());
    let events = state.end_round(round).events;
    let begin = Instant::now();
    scheduler.observe(state, &events);
    begin.elapsed()
}

/// Applies decisions until there is none, and returns the scheduler's time.
pub fn settle(state: &mut State, scheduler: &mut Scheduler) -> Duration {
    let (blocklist, mut took) = (Blocklist::default(), Duration::ZERO);
    loop {
        let begin = Instant::now();
        let decision = scheduler.next(state, &blocklist, state.now(), &mut { u32::MAX });
        took += begin.elapsed();
        let Some(Decision::Commands(_, commands)) = decision else { return took };
        took += commands.into_iter().map(|command| observed(state, scheduler, command)).sum::<Duration>();
    }
}

pub fn measure() {
    for (shape, parents) in [("flat", 0), ("two levels", 30)] {
        let mut state = crowded(parents);
        let mut scheduler = Scheduler::new(Registry::default(), &state);
        settle(&mut state, &mut scheduler);
        let held: Vec<_> = state.allocations().iter().map(|(id, held)| (*id, held.job.clone())).collect();
        let mut times = Histogram::<u64>::new(3).unwrap();
        // A stride that is coprime to the count visits each allocation at most once.
        for (id, job) in (0..STEPS).map(|step| held[step * 7_919 % held.len()].clone()) {
            let took = observed(&mut state, &mut scheduler, Command::Release { job, allocations: vec![id] })
                + settle(&mut state, &mut scheduler);
            times.record(u64::try_from(took.as_nanos()).unwrap()).unwrap();
        }
        assert_eq!(state.allocations().len(), held.len(), "every released slot is granted again");
        let at = |quantile| Duration::from_nanos(times.value_at_quantile(quantile));
        println!(
            "{QUEUES} queues, {shape}: p50 {:.1?}, p99 {:.1?} over {STEPS} decisions",
            at(0.5),
            at(0.99)
        );
    }
}

/// A fleet for which twice its slots are wanted, by jobs spread evenly over the leaves.
fn crowded(parents: u32) -> State {
    let mut state = fleet(TASK_MANAGERS, Mix::Zones);
    let name = |number: u32| QueueName::new(&format!("queue-{number}")).unwrap();
    let queue = |number: u32| {
        let parent = number.checked_rem(parents).filter(|_| number >= parents).map(name);
        let policy = QueuePolicy {
            parent,
            weight: 1 + number % 3,
            ordering: JobOrdering::Fair,
            ..QueuePolicy::default()
        };
        (name(number), QueueConfig { policy, ..QueueConfig::default() })
    };
    // The default queue is the thousandth.
    let change = QueueChange { put: (0..QUEUES - 1).map(queue).collect(), ..QueueChange::default() };
    assert!(apply(&mut state, Command::ChangeQueues(change)).result.is_ok());
    for number in 0..JOBS {
        let (job, queue) = (format!("job-{number}"), name(parents + number % (QUEUES - 1 - parents)));
        apply(
            &mut state,
            Command::PutJob {
                id: JobId::new(&job).unwrap(),
                queue,
                priority: 0,
                job_master_id: None,
                lease_ms: None,
                details: Default::default(),
                takeover: None,
            },
        );
        declare(&mut state, &job, &[(32, None)]);
    }
    state
}

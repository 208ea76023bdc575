//! The domain simulation: state, scheduler and leader over an ideal log.

use slotkeeper_leader::{Leader, LeaderDeps};
use slotkeeper_raft::replica::Replica;
use slotkeeper_scheduler::Registry;
use slotkeeper_telemetry::Metrics;

use crate::calls::Server;
use crate::ideal_log::IdealLog;
use crate::sharing_rules::Case;
use crate::tally::{self, Effect};
use crate::trace;
use crate::world::World;

pub const PLACES: usize = 3;
const TROUBLE_MS: u64 = 20_000;
const BRIEF_TROUBLE_MS: u64 = 3_000;

/// The minimum count of each fault effect in 500 seeds, or in 4,500 brief ones.
pub const EFFECTS: [(Effect, u64); 31] = [
    (Effect::PartialList, 250),
    (Effect::CorrectedDate, 250),
    (Effect::PackedJob, 25),
    (Effect::NamedJob, 250),
    (Effect::LateStart, 10),
    (Effect::PinnedImage, 5),
    (Effect::TaskSucceeded, 25),
    (Effect::GangStopped, 5),
    (Effect::SupersededKey, 100),
    (Effect::AdoptedWork, 25),
    (Effect::UnreachableWorkEnded, 10),
    (Effect::AwaitedStop, 5),
    (Effect::Crash, 750),
    (Effect::Pause, 750),
    (Effect::ClockJump, 750),
    (Effect::LeaderChange, 750),
    (Effect::ClosedTaskManager, 75),
    (Effect::LimitedQueue, 100),
    (Effect::FailedStart, 150),
    (Effect::OtherOffer, 150),
    (Effect::MaxDuration, 50),
    (Effect::SharedDevice, 50),
    (Effect::Sharing(Case::AtMaximum), 50),
    (Effect::Sharing(Case::ContestedGrant), 25),
    (Effect::Sharing(Case::AtBorrowingLimit), 50),
    (Effect::Sharing(Case::AtLendingLimit), 50),
    (Effect::Sharing(Case::Reclaim), 25),
    (Effect::Sharing(Case::PriorityPreemption), 50),
    (Effect::Sharing(Case::NeededVictims), 50),
    (Effect::Sharing(Case::GangGranted), 50),
    (Effect::Sharing(Case::GangPreempted), 10),
];

pub struct Domain {
    pub world: World,
    log: IdealLog,
    /// When each crashed node restarts.
    back_at_ms: [Option<u64>; PLACES],
    elect_at_ms: Option<u64>,
}

pub fn run(seed: u64) -> String {
    run_for(seed, TROUBLE_MS)
}

/// Like [`run`] with a short fault phase, which covers more startups and recoveries in the same time.
pub fn run_briefly(seed: u64) -> String {
    // Avoids the seeds of the long runs.
    run_for(seed + (1 << 32), BRIEF_TROUBLE_MS)
}

fn run_for(seed: u64, trouble_ms: u64) -> String {
    let mut world = World::new(seed, PLACES);
    // Every other seed, whatever its lowest bits choose in `World::new`.
    if seed.count_ones() % 2 == 1 {
        world.share_the_fleet();
    } else if seed.is_multiple_of(5) {
        world.compete_for_the_quota();
    }

    let mut domain = Domain::new(world);
    while domain.world.now_ms < trouble_ms {
        domain.trouble();
        domain.step();
    }
    domain.calm_down();
    let Domain { mut world, log, mut elect_at_ms, .. } = domain;
    world.heal(|world| {
        step(world, &log, &mut elect_at_ms);
        Ok(())
    });
    format!(
        "{} ms, {} records, {} writes acknowledged",
        world.now_ms,
        world.oracle.records,
        world.acknowledged()
    )
}

fn step(world: &mut World, log: &IdealLog, elect_at_ms: &mut Option<u64>) {
    if elect_at_ms.take_if(|at_ms| *at_ms <= world.now_ms).is_some() {
        let running: Vec<usize> = (0..PLACES).filter(|place| world.servers[*place].is_some()).collect();
        match running.is_empty() {
            true => *elect_at_ms = Some(world.now_ms + 100),
            false => log.elect(*world.draw.one_of(&running)),
        }
    }
    log.tick(world.now_ms, &mut world.oracle);
    world.run_servers();
    world.run_the_others();
}

impl Domain {
    pub fn new(mut world: World) -> Self {
        let log = IdealLog::new(PLACES, world.draw.fork());
        let mut domain = Self { world, log, back_at_ms: [None; PLACES], elect_at_ms: Some(5) };
        for place in 0..PLACES {
            domain.boot(place);
        }
        domain
    }

    /// Crashes every server for this time.
    pub fn outage(&mut self, for_ms: u64) {
        for place in 0..PLACES {
            if self.world.servers[place].is_some() {
                self.crash(place);
            }
            self.back_at_ms[place] = Some(self.world.now_ms + for_ms);
        }
    }

    pub fn step(&mut self) {
        step(&mut self.world, &self.log, &mut self.elect_at_ms);
    }

    /// A node begins from the log, or from a snapshot of what the log led to.
    fn boot(&mut self, place: usize) {
        let world = &mut self.world;
        let replica = Replica::new();
        let applied = world.draw.index(self.log.committed() + 1);
        for payload in self.log.records(applied) {
            replica.apply(&payload).unwrap();
        }
        let replica = if world.draw.percent(50) {
            let restored = Replica::new();
            restored.install(&replica.snapshot().encode().unwrap()).expect("a snapshot can be read back");
            restored
        } else {
            replica
        };
        trace::note(&format!("server {place} begins with {applied} records"));
        let machine = world.switch_on();
        let log = self.log.boot(place, replica.clone(), applied);
        let deps = LeaderDeps {
            log: log.clone(),
            replica: replica.clone(),
            clock: machine.clock(),
            strategies: Registry::default(),
            metrics: Metrics::new(),
        };
        let options = world.leader_options();
        let (leader, _task) = machine.within(|| Leader::start(deps, options));
        world.servers[place] = Some(Server { machine, leader, replica, log, consensus: None });
    }

    fn crash(&mut self, place: usize) {
        trace::note(&format!("server {place} crashes"));
        tally::saw(Effect::Crash);
        if self.log.leader() == Some(place) {
            self.elect_at_ms = Some(self.world.now_ms + self.world.draw.within(150..=1_500));
        }
        self.log.crash(place);
        self.world.servers[place] = None;
        self.world.paused[place] = None;
        self.back_at_ms[place] = Some(self.world.now_ms + self.world.draw.within(5..=3_000));
    }

    pub fn trouble(&mut self) {
        self.world.trouble_outside();
        self.come_back();
        let draw = &mut self.world.draw;
        if draw.in_ten_thousand(3) {
            self.elect_at_ms = Some(self.world.now_ms);
        }
        if draw.in_ten_thousand(4) {
            let place = draw.index(PLACES);
            if self.world.servers[place].is_some() {
                self.crash(place);
            }
        }
        if self.world.draw.in_ten_thousand(4) {
            let (place, for_ms) = (self.world.draw.index(PLACES), self.world.draw_pause_ms());
            self.world.pause(place, for_ms);
        }
    }

    fn come_back(&mut self) {
        for place in 0..PLACES {
            if self.back_at_ms[place].take_if(|at_ms| *at_ms <= self.world.now_ms).is_some() {
                self.boot(place);
            }
        }
    }

    pub fn calm_down(&mut self) {
        for place in 0..PLACES {
            if self.back_at_ms[place].take().is_some() {
                self.boot(place);
            }
        }
        self.world.calm_down();
        self.elect_at_ms =
            self.elect_at_ms.or_else(|| self.log.leader().is_none().then_some(self.world.now_ms));
    }
}

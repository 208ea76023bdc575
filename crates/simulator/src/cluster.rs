//! A state and its scheduler, without consensus: each command is one round.

use slotkeeper_api::capacity::queues::ChangeQueues;
use slotkeeper_api::cluster::settings::SettingsChange;
use slotkeeper_api::convert;
use slotkeeper_scheduler::solver::{QUESTION_TIME, TimedSolver};
use slotkeeper_scheduler::{Blocklist, Decision, Outlook, Registry, Scheduler, SlotRequest};
use slotkeeper_state::{
    Capabilities, ClusterId, Command, Device, Event, FeatureLevel, Labels, LogicalTime, Offer, PoolCommand,
    Record, Rejection, Round, SessionStart, SettingsPatch, State, TaskManagerId, TaskManagerSession, limits,
};

use crate::pools::Pools;
use crate::replay::ReplayError;
use crate::trace::NodeGroup;

/// The policy under which a trace is replayed.
#[derive(Debug, Clone, Default)]
pub struct Configuration {
    /// Its name in reports.
    pub name: String,
    /// The queue tree.
    pub queues: ChangeQueues,
    /// The strategy and the other settings of the scheduler.
    pub settings: SettingsChange,
    /// The pools, whose workers join the trace's fleet.
    pub pools: Pools,
    /// With pools: the price of one job that waits for an hour.
    pub wait_cost_per_hour: f64,
}

pub(crate) struct Cluster {
    pub(crate) state: State,
    /// How many were applied.
    pub(crate) commands: u64,
    scheduler: Scheduler,
    blocklist: Blocklist,
}

impl Configuration {
    /// Checks the queues, settings and pools as a server would, without a replay.
    ///
    /// # Errors
    /// The first that a server would refuse.
    pub fn check(&self, registry: &Registry) -> Result<(), ReplayError> {
        Cluster::new(self, registry, &[], LogicalTime(0)).map(drop)
    }

    fn commands(&self, registry: &Registry, state: &State) -> Result<[Command; 2], String> {
        let patch = convert::settings_patch(self.settings.clone());
        registry.requested(patch.strategy.as_ref(), state.settings()).map_err(|error| error.to_string())?;
        let (strategy, scheduling) = (patch.strategy.clone(), patch.scheduling.clone());
        let usage_half_life_ms = patch.usage_half_life_ms;
        if patch != (SettingsPatch { strategy, scheduling, usage_half_life_ms, ..SettingsPatch::default() }) {
            return Err(
                "only the settings of the strategy, preemption, reservations and past use are simulated"
                    .to_owned(),
            );
        }
        let mut queues =
            convert::queues::queue_change(self.queues.clone()).map_err(|error| error.to_string())?;
        for (_, queue) in &queues.put {
            registry
                .requested(queue.policy.strategy.as_ref(), state.settings())
                .map_err(|error| error.to_string())?;
        }
        // A file for `queues apply` may delete queues that this cluster never had.
        queues.delete.retain(|name| state.queues().contains_key(name));
        Ok([Command::ChangeSettings(patch), Command::ChangeQueues(queues)])
    }
}

impl Cluster {
    pub(crate) fn new(
        configuration: &Configuration,
        registry: &Registry,
        nodes: &[NodeGroup],
        at: LogicalTime,
    ) -> Result<Self, ReplayError> {
        let mut state = State::new();
        let start = SessionStart { cluster: ClusterId(uuid::Uuid::from_u128(1 << 64)), node_id: 1, at };
        state.apply(&Record::Found(FeatureLevel::NEWEST, start));
        for command in configuration.commands(registry, &state).map_err(ReplayError::Configuration)? {
            apply(&mut state, command).map_err(|error| ReplayError::Configuration(error.to_string()))?;
        }
        for (name, config) in configuration.pools.configs().map_err(ReplayError::Configuration)? {
            apply(&mut state, Command::Pool(PoolCommand::Put(name.clone(), config)))
                .map_err(|error| ReplayError::Configuration(format!("pool `{name}`: {error}")))?;
        }
        let each = nodes.iter().flat_map(|group| std::iter::repeat_n(group, group.count as usize));
        for (number, group) in each.enumerate() {
            let id = TaskManagerId::new(&format!("tm-{number:06}")).expect("the name is valid");
            apply(&mut state, registration(id, group.offer.clone(), group.labels.clone(), &group.devices))
                .map_err(ReplayError::Fleet)?;
        }
        let scheduler = Scheduler::new(registry.clone(), &state).with_solver();
        Ok(Self { state, commands: 0, scheduler, blocklist: Blocklist::default() })
    }

    pub(crate) fn apply(&mut self, command: Command) -> Result<Vec<Event>, Rejection> {
        let events = apply(&mut self.state, command)?;
        self.commands += 1;
        self.scheduler.observe(&self.state, &events);
        Ok(events)
    }

    /// One round moves the state's clock by a limited step, so a long pause takes many.
    pub(crate) fn advance(&mut self, to: LogicalTime) {
        while self.state.now() < to {
            let at = to.min(self.state.now().after(limits::TIME_STEP_MAX_MS));
            let round = self.state.begin_round(self.state.session(), at);
            self.state.end_round(round);
        }
    }

    pub(crate) fn decide(&mut self) -> Option<Decision> {
        let now = self.state.now();
        loop {
            if let Some(decision) = self.scheduler.next(&self.state, &self.blocklist, now, &mut { u32::MAX })
            {
                return Some(decision);
            }
            let question = self.scheduler.take_question(&self.state, &self.blocklist, now)?;
            self.scheduler.advise(question.answer(&TimedSolver::new(QUESTION_TIME)));
        }
    }

    /// Decides a request that does not wait, and tells whether it is granted. No other demand may wait.
    pub(crate) fn request(&mut self, request: SlotRequest) -> Result<bool, Rejection> {
        let ticket = self.scheduler.submit(&self.state, request, self.state.now());
        let Some(Decision::Answer(_, answer)) = self.decide() else {
            unreachable!("a request without a wait is answered")
        };
        let is_granted = !answer.placements.is_empty();
        if is_granted {
            self.apply(Command::Allocate(answer))?;
        }
        self.scheduler.withdraw(&self.state, ticket);
        Ok(is_granted)
    }

    pub(crate) fn outlook(&self) -> Outlook {
        self.scheduler.outlook(&self.state, &self.blocklist, self.state.now())
    }

    /// The next timer of the state or the scheduler.
    pub(crate) fn wake_at(&self) -> Option<LogicalTime> {
        self.state.due_at().into_iter().chain(self.scheduler.wake_at()).min()
    }
}

pub(crate) fn registration(id: TaskManagerId, offer: Offer, labels: Labels, devices: &[Device]) -> Command {
    let session = TaskManagerSession::new("simulated").expect("the name is valid");
    let (address, capabilities) =
        ("simulated".into(), Capabilities { devices: devices.to_vec(), ..Capabilities::default() });
    Command::RegisterTaskManager {
        id,
        session,
        address,
        offer,
        labels,
        capabilities,
        resumes: None,
        launchers: Default::default(),
        problem: None,
    }
}

fn apply(state: &mut State, command: Command) -> Result<Vec<Event>, Rejection> {
    let round = Round { session: state.session(), at: state.now(), steps: vec![command.into()] };
    let applied = state.apply(&Record::RoundAfter(state.revision(), round));
    match &*applied.outcomes[0].result {
        Ok(_) => Ok(applied.events),
        Err(rejection) => Err(rejection.clone()),
    }
}

//! The agent's event loop, which feeds messages and the time to the state machine in `slots`.
//!
//! - The lease is checked before a message is acted on, so an agent paused past its deadline stops work
//!   before it starts any.
//! - An answer extends the lease before it has any other effect. Launched work gets the new lease last, so
//!   that frozen work is thawed only if the answer still lists it.
//! - Under a new lease, nothing starts until the assignment list that came with it is applied.
//!
//! `contact` does the network I/O, and `runner` runs the hooks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use slotkeeper_api::capacity::task_managers::{HeartbeatAnswer, TaskManagerRegistered};
use slotkeeper_api::framework::allocations::Allocation;
use slotkeeper_base::logging::{info, warn};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::capacity::Amounts;
use crate::config::{AgentConfig, Surroundings};
use crate::contact::is_registration_lost;
use crate::end::{AgentEnd, LaunchedWork};
use crate::launch::Adopted;
use crate::lease::Lease;
use crate::message::{Message, Position};
use crate::runner::Runner;
use crate::slots::{AssignmentResult, Effect, OutageRules, Registration, Slots};
use crate::view::{AgentState, AgentView, slot_views};
use crate::work::Work;

/// The longest time between two lease checks. The clock can stop or jump (a suspended machine, a test), so
/// one long timer is not enough.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of the deregistration call.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long before the end of `leave_deadline` launched processes lose the rest of their grace.
const KILL_MARGIN: Duration = Duration::from_secs(1);

/// The agent's event loop.
pub(crate) struct Actor {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) surroundings: Surroundings,
    pub(crate) inbox: mpsc::Receiver<Message>,
    pub(crate) messages: mpsc::Sender<Message>,
    pub(crate) position: watch::Sender<Position>,
    pub(crate) view: watch::Sender<AgentView>,
    pub(crate) runner: Runner,
    /// The tasks that talk to the cluster.
    pub(crate) network_tasks: JoinSet<()>,
    /// The task that serves the local socket, if any.
    pub(crate) serving: JoinSet<()>,
    pub(crate) state: ActorState,
}

/// The mutable state of the event loop.
#[derive(Default)]
pub(crate) struct ActorState {
    slots: Slots,
    lease: Lease,
    /// The heartbeat timeout of the last registration, or zero before the first.
    timeout: Duration,
    /// Whether the lease was valid at the last check.
    has_lease: bool,
    leaving: Option<Leaving>,
    registrations: u64,
}

impl ActorState {
    pub(crate) fn new(
        config: &AgentConfig,
        devices: &[slotkeeper_api::capacity::devices::Device],
        outage_rules: OutageRules,
        adopted: Adopted,
    ) -> Self {
        let total = Amounts::total_of(&config.registration).with_devices(devices);
        let mut slots = Slots::new(total, outage_rules);
        slots.adopt(adopted);
        Self { slots, ..Self::default() }
    }
}

struct Leaving {
    /// The deadline for the work to stop.
    until: Instant,
    step: LeavingStep,
    end: AgentEnd,
    /// Whether the registration and the launched work stay for the next agent.
    detaches: bool,
}

/// What a leaving agent waits for, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeavingStep {
    /// Waits for its work to stop. The agent stays registered, so that slots in use are not granted again.
    Stopping,
    /// Waits for the cluster to accept the deregistration.
    Deregistering,
    /// The agent has left.
    Gone,
}

impl Actor {
    /// Runs until the agent has left.
    pub(crate) async fn run(mut self) -> AgentEnd {
        loop {
            self.advance_leaving();
            self.publish();
            if let Some(end) = self.end() {
                // Await the shutdown, so that the socket file is gone when the agent has ended.
                self.serving.shutdown().await;
                return end;
            }

            let now = self.surroundings.clock.now();
            let until_check = if self.state.has_lease {
                // The steps of a freeze need finer timing as the deadline nears.
                let remaining = self.state.lease.remaining(now);
                (remaining / 10).clamp(LEASE_CHECK_INTERVAL / 10, LEASE_CHECK_INTERVAL).min(remaining)
            } else {
                LEASE_CHECK_INTERVAL
            };
            tokio::select! {
                message = self.inbox.recv() => {
                    let message = message.expect("the loop itself holds a sender");
                    self.handle(message);
                    // Publishing walks all slots, so the messages that wait share one pass.
                    for _ in 0..self.inbox.len() {
                        let Ok(message) = self.inbox.try_recv() else { break };
                        self.handle(message);
                    }
                }
                () = tokio::time::sleep(until_check) => self.check_lease(),
            }
        }
    }

    fn handle(&mut self, message: Message) {
        let answered = self.extend_lease(&message);
        self.stop_without_lease();
        let effects = self.decide(message);
        self.runner.perform(effects);

        // Pass the notices before the lease, so that work is thawed under its current time limits.
        if let Some(launches) = &self.runner.launches
            && let Some(notices) = self.state.slots.notices()
        {
            launches.pass_notices(notices, |id| self.state.slots.may_be_wanted(id));
        }
        if let Some(answered) = answered {
            self.pass_lease_to_launched(answered);
        }
        self.start_with_lease();

        if let Some(launches) = &self.runner.launches {
            for id in self.state.slots.take_to_store() {
                launches.results.store_required(id);
            }
            launches.settle(|id| self.state.slots.may_be_wanted(id));
        }
    }

    /// If `message` is an answer that extends the lease, returns the version of the list that it was for.
    fn extend_lease(&mut self, message: &Message) -> Option<Registration> {
        let (sent_at, allowed, version) = match message {
            Message::Registered { sent_at, answer } => {
                self.state.timeout = Duration::from_millis(answer.heartbeat_timeout_ms);
                let version = Registration { epoch: answer.epoch.0, generation: answer.generation.0 };
                (sent_at, self.state.timeout, version)
            }
            Message::HeartbeatAnswered { registration, sent_at, answer } => {
                let version = Registration { epoch: registration.epoch, generation: answer.generation.0 };
                (sent_at, Duration::from_millis(answer.deadline_ms), version)
            }
            _ => return None,
        };
        self.state.lease.answered(*sent_at, allowed, self.surroundings.clock.now()).then_some(version)
    }

    /// Does nothing unless the slots have the list of `answered`, or a later one.
    fn pass_lease_to_launched(&self, answered: Registration) {
        let ActorState { slots, lease, .. } = &self.state;
        let has_list = slots
            .registration()
            .is_some_and(|own| own.epoch == answered.epoch && own.generation >= answered.generation);
        if has_list && let Some(launches) = &self.runner.launches {
            launches
                .renew_lease(|| lease.remaining(self.surroundings.clock.now()), |id| slots.may_be_wanted(id));
        }
    }

    /// Applies a message to the slots, and returns the starts and stops that follow from it.
    fn decide(&mut self, message: Message) -> Vec<Effect> {
        let slots = &mut self.state.slots;
        match message {
            Message::Registered { answer, .. } => self.registered(&answer),
            Message::HeartbeatAnswered { registration, answer, .. } => {
                self.heartbeat_answered(registration, &answer)
            }
            Message::Assigned { version, work } => self.apply_assignments(version, work),
            Message::RegistrationLost { epoch } => {
                slots.registration_lost(epoch);
                Vec::new()
            }
            Message::Reported { epoch, report, ends } => {
                slots.forget_ends(&ends);
                slots.reported(epoch, report);
                Vec::new()
            }
            Message::StartFinished { id, result } => {
                self.runner.forget_start(id);
                slots.start_finished(id, result)
            }
            Message::Ended { id, exit, details } => slots.ended(id, exit, details),
            Message::Uploaded { id, outcome } => {
                slots.uploaded(id, outcome);
                Vec::new()
            }
            Message::Expired { id } => slots.expired(id),
            Message::Displaced => self.displaced(),
            Message::StopFinished { id, result } => slots.stop_finished(id, result),
            // Adopted work waits for an agent with a corrected configuration.
            Message::RegistrationRefused(problem) => {
                let has_registered = self.state.registrations > 0;
                let launched = if has_registered { LaunchedWork::Stop } else { LaunchedWork::Keep };
                self.leave(AgentEnd::Refused(problem), launched)
            }
            Message::Leave => self.leave(AgentEnd::Left, LaunchedWork::Stop),
            Message::Detach => self.leave(AgentEnd::Left, LaunchedWork::Keep),
            Message::Deregistered => {
                if let Some(leaving) = &mut self.state.leaving {
                    leaving.step = LeavingStep::Gone;
                }
                Vec::new()
            }
        }
    }

    fn registered(&mut self, answer: &TaskManagerRegistered) -> Vec<Effect> {
        let registration = Registration { epoch: answer.epoch.0, generation: answer.generation.0 };
        info!(
            epoch = registration.epoch,
            generation = registration.generation,
            allocations = answer.allocations.len(),
            "registered"
        );

        self.state.registrations += 1;
        if self.state.registrations == 1
            && let Some(launches) = self.runner.launches.clone()
        {
            // A failure is harmless: the file then lists more sessions than it needs.
            tokio::task::spawn_blocking(move || launches.forget_earlier_sessions());
        }
        self.state.slots.registered(registration, to_work_list(&answer.allocations))
    }

    /// Kills all work after another agent took this id. The cluster has already ended this agent's
    /// allocations, so its lease is void.
    fn displaced(&mut self) -> Vec<Effect> {
        self.state.lease = Lease::default();
        self.state.has_lease = false;
        self.runner.halt_launched(Duration::MAX);
        self.state.slots.displaced()
    }

    fn heartbeat_answered(&mut self, sent: Registration, answer: &HeartbeatAnswer) -> Vec<Effect> {
        if answer.generation.0 < sent.generation {
            // A confirmed leader answered after the request arrived, so the state itself has gone back, as
            // after a restore. Only a new registration gives the current assignments.
            warn!(
                had = sent.generation,
                told = answer.generation.0,
                "the cluster went back; registering again"
            );
            self.state.slots.registration_lost(sent.epoch);
            return Vec::new();
        }

        match &answer.allocations {
            None => Vec::new(),
            Some(allocations) => {
                let version = Registration { epoch: sent.epoch, generation: answer.generation.0 };
                self.apply_assignments(version, to_work_list(allocations))
            }
        }
    }

    fn apply_assignments(&mut self, version: Registration, work: Vec<Work>) -> Vec<Effect> {
        match self.state.slots.apply_assignments(version, work) {
            AssignmentResult::Applied(effects) => effects,
            AssignmentResult::Refused => {
                info!(
                    epoch = version.epoch,
                    generation = version.generation,
                    "an out-of-date list of allocations is refused"
                );
                Vec::new()
            }
        }
    }

    fn check_lease(&mut self) {
        self.stop_without_lease();
        self.start_with_lease();
    }

    fn lease_holds(&self) -> bool {
        self.state.lease.holds(self.surroundings.clock.now())
    }

    /// Freezes or stops each piece of work when the lease and its `keep_for` are over.
    fn stop_without_lease(&mut self) {
        let now = self.surroundings.clock.now();
        if let Some(launches) = &self.runner.launches
            && self.state.lease.holds(now)
        {
            launches.halt_early(self.state.lease.remaining(now));
        }

        let Some(overdue) = self.state.lease.overdue(now) else { return };
        let effects = self.state.slots.fence(overdue);
        let had_lease = std::mem::take(&mut self.state.has_lease);
        if had_lease || !effects.is_empty() {
            let stopped = effects.len();
            let kept = self.state.slots.held().len();
            warn!(
                stopped,
                kept,
                "no heartbeat was answered in time: work is frozen or stopped, unless its keep_for lasts"
            );
        }

        self.runner.halt_launched(overdue);
        self.runner.perform(effects);
    }

    /// Lets work start when the lease holds again.
    fn start_with_lease(&mut self) {
        if !self.state.has_lease && self.lease_holds() {
            self.state.has_lease = true;
            let effects = self.state.slots.admit();
            self.runner.perform(effects);
        }
    }

    fn leave(&mut self, end: AgentEnd, launched: LaunchedWork) -> Vec<Effect> {
        if self.state.leaving.is_some() {
            return Vec::new();
        }

        let until = self.surroundings.clock.now() + self.config.leave_deadline;
        let detaches = launched == LaunchedWork::Keep && self.state.slots.prepare_to_detach();
        info!(slots = self.state.slots.held().len(), keeps_launched_work = detaches, "leaving");
        self.state.leaving = Some(Leaving { until, step: LeavingStep::Stopping, end, detaches });
        self.state.slots.leave()
    }

    /// Deregisters once the work has stopped or the deadline has passed.
    fn advance_leaving(&mut self) {
        let Some(leaving) = &mut self.state.leaving else { return };
        if leaving.step != LeavingStep::Stopping {
            return;
        }

        let registration = self.state.slots.registration();
        if registration.is_none() {
            // Stop the network tasks, so that a leaving agent does not register again.
            self.network_tasks.abort_all();
        }

        let now = self.surroundings.clock.now();
        if now + KILL_MARGIN >= leaving.until && !leaving.detaches {
            self.runner.halt_launched(Duration::MAX);
        }
        let is_past_deadline = now >= leaving.until;
        if self.state.slots.unfinished() > 0 && !is_past_deadline {
            return;
        }

        // Finish the uploads first, because this machine and its disk may be about to go.
        let may_upload = !is_past_deadline && !leaving.detaches && self.state.has_lease;
        if may_upload && let Some(launches) = &self.runner.launches {
            launches.results.start_last_uploads();
            if launches.results.is_uploading() {
                return;
            }
        }
        if may_upload && self.state.slots.has_unreported_results() {
            return;
        }

        if let Some(launches) = &self.runner.launches {
            launches.results.sync_before_exit();
        }
        self.network_tasks.abort_all();
        if let Some(Registration { epoch, .. }) = registration
            && !leaving.detaches
        {
            leaving.step = LeavingStep::Deregistering;
            self.deregister(epoch);
        } else {
            leaving.step = LeavingStep::Gone;
        }
    }

    fn deregister(&mut self, epoch: u64) {
        let client = self.surroundings.client.with_deadline(DEREGISTER_TIMEOUT);
        let messages = self.messages.clone();
        let id = self.config.registration.task_manager_id.to_string();
        self.network_tasks.spawn(async move {
            match client.leave_task_manager(&id, epoch).await {
                Ok(_) => info!(epoch, "deregistered"),
                Err(error) if is_registration_lost(&error) => {
                    info!(epoch, %error, "the registration was over already");
                }
                Err(error) => {
                    warn!(%error, "the cluster could not be told; it will find out when the lease runs out");
                }
            }
            let _ = messages.send(Message::Deregistered).await;
        }.boxed());
    }

    /// How the agent ended, if it has.
    fn end(&self) -> Option<AgentEnd> {
        let leaving = self.state.leaving.as_ref()?;
        if leaving.step != LeavingStep::Gone {
            return None;
        }

        let unstored = match &self.runner.launches {
            Some(launches) if !leaving.detaches => launches.results.report_unstored(),
            _ => 0,
        };
        let occupied = self.state.slots.unfinished() + unstored;
        Some(if occupied == 0 { leaving.end.clone() } else { AgentEnd::WorkRemains { slots: occupied } })
    }

    /// Publishes the current state to the network tasks and to the agent's view.
    fn publish(&self) {
        let slots = &self.state.slots;
        self.position.send_if_modified(|current| {
            let held = slots.accounted_for();
            let report = slots.report();
            let ends = slots.ends_beside(&report);
            let has_become_idle = held.is_empty() && !current.held.is_empty();
            let needs_heartbeat = has_become_idle || current.awaited_stops != slots.awaited_stops();
            let position = Position {
                registration: slots.registration(),
                report_delay: slots.report_delay(&report, &ends),
                ends,
                report,
                heartbeat_requests: current.heartbeat_requests + u64::from(needs_heartbeat),
                awaited_stops: slots.awaited_stops(),
                held,
                stuck: slots.stuck(),
                registrations: self.state.registrations,
            };

            let changed = *current != position;
            if changed {
                *current = position;
            }
            changed
        });

        let now = self.surroundings.clock.now();
        let lease_ends_at = self.state.has_lease.then(|| now + self.state.lease.remaining(now));
        self.view.send_modify(|view| {
            view.state = self.agent_state();
            view.epoch = slots.registration().map(|registration| registration.epoch);
            view.generation = slots.registration().map(|registration| registration.generation);
            view.lease_ends_at = lease_ends_at;
            view.slots = slot_views(slots);
        });
    }

    fn agent_state(&self) -> AgentState {
        let registered = self.state.slots.registration().is_some();
        match (&self.state.leaving, self.state.has_lease, registered) {
            (Some(_), _, _) => AgentState::Leaving,
            (None, true, true) => AgentState::Registered,
            (None, false, _) if self.state.timeout > Duration::ZERO => AgentState::Fenced,
            (None, _, _) => AgentState::Registering,
        }
    }
}

fn to_work_list(allocations: &[Allocation]) -> Vec<Work> {
    allocations.iter().map(Work::from).collect()
}

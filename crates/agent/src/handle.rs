//! Public handle to start, inspect and stop an agent.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use slotkeeper_api::capacity::devices::Device;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::workload::launchers::COMMAND_SIZE_LABEL;
use slotkeeper_api::workload::launchers::{COMMAND_AGENT_LABEL, LABELS_MAX};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::actor::{Actor, ActorState};
use crate::config::{AgentConfig, Surroundings};
use crate::contact::Contact;
use crate::end::AgentEnd;
use crate::health::{HealthCheck, Monitor};
use crate::hooks::{Hooks, NoHooks};
use crate::launch::{Adopted, LaunchConfig, LaunchSetupError, Launchers, Launches};
use crate::message::{Message, Position};
use crate::runner::Runner;
use crate::slots::OutageRules;
use crate::socket::ViewSocket;
use crate::view::AgentView;
use crate::work::GPU;

/// Messages that may wait for the loop; a task that finds it full waits.
const INBOX_LENGTH: usize = 256;

/// A running TaskManager.
pub struct Agent;

impl Agent {
    /// An agent without hooks, launchers or devices, to which the builder adds them.
    pub fn builder(config: AgentConfig, surroundings: Surroundings) -> AgentBuilder {
        AgentBuilder {
            devices: config.registration.devices.clone(),
            queues: config.registration.queues.clone(),
            config,
            surroundings,
            hooks: Arc::new(NoHooks),
            launch: None,
            health_check: None,
        }
    }
}

/// The parts of an agent that has not started yet.
#[must_use]
pub struct AgentBuilder {
    config: AgentConfig,
    surroundings: Surroundings,
    hooks: Arc<dyn Hooks>,
    launch: Option<LaunchConfig>,
    devices: Vec<Device>,
    queues: Vec<QueueName>,
    health_check: Option<HealthCheck>,
}

impl AgentBuilder {
    /// The hooks for allocations without `launch`.
    pub fn hooks(self, hooks: Arc<dyn Hooks>) -> Self {
        Self { hooks, ..self }
    }

    /// The launchers for allocations with `launch`. Their processes end with this program.
    pub fn launch(self, launch: LaunchConfig) -> Self {
        Self { launch: Some(launch), ..self }
    }

    /// Keeps the agent for these queues and those below them.
    pub fn queues(self, queues: Vec<QueueName>) -> Self {
        Self { queues, ..self }
    }

    pub fn health_check(self, health_check: Option<HealthCheck>) -> Self {
        Self { health_check, ..self }
    }

    /// The devices that the agent offers.
    pub fn devices(self, devices: Vec<Device>) -> Self {
        Self { devices, ..self }
    }

    /// Starts the agent. It registers by itself, now or as soon as a server answers.
    ///
    /// # Errors
    /// If a launcher is not valid, or the work directory or the local socket cannot be used.
    pub async fn start(self) -> Result<AgentHandle, LaunchSetupError> {
        self.start_boxed().await
    }

    /// Boxed, so that this crate compiles the agent, and not each crate that awaits this.
    fn start_boxed(self) -> BoxFuture<'static, Result<AgentHandle, LaunchSetupError>> {
        Box::pin(self.open_and_run())
    }

    async fn open_and_run(mut self) -> Result<AgentHandle, LaunchSetupError> {
        let (messages, inbox) = mpsc::channel(INBOX_LENGTH);
        let mut opened = None;
        if let Some(mut launch) = self.launch.take() {
            launch.devices.clone_from(&self.devices);
            let (path, registration) = (launch.work_dir.clone(), self.config.registration.clone());
            let (hooks, messages) = (Arc::clone(&self.hooks), messages.clone());
            let client = self.surroundings.client.clone();
            let done = tokio::task::spawn_blocking(move || {
                Launches::open(launch, &registration, hooks, messages, client)
            });
            opened =
                Some(done.await.map_err(|error| LaunchSetupError::WorkDir { path, error: error.into() })??);
        }
        self.run(opened, (messages, inbox)).await
    }

    async fn run(
        self,
        opened: Option<(Launches, Adopted)>,
        (messages, inbox): (mpsc::Sender<Message>, mpsc::Receiver<Message>),
    ) -> Result<AgentHandle, LaunchSetupError> {
        let Self { config, surroundings, hooks, devices, queues, health_check, .. } = self;
        let socket = bind(&config).await?;
        let (launches, adopted) = opened.map(|(launches, adopted)| (Arc::new(launches), adopted)).unzip();
        let adopted = adopted.unwrap_or_default();
        let (position_sender, position) = watch::channel(Position::default());
        let (view_sender, view) = watch::channel(AgentView {
            task_manager_id: config.registration.task_manager_id.to_string(),
            session_id: config.registration.session_id.to_string(),
            address: config.registration.address.clone(),
            ..AgentView::default()
        });
        let mut registration = config.registration.clone();
        registration.queues = queues;
        (registration.devices, registration.resumes) = (devices.clone(), adopted.resumes());
        launches.iter().for_each(|launches| offer_launchers(&mut registration, launches));
        let id = registration.task_manager_id.clone();
        let registration = watch::Sender::new(registration);
        let mut network_tasks = JoinSet::new();
        if let Some(monitor) = Monitor::new(health_check, launches.as_ref()) {
            network_tasks.spawn(monitor.begin(&registration).await.boxed());
        }
        let contact = Contact {
            surroundings: surroundings.clone(),
            id,
            registration: registration.subscribe(),
            messages: messages.clone(),
            position,
            polls: Arc::default(),
        };
        network_tasks.spawn(contact.clone().stay_registered().boxed());
        let (questions, asked) = mpsc::unbounded_channel();
        network_tasks.spawn(contact.clone().follow_assignments(questions).boxed());
        if let Some(launches) = &launches {
            let (results, weak) = (launches.results.clone(), Arc::downgrade(launches));
            network_tasks.spawn(contact.clone().answer_questions(asked, results, weak).boxed());
            spawn_launch_duties(&mut network_tasks, &contact, launches);
        }
        network_tasks.spawn(contact.send_reports().boxed());
        let mut serving = JoinSet::new();
        if let Some(socket) = socket {
            serving.spawn(socket.serve(view.clone(), Arc::clone(&surroundings.clock)).boxed());
        }
        let reloadable = launches.as_ref().map_or_else(Weak::new, Arc::downgrade);
        let outage_rules = OutageRules {
            frozen_max: launches.as_ref().map_or(Duration::ZERO, |launches| launches.frozen_max()),
            hooks_run_nothing: hooks.runs_nothing(),
        };
        let actor = Actor {
            runner: Runner::new(hooks, launches, messages.clone(), config.stop_retry_pause),
            state: ActorState::new(&config, &devices, outage_rules, adopted),
            config: Arc::new(config),
            surroundings,
            inbox,
            messages: messages.clone(),
            position: position_sender,
            view: view_sender,
            network_tasks,
            serving,
        };
        Ok(AgentHandle {
            messages,
            view,
            running: tokio::spawn(actor.run().boxed()),
            registration,
            launches: reloadable,
        })
    }
}

/// Starts the tasks that report the use of launched work, and that upload and remove its results.
fn spawn_launch_duties(tasks: &mut JoinSet<()>, contact: &Contact, launches: &Arc<Launches>) {
    tasks.spawn(contact.clone().send_usage(launches.meters()).boxed());
    tasks.spawn(contact.clone().send_checks(launches.replicas.verdicts.subscribe()).boxed());
    tasks.spawn(Launches::keep_writing_metrics(Arc::downgrade(launches)).boxed());

    let client = contact.surroundings.client.clone();
    tasks.spawn(launches.results.clone().upload(client, contact.id.clone()).boxed());
    tasks.spawn(contact.clone().remove_deleted_results(launches.results.clone()).boxed());
}

fn offer_launchers(registration: &mut RegisterTaskManager, launches: &Launches) {
    registration.stop_graces = launches.stop_graces();
    registration.launchers = registration.stop_graces.keys().cloned().collect();
    registration.launcher_queues = launches.launcher_queues();
    registration.launcher_rules = launches.launcher_rules();
    registration.enforces_limits = (!registration.launchers.is_empty()).then_some(launches.enforces_limits);
    launches.gpus.report(registration);
    if registration.launcher_rules.values().any(|rule| rule.any_command) {
        add_command_labels(registration);
    }
}

fn add_command_labels(registration: &mut RegisterTaskManager) {
    let profile =
        registration.total_profile.clone().or(registration.slot_profile.clone()).unwrap_or_default();
    let counted = profile.extended_resources.iter().find(|(name, _)| name.as_str() == GPU);
    let devices = registration.devices.iter().filter(|device| device.kind.as_str() == GPU);
    let gpus = counted.map_or(devices.count() as u64, |(_, count)| *count);

    let labels = [
        (COMMAND_AGENT_LABEL, registration.task_manager_id.to_string()),
        (COMMAND_SIZE_LABEL, format!("{}c{gpus}g", profile.cpu_cores.millis / 1000)),
    ];
    for (name, value) in labels {
        if registration.labels.len() < LABELS_MAX {
            registration.labels.entry(Name::new(name).expect("the name is valid")).or_insert(value);
        }
    }
}

async fn bind(config: &AgentConfig) -> Result<Option<ViewSocket>, LaunchSetupError> {
    let Some(path) = &config.socket else { return Ok(None) };
    let bound = ViewSocket::bind(path).await;
    bound.map(Some).map_err(|error| LaunchSetupError::Socket { path: path.clone(), error })
}

/// The handle of a running agent. Dropping it ends the agent as if its process had died: nothing is
/// deregistered and no stop hook runs. Launched processes are killed.
#[derive(Debug)]
pub struct AgentHandle {
    messages: mpsc::Sender<Message>,
    view: watch::Receiver<AgentView>,
    running: JoinHandle<AgentEnd>,
    registration: watch::Sender<RegisterTaskManager>,
    launches: Weak<Launches>,
}

impl AgentHandle {
    /// The current view.
    pub fn view(&self) -> AgentView {
        self.view.borrow().clone()
    }

    /// The view as it changes.
    pub fn watch(&self) -> watch::Receiver<AgentView> {
        self.view.clone()
    }

    /// Stops the work of all slots, deregisters, and ends.
    pub async fn leave(mut self) -> AgentEnd {
        // A closed inbox means that it has ended already.
        let _ = self.messages.send(Message::Leave).await;
        self.ended().await
    }

    /// Stops the work of hooks and ends. Launched work and the registration stay for the next agent. Without
    /// launched work it is [`Self::leave`].
    pub async fn detach(mut self) -> AgentEnd {
        let _ = self.messages.send(Message::Detach).await;
        self.ended().await
    }

    /// Registers again with these launchers and labels. All work goes on.
    pub fn reload(&self, launchers: Launchers, labels: BTreeMap<Name, String>) {
        self.registration.send_modify(|registration| {
            registration.labels = labels;
            if let Some(launches) = self.launches.upgrade() {
                launches.replace_launchers(launchers);
                offer_launchers(registration, &launches);
            }
        });
    }

    /// Waits until the agent has ended by itself, which it does only when the cluster refuses its
    /// registration.
    pub async fn ended(&mut self) -> AgentEnd {
        (&mut self.running).await.unwrap_or(AgentEnd::Abandoned)
    }
}

impl Drop for AgentHandle {
    fn drop(&mut self) {
        self.running.abort();
    }
}

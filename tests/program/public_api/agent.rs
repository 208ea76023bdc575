//! An agent inside a program, as in `docs/operating/workers.md`.

use std::sync::{Arc, Mutex};

use slotkeeper::agent::{
    Agent, AgentConfig, AgentState, HookFailure, Hooks, LaunchConfig, Launcher, StopReason, Surroundings,
    Work,
};
use slotkeeper::api::allocations::SlotRequest;
use slotkeeper::api::constraints::Constraint;
use slotkeeper::api::ids::{TaskManagerId, TaskManagerSession};
use slotkeeper::api::jobs::PutJob;
use slotkeeper::api::task_managers::RegisterTaskManager;
use slotkeeper::client::Client;
use slotkeeper::clock::{Clock, SystemClock};
use slotkeeper::domain::Name;
use slotkeeper_testkit::dev;
use slotkeeper_testkit::wait::eventually;

/// Records each call.
#[derive(Default)]
struct Recorder(Mutex<Vec<String>>);

impl Recorder {
    fn calls(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

#[async_trait::async_trait]
impl Hooks for Recorder {
    async fn start(&self, work: &Work) -> Result<(), HookFailure> {
        self.0.lock().unwrap().push(format!("start {}", work.job_id));
        Ok(())
    }

    async fn stop(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure> {
        self.0.lock().unwrap().push(format!("stop {} {reason:?}", work.job_id));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_agent_registers_runs_its_hooks_and_leaves() -> Result<(), Box<dyn std::error::Error>> {
    let (cluster, ready) = dev::start(&[]);
    let client = Client::connect(&dev::servers(&ready)).await?;
    let (id, work_dir) = (TaskManagerId::new("embedded")?, tempfile::tempdir()?);
    let hooks = Arc::new(Recorder::default());

    let registration = RegisterTaskManager {
        slots: Some(1),
        ..RegisterTaskManager::new(id.clone(), TaskManagerSession::new("first")?, "embedded".to_owned())
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let surroundings = Surroundings { client: client.clone(), clock, random: Arc::new(rand::random) };
    let launch = LaunchConfig::new(work_dir.path()).with(Name::new("sleep")?, Launcher::new(["/bin/sleep"]));
    let builder = Agent::builder(AgentConfig::new(registration), surroundings);
    let agent = builder.launch(launch).hooks(hooks.clone()).devices(Vec::new()).start().await?;

    eventually("the agent is registered", async || agent.view().state == AgentState::Registered).await;
    assert_eq!(client.task_manager("embedded").await?.launchers, [Name::new("sleep")?]);

    let mut request = SlotRequest::new(1);
    request.constraints = vec![Constraint::TaskManager(id)];
    client.put_job("demo", &PutJob::default()).await?;
    client.request_slots("demo", &request).await?;
    eventually("the work has started", async || hooks.calls() == ["start demo"]).await;

    agent.leave().await;
    assert_eq!(hooks.calls(), ["start demo", "stop demo Leaving"]);
    assert_eq!(client.job("demo").await?.slots_allocated, 0);

    dev::end(cluster);
    Ok(())
}

//! The TaskManagers of a development cluster. Their profiles and labels fit the examples of the manual.

use std::collections::BTreeMap;
use std::path::Path;

use futures::future::try_join_all;
use slotkeeper_agent::{
    Agent, AgentConfig, AgentHandle, AgentState, LaunchConfig, Launcher, Surroundings, new_session_id,
};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_client::{Client, ClientDeps, ClientOptions};
use slotkeeper_state::{Name, ResourceProfile, TaskManagerId, TaskManagerSession};

use super::DevOptions;
use super::flink::DevFlink;
use crate::{DevServer, NodeDeps, ServerError};

const VALID: &str = "the names of development TaskManagers are valid";

/// Starts the TaskManagers and waits until they are registered.
pub(super) async fn start(
    options: &DevOptions,
    flink: Option<&DevFlink>,
    launchers: &BTreeMap<Name, Launcher>,
    servers: &[DevServer],
    data_dir: &Path,
    deps: &NodeDeps,
) -> Result<Vec<AgentHandle>, ServerError> {
    let (clock, random) = (deps.clock.clone(), deps.random.clone());
    let client_deps = ClientDeps::new(move || clock.now(), move || random());
    let client_options = ClientOptions::new(servers.iter().map(|server| server.api_addr.clone()));
    let client =
        Client::new(client_options, client_deps).map_err(|error| ServerError::Broken(error.to_string()))?;
    let surroundings = Surroundings { client, clock: deps.clock.clone(), random: deps.random.clone() };
    try_join_all((1..=options.task_managers).map(|number| {
        let random = deps.random.clone();
        let session = new_session_id(move || random());
        let mut launch = LaunchConfig::new(data_dir.join(format!("tm-{number}")));
        // The profiles are made up, so they are not enforced.
        launch.isolate = false;
        launch.launchers = launchers.clone();
        let mut registration = registration(number, options.slots, &session);
        if let Some(flink) = flink {
            flink.offer(&mut registration, &mut launch);
        }
        start_one(registration, launch, surroundings.clone())
    }))
    .await
}

/// `more`, and `sleep` unless this machine lacks the program, as a minimal container image does.
pub(super) fn launchers(more: &[(Name, Launcher)]) -> BTreeMap<Name, Launcher> {
    let sleep = Some(Launcher::new(["sleep"])).filter(Launcher::is_usable);
    sleep
        .map(|sleep| (Name::new("sleep").expect(VALID), sleep))
        .into_iter()
        .chain(more.iter().cloned())
        .collect()
}

async fn start_one(
    registration: RegisterTaskManager,
    launch: LaunchConfig,
    surroundings: Surroundings,
) -> Result<AgentHandle, ServerError> {
    let id = registration.task_manager_id.clone();
    let started = Agent::builder(AgentConfig::new(registration), surroundings).launch(launch).start().await;
    let agent = started.map_err(|error| ServerError::Broken(error.to_string()))?;
    let mut view = agent.watch();
    let registered = view.wait_for(|view| view.state == AgentState::Registered).await;
    registered.map_err(|_| ServerError::Broken(format!("the agent of {id} has ended")))?;
    Ok(agent)
}

/// Each TaskManager has its own rack. Zones alternate, and the first two of every four have two GPUs.
fn registration(number: u32, slots: u32, session: &str) -> RegisterTaskManager {
    let (zone, disk, gpus) = match number % 4 {
        1 => ("a", "ssd", 2),
        2 => ("b", "nvme", 2),
        3 => ("a", "ssd", 0),
        _ => ("b", "hdd", 0),
    };
    let name = |text| Name::new(text).expect(VALID);
    let rack = format!("r{number}");
    let mut labels = BTreeMap::from([("zone", zone), ("rack", &rack), ("disk", disk)]);
    let mut total = profile_of(slots.into());
    if disk != "hdd" {
        labels.insert("ssd", "true");
    }
    if gpus > 0 {
        labels.insert("gpu", "true");
        total.extended_resources.insert(name("gpu"), gpus);
    }
    let id = format!("tm-{number}");
    RegisterTaskManager {
        slots: Some(slots),
        total_profile: Some(total),
        // Without it, default slots would take shares of the GPUs.
        slot_profile: Some(profile_of(1)),
        labels: labels.into_iter().map(|(key, value)| (name(key), value.to_owned())).collect(),
        ..RegisterTaskManager::new(
            TaskManagerId::new(&id).expect(VALID),
            TaskManagerSession::new(session).expect(VALID),
            id,
        )
    }
}

/// The resources of so many default slots.
fn profile_of(slots: u64) -> Profile {
    let mut profile = ResourceProfile::default();
    profile.cpu_millis = slots * 2_000;
    profile.task_heap_bytes = slots * (4 << 30);
    profile.task_off_heap_bytes = slots * (512 << 20);
    profile.managed_bytes = slots * (1 << 30);
    profile.network_bytes = slots * (256 << 20);
    Profile::from(&profile)
}

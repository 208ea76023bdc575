//! The target `compose`: the cluster that `docker/compose-up` started, on an engine of this machine.
//!
//! Network faults are injected from outside into a container's namespace, which needs root. For a scenario
//! with a store or clocks, the servers' containers are replaced by those of `chaos/compose.yml`, and by plain
//! ones at the end. They keep their volumes, image, ports, memory limit and log filter.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::api::Api;
use super::machines::Machines;
use super::options::Scenario;
use super::target::{SERVERS, Server, State, Target};
use super::waiting::{START_SECONDS, TERMINATE_SECONDS, find_within, within};
use crate::outcome::{Checked, OrFail};
use crate::runner::TOP;
use crate::storm::network::{Host, Network};
use crate::storm::store;

/// Longer than any call of the engine should take.
const ENGINE_SECONDS: &str = "120";
/// How long the cluster may take to move its store.
const MOVE_SECONDS: u64 = 180;
/// The exit status of a container that the engine had to kill.
const KILLED: i64 = 137;

pub struct Project {
    folder: PathBuf,
    machines: Machines,
    containers: [String; 3],
    urls: [String; 3],
    restarts_before: BTreeMap<String, u64>,
    /// The variables of `docker-compose.yml` that the servers had. Empty until the servers are replaced.
    settings: Vec<String>,
    /// The kind of store to return to, if the run moves the store.
    store_before: Option<String>,
}

impl Project {
    pub fn find(folder: &Path) -> Checked<Self> {
        engine(&["engine_answers"]).ok().or_invalid("no Docker engine answers")?;
        let mut project = Self {
            folder: folder.to_owned(),
            machines: Machines::in_folder(folder),
            containers: Default::default(),
            urls: Default::default(),
            restarts_before: BTreeMap::new(),
            settings: Vec::new(),
            store_before: None,
        };
        project.find_containers()?;
        Ok(project)
    }

    fn find_containers(&mut self) -> Checked {
        for server in SERVERS {
            let name = service(server);
            self.containers[server.0] = engine(&["container_of", &name])?.trim().to_owned();
            (self.state(server) == Some(State::Running))
                .or_invalid(format!("the project's {name} does not run; docker/compose-up starts it"))?;

            let published = engine(&["docker", "port", &self.containers[server.0], "7400/tcp"])?;
            let address = published.lines().next().or_invalid(format!("{name} publishes no API port"))?;
            self.urls[server.0] = format!("http://{address}");
        }
        self.restarts_before = restarts()?;
        Ok(())
    }

    /// Gives the servers the store or the clocks that the scenario needs.
    pub async fn equip(&mut self, scenario: Scenario) -> Checked {
        let variables = self.machines.prepare(scenario, Path::new("/chaos"))?;
        if variables.iter().all(Vec::is_empty) {
            return Ok(());
        }

        let api = self.api();
        within(START_SECONDS, async || api.is_whole().await)
            .await
            .or_invalid("the cluster is not whole before its servers are replaced")?;
        if scenario.needs_shared_store() {
            let kind = find_within(START_SECONDS, async || store_kind(&api).await).await;
            let kind = kind.or_invalid("the cluster's store is not available")?;
            matches!(&*kind, "replicated" | "off").or_invalid("the cluster has a shared store already")?;
            self.store_before = Some(kind);
        }

        tracing::info!("replace the servers' containers by those of chaos/compose.yml");
        self.settings = self.current_settings()?;
        self.replace_servers(Some(variables))?;
        if scenario.needs_shared_store() {
            within(MOVE_SECONDS, async || store::is_used(&self.machines.folder))
                .await
                .or_invalid("the store has not moved to the shared folder")?;
        }
        Ok(())
    }

    fn current_settings(&self) -> Checked<Vec<String>> {
        let container = self.inspect(SERVERS[0])?;
        let mut settings = vec![
            format!("SLOTKEEPER_IMAGE={}", container["Config"]["Image"].as_str().unwrap_or_default()),
            format!("SLOTKEEPER_MEMORY_LIMIT={}", container["HostConfig"]["Memory"]),
            format!("CHAOS_MACHINES={}", self.machines.folder.display()),
        ];
        let variables = container["Config"]["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
        settings.extend(variables.filter(|text| text.starts_with("SLOTKEEPER_LOG=")).map(str::to_owned));
        for server in SERVERS {
            let port = self.urls[server.0].rsplit(':').next().unwrap_or_default();
            settings.push(format!("SLOTKEEPER_PORT_{}={port}", server.number()));
        }
        Ok(settings)
    }

    /// Replaces the containers by those of `chaos/compose.yml` with these variables, or else by plain ones.
    fn replace_servers(&mut self, variables: Option<[Vec<String>; 3]>) -> Checked {
        let (plain, equipped) = (format!("{TOP}/docker-compose.yml"), format!("{TOP}/chaos/compose.yml"));
        let name = std::env::var("SLOTKEEPER_PROJECT").unwrap_or_else(|_| "slotkeeper".to_owned());
        let mut compose = vec!["compose", "--project-name", &name, "--file", &plain];
        if let Some(variables) = variables {
            compose.extend(["--file", &equipped]);
            for server in SERVERS {
                let file = self.machines.folder.join(format!("environment-{}", server.number()));
                fs::write(file, variables[server.0].join("\n"))?;
            }
        }

        for verb in [["rm", "--stop", "--force"], ["up", "--detach", "--no-build"]] {
            engine_with(
                &self.settings,
                &[&compose[..], &verb, &["server-1", "server-2", "server-3"]].concat(),
            )?;
        }
        self.find_containers()
    }

    /// Undoes whatever the run has done to the cluster, and copies the servers' logs into the run's folder.
    pub async fn restore(&mut self) -> Checked {
        for server in SERVERS {
            let revived = match self.state(server) {
                Some(State::Paused) => self.resume(server),
                Some(State::Ended) => self.start(server),
                _ => Ok(()),
            };
            let log = self.folder.join(format!("{}.log", service(server)));
            if let Err(failure) = revived.and_then(|()| Ok(fs::write(log, self.log(server))?)) {
                tracing::error!("{server}: {failure:?}");
            }
        }
        if let Ok(network) = self.network() {
            network.let_all_through().await;
        }
        if self.settings.is_empty() {
            return Ok(());
        }

        // The cluster has recorded the run's folder, so plain servers would go on looking for it.
        let api = self.api();
        if let Some(kind) = self.store_before.clone() {
            for server in SERVERS {
                store::mount(&self.machines.folder, server.0)?;
            }
            self.replace_servers(Some(SERVERS.map(|_| vec![format!("SLOTKEEPER_STORE={kind}")])))?;
            within(MOVE_SECONDS, async || store_kind(&api).await.as_ref() == Some(&kind)).await.or_invalid(
                "the store is still in the run's folder; run docker/compose-up once \
                 `slotkeeper store status` no longer shows a folder",
            )?;
        }

        self.replace_servers(None)?;
        within(START_SECONDS, async || api.is_whole().await)
            .await
            .or_invalid("the plain servers are not back; run docker/compose-up")
    }

    fn inspect(&self, server: Server) -> Checked<Value> {
        let text = engine(&["docker", "inspect", "--format", "{{json .}}", &self.containers[server.0]])?;
        Ok(serde_json::from_str(&text).map_err(|error| error.to_string())?)
    }

    fn docker(&self, verb: &[&str], servers: &[Server]) -> Checked {
        let containers: Vec<&str> = servers.iter().map(|server| &*self.containers[server.0]).collect();
        engine(&[&["docker"], verb, &containers].concat()).map(drop)
    }
}

impl Target for Project {
    fn api(&self) -> Api {
        Api::new(self.urls.clone(), SERVERS.map(|server| format!("{}:7400", service(server))))
    }

    fn network(&self) -> Checked<Network> {
        let host = |server| {
            let container = self.inspect(server)?;
            let networks = container["NetworkSettings"]["Networks"].as_object();
            let address = networks.and_then(|networks| networks.values().next()?["IPAddress"].as_str());
            let address = address.or_invalid(format!("{server} has no address"))?.to_owned();
            Ok(Host { address, namespace: format!("/proc/{}/ns/net", container["State"]["Pid"]) })
        };
        Ok(Network { hosts: SERVERS.into_iter().map(host).collect::<Checked<_>>()? })
    }

    fn state(&self, server: Server) -> Option<State> {
        match self.inspect(server).ok()?["State"]["Status"].as_str()? {
            "running" => Some(State::Running),
            "paused" => Some(State::Paused),
            "exited" | "dead" => Some(State::Ended),
            _ => None,
        }
    }

    fn pid(&self, server: Server) -> Checked<u32> {
        let pid = self.inspect(server)?["State"]["Pid"].as_u64();
        pid.and_then(|pid| pid.try_into().ok()).or_invalid(format!("{server} has no process"))
    }

    fn log(&self, server: Server) -> String {
        engine(&["sh", "-c", "docker logs \"$0\" 2>&1", &self.containers[server.0]]).unwrap_or_default()
    }

    fn start(&mut self, server: Server) -> Checked {
        self.docker(&["start"], &[server])
    }

    fn kill(&mut self, servers: &[Server]) -> Checked {
        self.docker(&["kill"], servers)
    }

    fn terminate(&mut self, server: Server) -> Checked<Option<i32>> {
        self.docker(&["stop", "-t", &TERMINATE_SECONDS.to_string()], &[server])?;
        let status = self.inspect(server)?["State"]["ExitCode"].as_i64();
        Ok(status.filter(|status| *status != KILLED).and_then(|status| status.try_into().ok()))
    }

    fn pause(&self, server: Server) -> Checked {
        self.docker(&["pause"], &[server])
    }

    fn resume(&self, server: Server) -> Checked {
        self.docker(&["unpause"], &[server])
    }

    fn other_exits(&self) -> Vec<String> {
        // A container that the run has stopped and started counts from zero again, so only growth counts.
        let mut restarts = restarts().unwrap_or_default();
        restarts.retain(|name, count| self.restarts_before.get(name).is_some_and(|before| *count > *before));
        restarts.into_keys().map(|name| format!("{name} (restarted by the engine)")).collect()
    }
}

fn service(server: Server) -> String {
    format!("server-{}", server.number())
}

/// The kind of the cluster's store, or `off`. `None` while the store is unavailable or moving.
async fn store_kind(api: &Api) -> Option<String> {
    let store = api.get(SERVERS[0], "/v1/store").await?;
    let is_settled = store["available"] == true || store["configured"] != true;
    is_settled.then(|| store["kind"].as_str().unwrap_or("off").to_owned())
}

/// How often the engine has restarted each container of the project by itself.
fn restarts() -> Checked<BTreeMap<String, u64>> {
    let containers = engine(&["containers_of_project"])?;
    let mut inspect = vec!["docker", "inspect", "--format", "{{.Name}} {{.RestartCount}}"];
    inspect.extend(containers.lines());

    let text = engine(&inspect)?;
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    Ok(pairs.map(|(name, count)| (name.to_owned(), count.parse().unwrap_or_default())).collect())
}

fn engine(command: &[&str]) -> Checked<String> {
    engine_with(&[], command)
}

/// Runs a program or a function of `docker/engine.sh` with further variables, and returns its output.
fn engine_with(variables: &[String], command: &[&str]) -> Checked<String> {
    let shell = ["bash", "-c", ". \"$0\" && \"$@\"", &format!("{TOP}/docker/engine.sh")];
    let mut timeout = Command::new("timeout");
    timeout.args([ENGINE_SECONDS, "env"]).args(variables).args(shell).args(command);

    let output = timeout.stdin(Stdio::null()).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    output.status.success().or_invalid(format!("`{}`: {errors}", command.join(" ")))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

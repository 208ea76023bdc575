//! Launched work that must outlive a fault: a task, and for the slow scenarios also a service and a `run`.
//!
//! The work has an agent of its own, which launches nothing for the load. Each process adds its id to the
//! file `KIND-starts`, and five lines a second to `KIND-ticks`. All of it ends with the run.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde_json::Value;

use super::api::Api;
use super::cli::{Background, Cli};
use super::target::SERVERS;
use super::waiting::{START_SECONDS, find_within, pause, within};
use crate::outcome::{Checked, OrFail};

/// Its arguments are the run's folder, the id of this process, and the kind of work.
const SCRIPT: &str = r#"
echo >>"$0/$2-ticks"; echo $$ >>"$0/$2-starts"
while [ -d "/proc/$1" ]; do echo >>"$0/$2-ticks"; sleep 0.2; done"#;

pub struct Work {
    /// The id of the task's job, and of the agent.
    pub id: String,
    cli: Cli,
    folder: PathBuf,
    agent: Option<Background>,
    run_command: Option<Background>,
    /// The first process of each kind. A pidfd cannot come to mean another process.
    processes: BTreeMap<&'static str, OwnedFd>,
    task_allocation: Option<Value>,
}

impl Work {
    pub fn new(cli: &Cli, folder: &Path) -> Self {
        Self {
            id: format!("task-{}", std::process::id()),
            cli: cli.clone(),
            folder: folder.to_owned(),
            agent: None,
            run_command: None,
            processes: BTreeMap::new(),
            task_allocation: None,
        }
    }

    /// Starts an agent with these slots, and a task on it.
    pub async fn start_task(&mut self, api: &Api, slots: u32) -> Checked {
        let folder = self.folder.to_string_lossy();
        let command = serde_json::json!(["sh", "-c", SCRIPT, folder, std::process::id().to_string()]);
        let (config, work_dir) = (format!("{folder}/task-agent.toml"), format!("{folder}/task-work"));
        fs::write(&config, format!("[launchers.chaos]\ncommand = {command}\n"))?;

        let slots = slots.to_string();
        let agent =
            ["agent", "--config", &config, "--id", &self.id, "--slots", &slots, "--work-dir", &work_dir];
        self.agent = Some(self.cli.spawn("task-agent", &agent)?);
        let path = format!("/v1/task-managers/{}", self.id);
        let worker = find_within(START_SECONDS, async || api.get(SERVERS[0], &path).await);
        worker.await.or_invalid("the task's agent does not register")?;

        self.cli.run(&self.launch(&["submit", &self.id], "task")).await?;
        self.await_start("task").await?;
        let allocation = find_within(START_SECONDS, async || self.active_allocation().await).await;
        let allocation = allocation.or_invalid("the task has no active allocation")?;
        tracing::info!("a task runs in allocation {allocation}");
        self.task_allocation = Some(allocation);
        Ok(())
    }

    pub async fn start_all_kinds(&mut self, api: &Api) -> Checked {
        self.start_task(api, 3).await?;

        self.cli.run(&["jobs", "put", "service"]).await?;
        let requirement = ["requirements", "put", "service", "--name", "replicas", "--desired", "1"];
        self.cli.run(&self.launch(&requirement, "service")).await?;
        self.run_command = Some(self.cli.spawn("run", &self.launch(&["run"], "run"))?);

        self.await_start("service").await?;
        self.await_start("run").await
    }

    fn launch<'a>(&'a self, command: &[&'a str], kind: &'a str) -> Vec<&'a str> {
        [command, &["--launcher", "chaos", "--on", &self.id, "--", kind]].concat()
    }

    async fn await_start(&mut self, kind: &'static str) -> Checked {
        let process = find_within(START_SECONDS, async || {
            let pid = self.read(&format!("{kind}-starts")).lines().next()?.parse().ok()?;
            pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
        });
        let process = process.await.or_invalid(format!("the {kind} does not start"))?;
        self.processes.insert(kind, process);
        Ok(())
    }

    /// The service and the `run` must stand still once their lease has lapsed.
    pub async fn expect_frozen(&self, seconds: u64) -> Checked {
        for kind in ["run", "service"] {
            within(seconds, async || !self.ticks(kind).await)
                .await
                .or_violation(format!("the {kind} goes on without a lease"))?;
        }
        self.expect_first_processes()?;
        tracing::info!("the run and the service are frozen");
        Ok(())
    }

    pub async fn expect_unharmed(&self, seconds: u64) -> Checked {
        self.expect_first_processes()?;
        for kind in self.processes.keys() {
            within(seconds, async || self.ticks(kind).await)
                .await
                .or_violation(format!("the {kind} is left frozen"))?;
        }
        let is_running = self.run_command.as_ref().is_some_and(Background::is_running);
        is_running.or_violation(format!("the command `run` has ended: {}", self.read("run.log")))?;
        tracing::info!("the run and the service go on in their first processes");

        self.expect_same_task().await
    }

    pub async fn expect_same_task(&self) -> Checked {
        self.agent.as_ref().is_some_and(Background::is_running).or_violation("the task's agent has ended")?;
        self.expect_first_processes()?;
        (self.active_allocation().await == self.task_allocation)
            .or_violation("the task has lost its allocation")?;
        tracing::info!("the task still runs in its first process");
        Ok(())
    }

    fn expect_first_processes(&self) -> Checked {
        for (kind, process) in &self.processes {
            // A pidfd becomes readable when its process ends.
            let has_ended =
                poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
            (!has_ended).or_violation(format!("the process of the {kind} has ended"))?;

            let starts = self.read(&format!("{kind}-starts")).lines().count();
            (starts == 1).or_violation(format!("the {kind} was started {starts} times"))?;
        }
        Ok(())
    }

    /// Whether the work ticks within a second. No frozen process does, however it was frozen.
    async fn ticks(&self, kind: &str) -> bool {
        let file = format!("{kind}-ticks");
        let before = self.read(&file).len();
        pause(1).await;
        self.read(&file).len() > before
    }

    async fn active_allocation(&self) -> Option<Value> {
        let list = ["allocations", "list", "--job", &self.id, "--state", "active", "--output", "json"];
        let allocations: Value = serde_json::from_str(&self.cli.run(&list).await.ok()?).ok()?;
        allocations[0].get("allocation_id").cloned()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        if self.agent.is_none() {
            return;
        }

        // On Compose, the cluster outlives the run.
        let _unavailable =
            self.cli.command(&["--timeout", "5s", "jobs", "delete", &self.id, "--yes"]).output();
        for process in self.processes.values() {
            let _ended_already = pidfd_send_signal(process, Signal::KILL);
        }
        // The command needs its agent to end in order.
        self.run_command = None;
    }
}

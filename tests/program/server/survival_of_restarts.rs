//! Kept work through a restart of the only server: with a renewed CA, and on the worker of a pool.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::wait::until;

use super::pools::Starts;
use super::waiting::free_addresses;
use crate::launch_site::is_alive;

/// A folder in which all commands run.
struct Host {
    folder: tempfile::TempDir,
    addresses: [String; 2],
}

impl Host {
    /// Each copy of the work adds its process id to the file `copies`.
    fn new() -> Self {
        let host = Self { folder: tempfile::tempdir().unwrap(), addresses: free_addresses() };
        let script = format!("echo $$ >> {}/copies; exec sleep 600", host.folder.path().display());
        host.write(
            "agent.toml",
            &format!("isolation = 'off'\n[launchers.work]\ncommand = ['sh', '-c', '{script}']"),
        );
        host
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = slotkeeper(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.folder.path());
        command
    }

    fn server(&self, options: &str) -> Running {
        let [api, peer] = &self.addresses;
        let addresses = format!("--api-addr {api} --peer-addr {peer} --initial-cluster {peer}");
        Running::start_heard(
            self.command(&format!("server --data-dir data --free-space-floor 1MiB {addresses} {options}")),
        )
    }

    fn call(&self, line: &str) -> Value {
        let line = format!("--servers {} --timeout 100s --output json {line}", self.addresses[0]);
        let output = self.command(&line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn allocation(&self) -> Value {
        self.call("allocations list")[0].clone()
    }

    /// Returns the allocation and the process id.
    fn start_work(&self) -> (Value, String) {
        self.call("settings set keep_for=10m");
        self.call("jobs put job");
        self.call("requirements put job --name work --desired 1 --launcher work");
        until("the work runs", || {
            self.allocation()["state"] == "active" && self.read("copies").ends_with('\n')
        });
        (self.allocation(), self.read("copies").trim().to_owned())
    }

    fn has_heard_the_agent(&self) -> bool {
        self.call("task-managers list")[0]["last_heartbeat_ago_ms"].is_number()
    }
}

#[test]
fn an_agent_trusts_the_ca_that_its_file_holds_now() {
    let host = Host::new();
    let server_of = |ca: &str| {
        host.call(&format!("tls ca --dir {ca}"));
        host.call(&format!("tls cert s --dir {ca} --host 127.0.0.2"));
        host.write("trusted.pem", &host.read(&format!("{ca}/ca.pem")));
        host.server(&format!(
            "--tls-mode prefer --tls-ca {ca}/ca.pem --tls-cert {ca}/s.pem --tls-key {ca}/s-key.pem"
        ))
    };
    let server = server_of("first");
    host.call("settings set heartbeat_timeout=1m");
    let options = "--config agent.toml --id w --slots 2 --work-dir work --tls-ca trusted.pem";
    let _agent = Running::start_heard(
        host.command(&format!("agent --servers https://{} {options}", host.addresses[0])),
    );
    let (allocation, pid) = host.start_work();
    drop(server);
    let _server = server_of("renewed");
    host.call("alloc job --launcher work --wait 60s");
    until("the agent starts new work", || host.read("copies").lines().count() == 2);
    assert_eq!(host.allocation(), allocation);
    assert!(is_alive(&pid));
}

#[test]
fn a_pool_keeps_a_worker_with_kept_work_until_its_agent_has_ended() {
    let host = Host::new();
    let (dir, starts) = (host.folder.path().display(), Starts(host.folder.path().join("starts")));
    let script = format!(
        "echo $SLOTKEEPER_ID $$ >> {dir}/starts; exec {} agent --config {dir}/agent.toml 2>> {dir}/agent.log",
        env!("CARGO_BIN_EXE_slotkeeper")
    );
    host.write("server.toml", &format!("[providers.own]\nkind = 'process'\nwork_dir = '{dir}/workers'\ncommand = ['sh', '-c', '{script}']"));
    let server = host.server("--config server.toml");
    host.call("settings set heartbeat_timeout=10s");
    host.call("pools put a --provider own --min 1 --max 1");
    let (allocation, pid) = host.start_work();
    let agent = Pid::from_raw(starts.read()[0].1.parse().unwrap()).unwrap();

    drop(server);
    until("the lease is over", || host.read("agent.log").contains("no heartbeat was answered in time"));
    let _server = host.server("--config server.toml");
    until("the agent is back", || host.has_heard_the_agent() && host.allocation() == allocation);

    kill_process(agent, Signal::STOP).unwrap();
    until("the worker is lost", || host.allocation()["unreachable"] == true);
    // This worker shows that the pools were judged after the loss.
    host.call("pools put b --provider own --min 1 --max 1");
    until("another worker starts", || starts.read().len() == 2);
    kill_process(agent, Signal::CONT).unwrap();
    until("the worker is back", || host.allocation() == allocation);
    assert!(is_alive(&pid) && host.read("copies").trim() == pid);

    // No agent will adopt the work, so the provider stops it long before `keep_for` is over.
    kill_process(agent, Signal::KILL).unwrap();
    until("the allocation has ended", || host.allocation()["allocation_id"] != allocation["allocation_id"]);
    assert!(!is_alive(&pid), "it runs beside its replacement");
    until("the work is replaced", || host.read("copies").lines().count() == 2);
}

//! Test fixture: a real cluster and one real agent with the launcher `sh`, driven through the command line.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal};
use serde_json::Value;

use crate::cluster::free_host;
use crate::counts::is_thorough;
use crate::process::{Running, apart, slotkeeper, with_default_signals};
use crate::program;
use crate::wait::until;

/// With `TEST_IMAGE`, the scripts of `run` and `submit` run in a container; see `tests/run system/containers`.
pub fn image() -> Vec<String> {
    std::env::var("TEST_IMAGE").map(|image| vec![format!("--image={image}")]).unwrap_or_default()
}

/// A process that is killed when it is dropped.
pub struct Owned(pub Child);

impl Owned {
    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    pub fn status(&mut self) -> Option<i32> {
        until("the process ends", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Site {
    pub cluster: Running,
    pub server: String,
    all_servers: Vec<String>,
    dir: tempfile::TempDir,
}

impl Site {
    /// Starts the cluster, and writes the agent's file with these further keys.
    pub fn new(keys: &str) -> Self {
        Self::with_options(keys, &[])
    }

    /// The same with options for the servers. A quick run has one server, which costs far less than three.
    pub fn with_options(keys: &str, options: &[&str]) -> Self {
        if is_thorough() { Self::on_dev(keys, options) } else { Self::on_one_server(keys, options) }
    }

    /// Always one server, for options that `dev` lacks.
    pub fn on_one_server(keys: &str, options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let host = free_host();
        let [api, peer] = [7400, 7401].map(|port| format!("{host}1:{port}"));
        let mut server = slotkeeper(&["server", "--profile", "wan", "--free-space-floor", "16MiB"]);
        server.args(["--api-addr", &api, "--peer-addr", &peer, "--initial-cluster", &peer]);
        server.arg("--data-dir").arg(dir.path().join("data")).args(options);

        let site = Self::around(Running::start_heard(server), vec![api], dir, keys);
        site.must("--timeout 120s settings get");
        site
    }

    /// Always the three servers of `dev`, for a test of a leader change, of followers or of a local pool.
    pub fn on_dev(keys: &str, options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        let own = ["--task-managers", "0", "--data-dir", data_dir.to_str().unwrap()];
        let (cluster, ready) = crate::dev::start(&[&own, options].concat());
        Self::around(cluster, serde_json::from_value(ready["servers"].clone()).unwrap(), dir, keys)
    }

    fn around(cluster: Running, all_servers: Vec<String>, dir: tempfile::TempDir, keys: &str) -> Self {
        let server = all_servers[0].clone();
        let file = format!(
            "\u{feff}servers = ['{server}']\r\nid = 'w'\r\nwork_dir = 'work'\r\n{keys}\r\n\
             [launchers.sh]\r\ncommand = ['sh', '-c']\r\nenv_allowed = ['OUT']\r\n"
        );
        let mounts = format!("images = ['*']\nmounts = ['{}']\n", dir.path().display());
        fs::write(dir.path().join("agent.toml"), file + if image().is_empty() { "" } else { &mounts })
            .unwrap();
        Self { cluster, server, all_servers, dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Starts the agent under the command `wrapper`, and waits until it is registered.
    pub fn agent(&self, wrapper: &[&str]) -> Owned {
        let words = [wrapper, &[program::word(), "agent", "--config", "agent.toml"]].concat();
        let mut agent = with_default_signals(command(words[0], &words[1..]));
        agent.current_dir(self.dir.path()).stderr(File::create(self.path("agent.log")).unwrap());
        let mut agent = Owned(agent.spawn().unwrap());
        until("the agent is registered", || {
            assert_eq!(agent.0.try_wait().unwrap(), None, "{}", self.read("agent.log"));
            self.read("agent.log").contains("registered")
        });
        agent
    }

    pub fn cli(&self, arguments: &[&str]) -> Command {
        let mut cli = command(program::word(), &[&["--servers", &self.server], arguments].concat());
        cli.env("XDG_CACHE_HOME", self.path("cache"));
        cli
    }

    pub fn ask(&self, arguments: &[&str]) -> Value {
        let output = self.cli(&[&["--output", "json"], arguments].concat()).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// `slotkeeper run` of a shell script, to which `$OUT` names the file `out` of this site.
    pub fn run(&self, options: &[&str], script: &str) -> Command {
        let out = format!("OUT={}", self.path("out").display());
        let mut run = self.cli(&["run", "job", "--launcher", "sh", "--env", &out]);
        run.args(image()).args(options).args(["--", script]);
        run
    }

    /// Lets the agent and the commands use every server, so that the first may be killed.
    pub fn with_all_servers(mut self) -> Self {
        let file = self.read("agent.toml").replace(&self.server, &self.all_servers.join("', '"));
        fs::write(self.path("agent.toml"), file).unwrap();
        self.server = self.all_servers.join(",");
        self
    }

    /// Adds keys to the launcher `sh`.
    pub fn with_launcher_keys(self, keys: &str) -> Self {
        fs::write(self.path("agent.toml"), self.read("agent.toml") + keys).unwrap();
        self
    }

    /// Starts a further agent with the same file, and waits until it is registered.
    pub fn agent_named(&self, id: &str, options: &[&str]) -> Owned {
        let work_dir = format!("work-{id}");
        let mut agent = command(
            program::word(),
            &["agent", "--config", "agent.toml", "--id", id, "--work-dir", &work_dir],
        );
        let log = format!("{id}.log");
        agent.args(options).current_dir(self.dir.path()).stderr(File::create(self.path(&log)).unwrap());
        let agent = Owned(with_default_signals(agent).spawn().unwrap());
        until("the agent is registered", || self.read(&log).contains("registered"));
        agent
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn must(&self, line: &str) -> String {
        let output = self.cli(&line.split_whitespace().collect::<Vec<_>>()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// `slotkeeper submit` of a shell script, to which `$OUT` names the file `out` of this site.
    pub fn submit(&self, job: &str, options: &str, script: &str) {
        let out = format!("OUT={}", self.path("out").display());
        let mut submit = self.cli(&["submit", job, "--launcher", "sh", "--env", &out]);
        submit.args(image()).args(options.split_whitespace()).args(["--", script]);
        let (status, said) = outcome(submit);
        assert_eq!(status, Some(0), "{said}");
    }

    /// The exit status and the messages of `wait job`.
    pub fn wait(&self, job: &str) -> (Option<i32>, String) {
        outcome(self.cli(&["--timeout", "120s", "wait", "job", job]))
    }

    pub fn attempts(&self, job: &str) -> Vec<Value> {
        self.ask(&["jobs", "tasks", job, "--attempts"]).as_array().unwrap().clone()
    }

    /// The lines of the file `out`, once there are `count`.
    pub fn lines(&self, count: usize) -> Vec<String> {
        until("the script has written", || self.read("out").matches('\n').count() == count);
        self.read("out").lines().map(str::to_owned).collect()
    }

    /// Starts an agent that runs any command.
    pub fn commands_agent(&self, id: &str) -> Owned {
        self.agent_named(id, &["--allow-commands"])
    }

    /// Runs a shell script in the site's folder, in which `sk` is the command line.
    pub fn shell(&self, script: &str) -> (Option<i32>, String, String) {
        let program = program::word();
        let script =
            format!("sk() {{ {program} --servers {} --timeout 120s \"$@\"; }}\n{script}", self.server);
        let mut shell = apart("sh", &[]);
        shell.args(["-ec", &script]).current_dir(self.path("")).env("XDG_CACHE_HOME", self.path("cache"));
        let output = shell.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    }

    #[track_caller]
    pub fn prints(&self, script: &str) -> String {
        let (status, printed, said) = self.shell(script);
        assert_eq!(status, Some(0), "{script}\n{said}");
        printed.trim_end().to_owned()
    }

    #[track_caller]
    pub fn refuses(&self, script: &str, cause: &str) {
        let (status, _, said) = self.shell(script);
        assert!(status != Some(0) && said.contains(cause), "{script}\n{status:?}: {said}");
    }
}

fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = apart(program, arguments);
    command.stdin(Stdio::null());
    command
}

/// The exit status and standard error.
pub fn outcome(mut command: Command) -> (Option<i32>, String) {
    let Output { status, stderr, .. } = command.output().unwrap();
    (status.code(), String::from_utf8_lossy(&stderr).into_owned())
}

pub fn is_alive(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Whether SIGSTOP or a cgroup's freezer holds the process.
pub fn is_frozen(pid: &str) -> bool {
    let read = |path: String| fs::read_to_string(path).unwrap_or_default();
    let is_frozen_by = |membership: &str| match membership
        .split_once(':')
        .map(|(_, rest)| rest.split_once(':'))
    {
        Some(Some(("freezer", path))) => {
            read(format!("/sys/fs/cgroup/freezer{path}/freezer.state")) == "FROZEN\n"
        }
        Some(Some(("", path))) => read(format!("/sys/fs/cgroup{path}/cgroup.events")).contains("frozen 1"),
        _ => false,
    };
    read(format!("/proc/{pid}/stat")).contains(") T ")
        || read(format!("/proc/{pid}/cgroup")).lines().any(is_frozen_by)
}

//! Clusters that `--init` and invitations make. Each machine and each person has a home directory of its own.

mod joining;
mod people;
mod slurm;
mod years;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;
use slotkeeper_testkit::wait::Polling;

use super::secured::PROGRAM;
use crate::cluster::SETTLE;

#[track_caller]
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut polling = Polling::within(SETTLE * 2);
    while !holds() {
        polling.pause_blocking(|| format!("still not so: {what}"));
    }
}

fn seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

struct Site {
    folder: tempfile::TempDir,
    network: String,
    /// For every server.
    options: &'static str,
    running: BTreeMap<String, Child>,
}

impl Drop for Site {
    fn drop(&mut self) {
        for name in Vec::from_iter(self.running.keys().cloned()) {
            self.kill(&name);
            if std::thread::panicking() {
                let log = self.log(&name);
                eprintln!("== {name}\n{}", &log[log.floor_char_boundary(log.len().saturating_sub(3_000))..]);
            }
        }
    }
}

impl Site {
    /// The server `s1`, with the person `admin` logged in.
    fn found(options: &'static str) -> Self {
        static SITES: AtomicU32 = AtomicU32::new(0);
        let number = std::process::id() * 16 + SITES.fetch_add(1, Ordering::Relaxed);
        let network = format!("127.{}.{}.", 252 + number / 254 % 3, 1 + number % 254);
        let mut site =
            Self { folder: tempfile::tempdir().unwrap(), network, options, running: BTreeMap::new() };
        site.start_server(1, "--init", None);
        site.log_in_first_admin(1);
        site
    }

    fn log_in_first_admin(&self, server: u8) {
        let file = self.data_dir(server).join("admin.invite");
        until("admin.invite is written", || file.exists());
        self.run("admin", &format!("login --invite-file {}", file.display()));
    }

    fn home(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn data_dir(&self, server: u8) -> PathBuf {
        self.home(&format!("s{server}")).join("data")
    }

    fn address(&self, server: u8) -> String {
        format!("{}{server}:7400", self.network)
    }

    /// `line` is read by a shell, in the home directory of `name`.
    fn command(&self, name: &str, line: &str, invitation: Option<&str>) -> Command {
        fs::create_dir_all(self.home(name)).unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec \"$0\" {line}"), PROGRAM])
            .current_dir(self.home(name))
            .stdin(Stdio::null());
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.home(name));
        command.envs(invitation.map(|invitation| ("SLOTKEEPER_INVITE", invitation)));
        command
    }

    /// The default timeout gives each of five servers only 2 s, which a busy machine exceeds.
    fn output(&self, name: &str, line: &str) -> Output {
        self.command(name, line, None).env("SLOTKEEPER_TIMEOUT", "60s").output().unwrap()
    }

    #[track_caller]
    fn run(&self, name: &str, line: &str) -> String {
        let output = self.output(name, line);
        assert!(output.status.success(), "{name}: {line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// `Null` if the command fails.
    fn json(&self, name: &str, line: &str) -> Value {
        let output = self.output(name, &format!("{line} -o json"));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    #[track_caller]
    fn assert_refused(&self, name: &str, line: &str, invitation: Option<&str>, cause: &str) {
        let output = self.command(name, line, invitation).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(cause), "{name}: {line}: {said}");
        let secret =
            invitation.and_then(|invitation| invitation.split('/').nth(4)).filter(|secret| secret.len() > 8);
        assert!(secret.is_none_or(|secret| !said.contains(secret)), "{said}");
    }

    fn start(&mut self, name: &str, line: &str, invitation: Option<&str>) {
        let mut command = self.command(name, line, invitation);
        let log = File::options().create(true).append(true).open(self.home(name).join("log")).unwrap();
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        assert!(self.running.insert(name.to_owned(), child).is_none());
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.home(name).join("log")).unwrap_or_default()
    }

    fn kill(&mut self, name: &str) {
        let mut child = self.running.remove(name).unwrap();
        let _ = child.kill();
        child.wait().unwrap();
    }

    fn server_line(&self, server: u8, more: &str) -> String {
        let peer = format!("{}{server}:7401", self.network);
        format!(
            "server --data-dir data --api-addr {} --peer-addr {peer} {} {more}",
            self.address(server),
            self.options
        )
    }

    fn start_server(&mut self, server: u8, more: &str, invitation: Option<&str>) {
        self.start(&format!("s{server}"), &self.server_line(server, more), invitation);
    }

    fn members(&self) -> Vec<Value> {
        self.json("admin", "members list")["members"].as_array().cloned().unwrap_or_default()
    }

    fn node_id(&self, server: u8) -> u64 {
        let cluster: Value = serde_json::from_str(&self.run("admin", "members list -o json")).unwrap();
        let mut members = cluster["members"].as_array().unwrap().iter();
        members.find(|member| member["api_addr"] == self.address(server)).unwrap()["node_id"]
            .as_u64()
            .unwrap()
    }

    #[track_caller]
    fn wait_for_voters(&self, servers: &[u8]) {
        let wanted: Vec<_> = servers.iter().map(|server| self.address(*server)).collect();
        until(&format!("{servers:?} vote"), || {
            let members = self.members();
            let votes = |member: &Value| member["role"] == "voter" && member["state"] != "unreachable";
            let is_wanted = |member: &Value| wanted.iter().any(|address| member["api_addr"] == *address);
            members.len() == wanted.len() && members.iter().all(|member| votes(member) && is_wanted(member))
        });
    }

    fn add_servers(&mut self, servers: &[u8]) {
        let invitation = self.run("admin", "invite server");
        servers.iter().for_each(|server| self.start_server(*server, "", Some(&invitation)));
    }

    fn agent_line(id: &str) -> String {
        format!("agent --id {id} --allow-commands --isolation off --work-user {}", crate::process::own_user())
    }

    fn worker(&self, id: &str) -> Value {
        self.json("admin", &format!("task-managers get {id}"))
    }

    /// Returns when this process has registered.
    fn start_worker(&mut self, id: &str, invitation: Option<&str>) {
        let before = self.worker(id)["session_id"].clone();
        self.start(id, &Self::agent_line(id), invitation);
        until(&format!("{id} registers"), || {
            let now = self.worker(id);
            now["state"] == "active" && now["session_id"] != before
        });
    }

    fn add_user(&self, name: &str) {
        let invitation = self.run("admin", &format!("invite user {name} --queue lab"));
        assert!(self.command(name, "login", Some(&invitation)).status().unwrap().success());
    }

    fn tokens_of(&self, name: &str) -> Vec<String> {
        let all = self.json("admin", "tokens list").as_array().cloned().unwrap_or_default();
        let own = all.iter().filter(|token| token["name"] == name);
        own.map(|token| token["token_id"].as_str().unwrap().to_owned()).collect()
    }
}

/// The files below `top`.
fn files(top: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(top).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

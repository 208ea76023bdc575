//! Launched work through crashes, restarts and reloads of its agent, and through outages of the servers.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, is_alive, is_frozen, outcome};

const KEYS: &str = "slots = 2\nisolation = 'off'";
const KEPT: [&str; 2] = ["--keep-for", "10m"];
/// Prints before and after the file `out.go` appears. The file `out` gets its own id and its supervisor's.
const WAITS: &str = "echo before; echo $$ >> $OUT; echo $PPID >> $OUT; \
                     while [ ! -e $OUT.go ]; do sleep 0.05; done; echo after; exit 7";

struct Work {
    run: Owned,
    pid: String,
    supervisor: String,
    allocation: Value,
}

fn start(site: &Site, options: &[&str]) -> Work {
    let run = Owned(site.run(options, WAITS).spawn().unwrap());
    let [pid, supervisor] = site.lines(2).try_into().unwrap();
    until("the start is confirmed", || allocation(site)["state"] == "active");
    Work { run, pid, supervisor, allocation: allocation(site) }
}

fn allocation(site: &Site) -> Value {
    site.ask(&["allocations", "list"])[0].clone()
}

fn shorten_the_lease(site: &Site) {
    site.ask(&["settings", "set", "heartbeat_timeout=3s"]);
}

fn kill(pid: &str) {
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

impl Work {
    fn file(&self, name: &str) -> String {
        format!("work/{}/{name}", self.allocation["allocation_id"].as_str().unwrap())
    }

    fn end(&self, site: &Site) -> Value {
        let get = || site.ask(&["allocations", "get", self.allocation["allocation_id"].as_str().unwrap()]);
        until("the allocation has ended", || get()["state"] == "ended");
        get()
    }

    /// The one process goes on to its end, with all its output and its status.
    fn finishes(mut self, site: &Site) {
        fs::write(site.path("out.go"), "").unwrap();
        assert_eq!(self.run.status(), Some(7));
        assert_eq!(site.read(&self.file("stdout.log")), "before\nafter\n");
        assert_eq!(site.lines(2)[0], self.pid);
    }
}

#[test]
fn the_next_agent_adopts_the_work_of_one_that_crashed_or_kept_it() {
    let site = Site::new(&format!("{KEYS}\non_exit = 'keep'"));
    site.ask(&["settings", "set", "heartbeat_timeout=2m"]);
    let agent = site.agent(&[]);
    let work = start(&site, &[]);
    drop(agent);
    let mut agent = site.agent(&[]);
    agent.signal(Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    let _agent = site.agent(&[]);
    assert_eq!(allocation(&site), work.allocation);
    let supervisor = work.supervisor.clone();
    work.finishes(&site);
    until("the first supervisor has ended with its work", || !is_alive(&supervisor));
}

#[test]
fn an_agent_that_the_cluster_refuses_leaves_adopted_work_to_the_next() {
    let site = Site::new(KEYS);
    let agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    drop(agent);
    let (file, label) = (site.path("agent.toml"), format!("a={}", "x".repeat(2_000)));
    let mut refused = site.cli(&["agent", "--config", file.to_str().unwrap(), "--label", &label]);
    refused.current_dir(site.path(""));
    let (status, said) = outcome(refused);
    assert!(status != Some(0) && said.contains("adopted the work"), "{said}");
    let _agent = site.agent(&[]);
    work.finishes(&site);
}

#[test]
fn work_that_ends_without_an_agent_keeps_its_output_and_its_status() {
    let site = Site::new(KEYS);
    let agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    drop(agent);
    fs::write(site.path("out.go"), "").unwrap();
    until("the supervisor has nothing left to do", || !is_alive(&work.supervisor));
    let _agent = site.agent(&[]);
    work.finishes(&site);
}

#[test]
fn the_supervisor_enforces_the_deadline_of_a_paused_or_dead_agent() {
    for signal in [Signal::STOP, Signal::KILL] {
        let site = Site::new(KEYS);
        shorten_the_lease(&site);
        let agent = site.agent(&[]);
        let work = start(&site, &["--keep-for", "5s"]);
        agent.signal(signal);
        assert_eq!(work.end(&site)["reason"], "task_manager_lost");
        assert!(is_frozen(&work.pid), "it runs beside its replacement");
        kill(&work.pid);
    }
}

#[test]
fn kept_work_is_unreachable_while_its_agent_is_lost_and_goes_on_when_it_returns() {
    let site = Site::new(KEYS);
    shorten_the_lease(&site);
    let agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    agent.signal(Signal::STOP);
    until("the allocation is unreachable", || allocation(&site)["unreachable"] == true);
    agent.signal(Signal::CONT);
    until("the allocation is as before", || allocation(&site) == work.allocation);
    work.finishes(&site);
}

#[test]
fn work_that_may_be_replaced_ends_with_the_lease_and_stops_when_its_agent_returns() {
    let site = Site::new(KEYS);
    shorten_the_lease(&site);
    let agent = site.agent(&[]);
    let work = start(&site, &["--keep-for", "10m", "--replace"]);
    agent.signal(Signal::STOP);
    assert_eq!(work.end(&site)["reason"], "task_manager_lost");
    assert!(is_alive(&work.pid));
    agent.signal(Signal::CONT);
    until("the old copy has stopped", || !is_alive(&work.pid));
}

#[test]
fn the_setting_keeps_work_through_an_outage_of_all_servers() {
    let site = Site::new(KEYS);
    site.ask(&["settings", "set", "heartbeat_timeout=3s", "keep_for=10m"]);
    let _agent = site.agent(&[]);
    let work = start(&site, &[]);
    assert_eq!(work.allocation["on_disconnect"], json!({"keep_for": "10m", "replace": false}));
    site.cluster.signal(Signal::STOP);
    until("the lease is over", || site.read("agent.log").contains("no heartbeat was answered in time"));
    site.cluster.signal(Signal::CONT);
    work.finishes(&site);
}

#[test]
fn a_drain_ends_kept_work_only_after_it_has_stopped() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    site.ask(&["task-managers", "drain", "w", "--deadline", "0s", "--yes"]);
    assert_eq!(work.end(&site)["reason"], "drain_deadline");
    assert!(!is_alive(&work.pid));
}

#[test]
fn work_whose_directory_is_removed_is_stopped() {
    let site = Site::new(KEYS);
    let agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    drop(agent);
    fs::rename(site.path("work"), site.path("removed")).unwrap();
    until("all processes are gone", || !is_alive(&work.pid) && !is_alive(&work.supervisor));
}

#[test]
fn the_descendants_of_a_killed_supervisor_are_killed_by_its_agent_or_the_next() {
    let script =
        "echo $PPID >> $OUT; setsid sleep 300 & echo $! >> $OUT; env -i sleep 300 & echo $! >> $OUT; wait";
    for (agent_dies, status) in [(false, 137), (true, 1)] {
        let site = Site::new(KEYS);
        let mut agent = Some(site.agent(&[]));
        let mut run = Owned(site.run(&KEPT, script).spawn().unwrap());
        let pids = site.lines(3);
        until("the start is confirmed", || allocation(&site)["state"] == "active");
        agent.take_if(|_| agent_dies);
        kill(&pids[0]);
        until("the supervisor is gone", || !is_alive(&pids[0]));
        let _agent = agent.unwrap_or_else(|| site.agent(&[]));
        assert_eq!(run.status(), Some(status));
        assert!(!is_alive(&pids[1]) && !is_alive(&pids[2]));
        assert_eq!(outcome(site.run(&[], "true")).0, Some(0), "a new supervisor takes new work");
    }
}

#[test]
fn a_record_of_an_earlier_boot_touches_no_process_and_one_of_a_later_release_stops_the_agent() {
    let site = Site::new(KEYS);
    let dir = site.path("work/00000000-0000-0000-0000-000000000001");
    fs::create_dir_all(&dir).unwrap();
    let mut bystander = std::process::Command::new("setsid");
    let bystander = Owned(bystander.args(["sleep", "300"]).current_dir(&dir).spawn().unwrap());
    let record = |version: u32| {
        let leader = json!({"pid": bystander.0.id(), "started_ticks": 0});
        let record = json!({"version": version, "leader": leader, "boot_id": "another"});
        fs::write(dir.join("running"), record.to_string()).unwrap();
    };
    record(2);
    let (status, said) = outcome(site.cli(&["agent", "--work-dir", site.path("work").to_str().unwrap()]));
    assert!(status == Some(3) && said.contains("has version 2, and this release reads 1"), "{said}");
    record(1);
    let _agent = site.agent(&[]);
    assert!(is_alive(&bystander.0.id().to_string()));
}

#[test]
fn a_reload_adds_a_launcher_and_a_mistake_in_the_file_changes_nothing() {
    let site = Site::new(KEYS);
    let agent = site.agent(&[]);
    let work = start(&site, &KEPT);
    let file = site.read("agent.toml").replace('\u{feff}', "");
    let reload = |text: String, said: &str| {
        fs::write(site.path("agent.toml"), text).unwrap();
        agent.signal(Signal::HUP);
        until(said, || site.read("agent.log").contains(said));
    };
    reload(format!("slot = 1\n{file}"), "did you mean `slots`");
    let check = site.cli(&["agent", "--check", "--config", site.path("agent.toml").to_str().unwrap()]);
    assert_eq!(outcome(check).0, Some(2));
    reload(
        format!("labels = {{ a = '{}' }}\n{file}", "x".repeat(2_000)),
        "refuses the reloaded configuration",
    );
    reload(format!("ended_kept = 1\n{file}[launchers.done]\ncommand = ['true']"), "when the agent restarts");
    until("the launcher is offered", || {
        site.ask(&["task-managers", "get", "w"])["launchers"] == json!(["done", "sh"])
    });
    assert_eq!(outcome(site.cli(&["run", "other", "--launcher", "done"])).0, Some(0));
    assert_eq!(site.ask(&["task-managers", "get", "w"])["enforces_limits"], false);
    work.finishes(&site);
}

#[test]
fn ended_work_loses_its_scratch_files_and_stays_within_the_budget() {
    let site = Site::new(&format!("{KEYS}\nended_kept_size = '3MiB'"));
    let _agent = site.agent(&[]);
    let script = "echo $SLOTKEEPER_ALLOCATION_DIR >> $OUT; echo state > $SLOTKEEPER_SCRATCH_DIR/state; \
                  mkdir cache; head -c 2000000 /dev/urandom > cache/file; chmod 555 cache";
    for _ in 0..2 {
        assert_eq!(outcome(site.run(&[], script)).0, Some(0));
    }
    let [older, newer] = <[String; 2]>::try_from(site.lines(2)).unwrap().map(std::path::PathBuf::from);
    until("the older one is gone", || !older.exists() && !newer.join("scratch").exists());
    assert!(newer.join("work/cache/file").exists());
    fs::set_permissions(newer.join("work/cache"), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .unwrap();
}

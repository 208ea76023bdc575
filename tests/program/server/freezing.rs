//! Launched work is frozen while its lease has lapsed, and goes on if the cluster still wants it.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use serde_json::json;
use slotkeeper_testkit::drill::must;
use slotkeeper_testkit::http::Caller;
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, is_alive, is_frozen, outcome};

/// The file `out` gets its id and that of a child in another session. It ends when `out.go` appears.
const WAITS: &str = "setsid sh -c 'echo $$ >> $OUT; exec sleep 300' >/dev/null 2>&1 & child=$!; echo $$ >> $OUT; \
                     while [ ! -e $OUT.go ]; do sleep 0.05; done; kill $child";

fn site(keys: &str) -> Site {
    let site = Site::new(&format!("slots = 4\nisolation = 'off'\n{keys}"));
    site.must("settings set heartbeat_timeout=3s");
    site
}

fn wait_until_confirmed(site: &Site, count: usize) {
    until("the starts are confirmed", || {
        let allocations = site.ask(&["allocations", "list"]);
        allocations.as_array().unwrap().iter().filter(|one| one["state"] == "active").count() == count
    });
}

fn freeze_by_pausing_the_servers(site: &Site, pids: &[String]) {
    site.cluster.signal(Signal::STOP);
    until("all processes are frozen", || pids.iter().all(|pid| is_frozen(pid)));
}

fn send(pid: &str, signal: Signal) {
    rustix::process::kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), signal).unwrap();
}

/// A process that is stopped until this is dropped.
struct Stalled(String);

impl Stalled {
    fn new(pid: &str) -> Self {
        send(pid, Signal::STOP);
        Self(pid.to_owned())
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        send(&self.0, Signal::CONT);
    }
}

#[test]
fn a_gang_goes_on_after_a_pause_of_the_servers_and_its_log_tells_of_the_freeze() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.submit("job", "--tasks 2 --gang --keep-for 0s", WAITS);
    let pids = site.lines(4);
    wait_until_confirmed(&site, 2);

    freeze_by_pausing_the_servers(&site, &pids);
    site.cluster.signal(Signal::CONT);
    until("all processes are thawed", || pids.iter().all(|pid| is_alive(pid) && !is_frozen(pid)));

    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!(site.wait("job").0, Some(0));
    assert_eq!(site.lines(4), pids, "no task has started again");
    let log = site.must("logs job --task 0 --stderr");
    assert!(log.contains("this work was frozen for") && log.contains("goes on"), "{log}");
}

#[test]
fn a_restarted_agent_thaws_the_work_that_its_supervisor_has_frozen() {
    let site = site("");
    let agent = site.agent(&[]);
    let mut run = Owned(site.run(&[], WAITS).spawn().unwrap());
    let pids = site.lines(2);
    wait_until_confirmed(&site, 1);

    site.cluster.signal(Signal::STOP);
    drop(agent);
    until("all processes are frozen", || pids.iter().all(|pid| is_frozen(pid)));
    // The cluster must not find the worker silent for long, however slowly the agent starts.
    site.cluster.signal(Signal::CONT);
    site.must("settings set heartbeat_timeout=2m");
    let _agent = site.agent(&[]);

    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!(run.status(), Some(0));
}

#[test]
fn frozen_work_that_was_replaced_is_killed_without_running_again() {
    let site = site("");
    let agent = site.agent(&[]);
    // Any further instruction would run the trap, or see the file.
    let script = "trap 'echo ran >> $OUT.ran' TERM CONT; echo $$ >> $OUT; \
                  while [ ! -e $OUT.go ]; do sleep 0.05; done; echo ran >> $OUT.ran";
    let mut run = Owned(site.run(&[], script).spawn().unwrap());
    let pid = site.lines(1).remove(0);
    wait_until_confirmed(&site, 1);

    agent.signal(Signal::STOP);
    assert_eq!(run.status(), Some(1));
    assert!(is_frozen(&pid), "it runs beside its replacement");
    fs::write(site.path("out.go"), "").unwrap();
    agent.signal(Signal::CONT);

    until("it is killed", || !is_alive(&pid));
    assert_eq!(site.read("out.ran"), "");
}

#[test]
fn work_is_killed_after_frozen_max_also_without_an_agent() {
    for frozen_max in ["0s", "1s"] {
        let site = site(&format!("frozen_max = '{frozen_max}'"));
        let agent = site.agent(&[]);
        let _run = Owned(site.run(&[], WAITS).spawn().unwrap());
        let pids = site.lines(2);
        drop(agent);
        until("all processes are killed", || !pids.iter().any(|pid| is_alive(pid)));
    }
}

#[test]
fn frozen_time_counts_towards_a_time_limit() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.submit("job", "--time 6s --keep-for 0s", WAITS);
    let pids = site.lines(2);
    let started = Instant::now();

    freeze_by_pausing_the_servers(&site, &pids);
    until("the limit has passed", || started.elapsed() > Duration::from_secs(6));
    site.cluster.signal(Signal::CONT);

    let (status, said) = outcome(site.cli(&["--timeout", "120s", "wait", "job", "job"]));
    assert!(status == Some(1) && said.contains("time limit"), "{said}");
    until("all processes are gone", || !pids.iter().any(|pid| is_alive(pid)));
}

#[test]
fn a_slot_in_which_nothing_runs_outlives_a_pause_of_the_servers() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.must("jobs put job");
    let (mut caller, two) = (Caller::new(std::slice::from_ref(&site.server), 0), json!({"slots": 2}));
    let allocate = must(&mut caller, ("POST", "/v1/jobs/job/allocations"), "two", &two);
    tokio::runtime::Runtime::new().unwrap().block_on(allocate);
    wait_until_confirmed(&site, 2);
    let granted = site.ask(&["allocations", "list"]);

    site.cluster.signal(Signal::STOP);
    until("the lease is over", || site.read("agent.log").contains("no heartbeat was answered in time"));
    site.cluster.signal(Signal::CONT);

    // The agent would report a lost slot before it confirms a later one.
    assert_eq!(
        outcome(site.cli(&["run", "other", "--launcher", "sh", "--wait", "2m", "--", "true"])).0,
        Some(0)
    );
    assert_eq!(site.ask(&["allocations", "list"]), granted);
}

#[test]
fn all_of_128_slots_are_frozen_when_their_worker_is_lost() {
    let site = Site::new("slots = 128\nisolation = 'off'");
    let agent = site.agent(&[]);
    let _run = Owned(site.run(&["--slots", "128"], "sleep 300 & echo $! >> $OUT; wait").spawn().unwrap());
    let pids = site.lines(128);
    wait_until_confirmed(&site, 128);

    agent.signal(Signal::STOP);
    until("the worker is lost", || site.ask(&["task-managers", "get", "w"])["state"] == "lost");
    let running = pids.iter().filter(|pid| is_alive(pid) && !is_frozen(pid)).count();
    agent.signal(Signal::CONT);

    assert_eq!(running, 0);
    until("all processes are killed", || !pids.iter().any(|pid| is_alive(pid)));
}

#[test]
fn the_agent_kills_the_work_of_a_stalled_supervisor_at_its_deadline() {
    let site = site("");
    let _agent = site.agent(&[]);
    let script = "[ -e $OUT.go ] && exit; echo $PPID >> $OUT; sleep 300 & echo $! >> $OUT; wait";
    site.submit("job", "--keep-for 0s", script);
    let [supervisor, pid] = site.lines(2).try_into().unwrap();
    wait_until_confirmed(&site, 1);

    let stalled = Stalled::new(&supervisor);
    site.cluster.signal(Signal::STOP);
    until("it is killed", || !is_alive(&pid));
    site.cluster.signal(Signal::CONT);
    until("the attempt has ended", || site.ask(&["allocations", "list", "--ended"]) != json!([]));

    fs::write(site.path("out.go"), "").unwrap();
    drop(stalled);
    assert_eq!(site.wait("job").0, Some(0));
    assert_eq!(site.attempts("job").len(), 2);
}

#[test]
fn a_stalled_supervisor_makes_its_worker_unhealthy_and_loses_only_cancelled_work() {
    let site = Site::new("slots = 4\nisolation = 'off'");
    let _agent = site.agent(&[]);
    site.submit("kept", "", WAITS);
    site.lines(2);
    site.submit("cancelled", "--stop-grace 1s", "echo $PPID >> $OUT; echo $$ >> $OUT; exec sleep 300");
    let [_, _, supervisor, pid] = site.lines(4).try_into().unwrap();
    wait_until_confirmed(&site, 2);
    let is_unhealthy = || site.ask(&["task-managers", "get", "w"])["health"] == "unhealthy";

    let stalled = Stalled::new(&supervisor);
    until("the worker is unhealthy", is_unhealthy);
    site.must("jobs cancel cancelled --yes");
    until("the cancelled work is killed", || !is_alive(&pid));

    drop(stalled);
    until("the worker is healthy", || !is_unhealthy());
    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!((site.wait("kept").0, site.attempts("kept").len()), (Some(0), 1));
}

/// With job control, the wait of a shell also ends when its child stops.
const JOB_CONTROL: &str = r#"exec bash -c 'set -m; echo $$ >> $OUT
    (echo $BASHPID >> $OUT; until [ -e $OUT.go ]; do sleep 0.05; done; echo finished >> $OUT.done); true'"#;

#[test]
fn a_shell_with_job_control_does_not_notice_a_freeze() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.submit("job", "--tasks 4 --keep-for 0s", JOB_CONTROL);
    let pids = site.lines(8);
    wait_until_confirmed(&site, 4);

    freeze_by_pausing_the_servers(&site, &pids);
    site.cluster.signal(Signal::CONT);
    until("all processes are thawed", || !pids.iter().any(|pid| is_frozen(pid)));

    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!(site.wait("job").0, Some(0));
    assert_eq!((site.read("out.done").lines().count(), site.lines(8)), (4, pids));
}

#[test]
fn a_shell_that_is_continued_beside_its_frozen_child_does_not_succeed() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.submit("job", "--keep-for 0s", JOB_CONTROL);
    let pids = site.lines(2);
    wait_until_confirmed(&site, 1);

    freeze_by_pausing_the_servers(&site, &pids);
    send(&pids[0], Signal::CONT);
    until("the shell has gone on", || !is_alive(&pids[0]));
    site.cluster.signal(Signal::CONT);

    site.lines(4);
    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!((site.wait("job").0, site.read("out.done").as_str()), (Some(0), "finished\n"));
}

#[test]
fn a_thawed_task_gets_no_signal_for_a_time_limit_that_was_extended_meanwhile() {
    let site = site("");
    let agent = site.agent(&[]);
    site.submit("job", "--time 10m --signal USR1@590s --keep-for 0s", WAITS);
    let pids = site.lines(2);
    let started = Instant::now();
    wait_until_confirmed(&site, 1);

    freeze_by_pausing_the_servers(&site, &pids);
    agent.signal(Signal::STOP);
    site.cluster.signal(Signal::CONT);
    // In this order, the answer to a waiting heartbeat cannot combine the long lease with the earlier limit.
    site.must("jobs set job --time 1h");
    site.must("settings set heartbeat_timeout=2m");
    until("the earlier signal is due", || started.elapsed() > Duration::from_secs(10));
    agent.signal(Signal::CONT);
    until("all processes are thawed", || !pids.iter().any(|pid| is_frozen(pid)));

    fs::write(site.path("out.go"), "").unwrap();
    assert_eq!((site.wait("job").0, site.lines(2)), (Some(0), pids));
}

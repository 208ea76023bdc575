//! What the end of an attempt means, on real processes.
//!
//! Each way of ending meets twelve batches: tasks that exit with 0 on SIGTERM, fail on it or ignore it; alone and
//! in a gang; with and without `replace`. None has a retry. A quick run takes three of them, which have each of
//! these traits.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use slotkeeper_testkit::counts::{by_tier, is_thorough};
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, outcome};

const REACTIONS: [(&str, &str); 3] = [("saves", "sleep 0.3; exit 0"), ("fails", "exit 1"), ("ignores", "")];
const QUICK_BATCHES: [&str; 3] = ["saves-2-false", "fails-1-true", "ignores-1-false"];

/// The first attempt waits. A later one finishes, and notes if a process of an earlier one still runs.
const SCRIPT: &str = r#"own=$OUT.$SLOTKEEPER_JOB_ID
    if [ $SLOTKEEPER_ATTEMPT = 1 ]; then echo $$ >>$own; echo $$ $PPID >>$OUT; while :; do sleep 1 & wait; done; fi
    for pid in $(cat $own); do grep -qs '^State:.[RSD]' /proc/$pid/status && echo overlap >>$own.end; done
    echo finished >>$own.end"#;

/// The tasks of all batches together.
fn processes() -> usize {
    by_tier(4, 18)
}

struct Batch {
    job: String,
    tasks: usize,
    may_overlap: bool,
}

struct Scene {
    site: Site,
    agent: Owned,
    batches: Vec<Batch>,
}

impl Scene {
    /// For ends that may wait for the lease. It is as short as the machine's load allows.
    fn start(options: &str) -> Self {
        ["6s", "15s", "40s"].into_iter().find_map(|lease| Self::try_start(options, lease)).unwrap()
    }

    /// For ends that wait for no lease. A busy machine then fences no agent.
    fn with_long_lease(options: &str) -> Self {
        (0..3).find_map(|_| Self::try_start(options, "2m")).unwrap()
    }

    /// `None` if a batch is past its first attempt: another test had its gang's port, or the lease ran out.
    fn try_start(options: &str, lease: &str) -> Option<Self> {
        let site = Site::new(&format!("slots = {}\nisolation = 'off'", processes()))
            .with_launcher_keys("stop_grace = '1s'");
        site.must(&format!("settings set heartbeat_timeout={lease} preemption=on preemption_grace=2s"));
        let mut batches = Vec::new();
        for (reaction, trap) in REACTIONS {
            for (shape, tasks) in [("", 1), ("--gang --tasks 2", 2)] {
                for terms in ["--keep-for 3s", "--keep-for 3s --replace"] {
                    let may_overlap = terms.ends_with("replace");
                    let job = format!("{reaction}-{tasks}-{may_overlap}");
                    if !is_thorough() && !QUICK_BATCHES.contains(&job.as_str()) {
                        continue;
                    }
                    site.submit(
                        &job,
                        &format!("{shape} {terms} {options}"),
                        &format!("trap '{trap}' TERM; {SCRIPT}"),
                    );
                    batches.push(Batch { job, tasks, may_overlap });
                }
            }
        }
        let agent = site.agent(&[]);
        let restarted =
            || batches.iter().find(|batch| !site.read(&format!("out.{}.end", batch.job)).is_empty());
        until("all tasks run", || site.read("out").lines().count() == processes() || restarted().is_some());
        if let Some(batch) = restarted() {
            let shown = site.must(&format!("jobs get {}", batch.job));
            let causes = ["MASTER_PORT", "task_manager_fenced", "task_manager_lost"];
            assert!(causes.iter().any(|cause| shown.contains(cause)), "{shown}");
            return None;
        }
        Some(Self { site, agent, batches })
    }

    fn pids(&self, column: usize) -> Vec<Pid> {
        let pid =
            |line: &String| Pid::from_raw(line.split(' ').nth(column).unwrap().parse().unwrap()).unwrap();
        self.site.lines(processes()).iter().map(pid).collect()
    }

    fn signal_supervisor(&self, signal: Signal) {
        kill_process(self.pids(1)[0], signal).unwrap();
    }

    fn restart_agent(&mut self) {
        self.agent.status();
        self.agent = self.site.agent(&[]);
    }

    /// Every task runs again to its end, and its first attempt has one of `causes`.
    fn all_run_again(&self, causes: &[&str]) {
        for Batch { job, tasks, may_overlap } in &self.batches {
            let (status, said) = self.site.wait(job);
            assert_eq!(status, Some(0), "{said}");
            let ends = self.site.read(&format!("out.{job}.end"));
            assert!(ends.matches("finished").count() >= *tasks, "{job} has succeeded unfinished");
            assert!(*may_overlap || !ends.contains("overlap"), "two copies of {job} ran");
            let mut first = self.site.attempts(job);
            first.retain(|attempt| attempt["attempt"] == 1);
            assert_eq!(first.len(), *tasks, "{first:?}");
            assert!(first.iter().all(|attempt| attempt["outcome"] == "interrupted"), "{job}: {first:?}");
            assert!(
                first.iter().any(|attempt| causes.contains(&attempt["cause"].as_str().unwrap())),
                "{job}: {first:?}"
            );
        }
    }

    /// No task succeeds, and none runs again.
    fn none_succeeds(&self, status: &str, cause: &str) {
        for Batch { job, tasks, .. } in &self.batches {
            let (exit, said) = self.site.wait(job);
            assert!(exit == Some(1) && said.contains(status), "{job}: {said}");
            until("the attempts have ended", || {
                self.site.attempts(job).iter().all(|end| end["outcome"] != "running")
            });
            let attempts = self.site.attempts(job);
            assert_eq!(attempts.len(), *tasks, "{attempts:?}");
            assert!(attempts.iter().all(|attempt| attempt["outcome"] != "succeeded"), "{attempts:?}");
            assert!(attempts.iter().any(|attempt| attempt["cause"] == cause), "{attempts:?}");
        }
    }
}

#[test]
fn a_stopped_supervisor() {
    let scene = Scene::with_long_lease("");
    scene.signal_supervisor(Signal::TERM);
    scene.all_run_again(&["supervisor_stopped"]);
}

#[test]
fn a_shutdown_that_signals_the_work_before_its_supervisor() {
    let mut scene = Scene::start("");
    let (work, supervisor) = (scene.pids(0), scene.pids(1)[0]);
    // The supervisor waits for a twentieth of a task's time, so the tasks must have some age.
    scene.site.submit("clock", "", "sleep 2");
    let clock = scene.site.agent_named("clock", &["--slots", "1"]);
    assert_eq!(scene.site.wait("clock").0, Some(0));
    clock.signal(Signal::TERM);
    until("the other agent has left", || {
        scene.site.ask(&["task-managers", "list"]).as_array().unwrap().len() == 1
    });
    work.into_iter().chain([supervisor]).for_each(|pid| kill_process(pid, Signal::TERM).unwrap());
    scene.agent.signal(Signal::TERM);
    scene.restart_agent();
    scene.all_run_again(&["supervisor_stopped", "task_manager_left"]);
}

#[test]
fn a_killed_supervisor() {
    let scene = Scene::with_long_lease("");
    scene.signal_supervisor(Signal::KILL);
    scene.all_run_again(&["supervisor_lost"]);
}

#[test]
fn a_stopped_agent() {
    let mut scene = Scene::start("");
    scene.agent.signal(Signal::TERM);
    scene.restart_agent();
    scene.all_run_again(&["task_manager_left"]);
}

#[test]
fn a_power_failure() {
    let mut scene = Scene::start("");
    scene.agent.signal(Signal::KILL);
    scene.signal_supervisor(Signal::KILL);
    scene.restart_agent();
    scene.all_run_again(&["task_manager_restarted", "task_manager_lost"]);
}

#[test]
fn a_silent_agent() {
    let scene = Scene::start("");
    scene.agent.signal(Signal::STOP);
    let _spare = scene.site.agent_named("spare", &[]);
    scene.all_run_again(&["task_manager_lost"]);
}

#[test]
fn a_removed_task_manager() {
    let scene = Scene::start("");
    let _spare = scene.site.agent_named("spare", &[]);
    scene.site.must("task-managers remove w --yes");
    scene.all_run_again(&["task_manager_left"]);
}

#[test]
fn a_release() {
    let scene = Scene::with_long_lease("");
    let _spare = scene.site.agent_named("spare", &[]);
    for Batch { job, .. } in &scene.batches {
        let held = scene.site.attempts(job)[0]["allocation_id"].clone();
        scene.site.must(&format!("release {job} {}", held.as_str().unwrap()));
    }
    scene.all_run_again(&["released"]);
}

#[test]
fn a_drain() {
    let scene = Scene::with_long_lease("");
    let _spare = scene.site.agent_named("spare", &[]);
    scene.site.must("task-managers drain w --deadline 1s --yes");
    scene.all_run_again(&["drain_deadline"]);
}

#[test]
fn a_preemption() {
    let scene = Scene::with_long_lease("");
    scene.site.submit("urgent", &format!("--priority 9 --gang --tasks {}", processes()), "true");
    scene.all_run_again(&["preempted"]);
}

#[test]
fn a_cancellation() {
    let scene = Scene::with_long_lease("");
    scene.batches.iter().for_each(|batch| drop(scene.site.must(&format!("jobs cancel {}", batch.job))));
    scene.none_succeeds("is cancelled", "cancelled");
}

#[test]
fn a_time_limit() {
    Scene::with_long_lease("--max-duration 8s").none_succeeds("has failed", "max_duration");
}

#[test]
fn a_task_that_keeps_killing_its_supervisor_fails_with_that_cause() {
    let site = Site::new("isolation = 'off'");
    let _agent = site.agent(&[]);
    site.submit("poison", "", "kill -KILL $PPID; sleep 100");
    let (status, said) = site.wait("poison");
    assert!(
        status == Some(1) && said.contains("its machines keep crashing; last: supervisor_lost"),
        "{said}"
    );
    assert_eq!(site.attempts("poison").len(), 5);
}

#[test]
fn processes_that_a_task_leaves_behind_may_finish_and_a_kill_is_reported() {
    let site = Site::new("slots = 3\nisolation = 'off'");
    let _agent = site.agent(&[]);
    site.submit("pipe", "", "(sleep 1; echo whole >$OUT) &");
    site.submit("daemon", "", "sleep 100 &");
    let (status, said) = outcome(site.run(&[], "sleep 100 &"));
    assert!(status == Some(0) && said.contains("left processes behind"), "{said}");
    let (status, said) = site.wait("pipe");
    assert_eq!((status, said.contains("warning"), site.read("out").as_str()), (Some(0), false, "whole\n"));
    assert!(site.wait("daemon").1.contains("warning: 1 of the attempts left processes behind"));
    assert_eq!(site.attempts("daemon")[0]["left_processes"], true);
}

#[test]
fn every_attempt_has_a_record_and_a_log_also_after_a_leader_change() {
    let site = Site::on_dev("slots = 2\nisolation = 'off'", &[]).with_all_servers();
    let _agent = site.agent(&[]);
    // Without a cgroup, only a peak above the supervisor's own is known.
    let script = "echo attempt $SLOTKEEPER_ATTEMPT; dd if=/dev/zero of=/dev/null bs=200000000 count=1 2>/dev/null; \
                  [ $SLOTKEEPER_ATTEMPT$SLOTKEEPER_TASK_INDEX != 11 ] || exit 3";
    site.submit("sweep", "--tasks 2 --retries 1", script);
    assert_eq!(site.wait("sweep").0, Some(0));
    site.must("dev kill leader");
    let attempts = site.attempts("sweep");
    let ends: Vec<_> =
        attempts.iter().map(|end| json!([end["task"], end["outcome"], end["exit_code"]])).collect();
    assert_eq!(ends, [json!([0, "succeeded", 0]), json!([1, "failed", 3]), json!([1, "succeeded", 0])]);
    for attempt in &attempts {
        assert!(attempt["memory_peak_bytes"].as_u64().unwrap() >= 200_000_000, "{attempt}");
        assert!(
            attempt["task_manager_id"] == "w"
                && attempt["started_at"].as_str() < attempt["ended_at"].as_str()
        );
    }
    assert_eq!(site.ask(&["jobs", "tasks", "sweep"])[1]["last_attempt"], attempts[2]);
    assert_eq!(site.must("--timeout 60s logs sweep --task 1 --attempt 1"), "attempt 1\n");
    assert!(
        outcome(site.cli(&["logs", "sweep", "--task", "0", "--attempt", "2"])).1.contains("no attempt 2")
    );
}

#[test]
fn only_a_batch_that_has_not_ended_counts_as_running() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    let _agent = site.agent(&[]);
    for (job, script) in [("busy", "sleep 600"), ("good", "true"), ("bad", "false")] {
        site.submit(job, "", script);
    }
    assert_eq!([site.wait("good").0, site.wait("bad").0], [Some(0), Some(1)]);
    let listed = |state| -> Vec<_> {
        let jobs = site.ask(&["jobs", "list", "--state", state]);
        jobs.as_array().unwrap().iter().map(|job| job["job_id"].clone()).collect()
    };
    assert_eq!([listed("running"), listed("failed")], [["busy"], ["bad"]]);
    assert_eq!(listed("finished"), ["bad", "good"]);
    assert_eq!(site.ask(&["status"])["overview"]["batches_ended"], 2);
    assert!(site.must("jobs set bad --priority 1").contains("failed"));
}

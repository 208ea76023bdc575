//! The time that work gets to save, and the variables that it starts with.

use std::time::SystemTime;

use serde_json::json;

use crate::launch_site::{Site, outcome};

const KEYS: &str = "slots = 1\nisolation = 'off'";

/// The first attempt waits, and needs `seconds` to save after `signal`. The second finishes.
fn saves_after(signal: &str, seconds: u32) -> String {
    format!(
        "[ $SLOTKEEPER_ATTEMPT = 1 ] || exit 0; trap 'sleep {seconds}; echo saved >>$OUT; exit 0' {signal}; \
         echo up >>$OUT; while :; do sleep 1 & wait; done"
    )
}

fn ends(site: &Site, job: &str) -> Vec<serde_json::Value> {
    site.attempts(job).iter().map(|end| json!([end["outcome"], end["cause"], end["exit_code"]])).collect()
}

#[test]
fn a_preempted_task_has_the_whole_preemption_grace_to_save() {
    let site = Site::new(KEYS).with_launcher_keys("stop_grace = '1s'");
    let _agent = site.agent(&[]);
    site.must("settings set preemption=on preemption_grace=10min");
    site.submit("train", "", &saves_after("TERM", 3));
    site.lines(1);
    site.submit("urgent", "--priority 9", "true");
    assert_eq!([site.wait("urgent").0, site.wait("train").0], [Some(0); 2]);
    assert_eq!(site.lines(2), ["up", "saved"]);
    assert_eq!(
        ends(&site, "train"),
        [json!(["interrupted", "preempted", 0]), json!(["succeeded", "exited", 0])]
    );

    let ended = site.ask(&["allocations", "list", "--job", "train", "--ended"]);
    let mut reasons: Vec<_> =
        ended.as_array().unwrap().iter().map(|slot| slot["reason"].to_string()).collect();
    reasons.sort();
    assert_eq!(reasons, [r#""preempted""#, r#""released""#]);
}

#[test]
fn every_member_of_a_gang_gets_its_signal_at_the_drain_of_one_machine() {
    let site = Site::new(KEYS);
    let _agents = [site.agent(&[]), site.agent_named("other", &[])];
    let script = "[ $SLOTKEEPER_ATTEMPT = 1 ] || exit 0; trap 'echo told >>$OUT' USR1; echo up >>$OUT
        until [ $(grep -c told $OUT) = 2 ]; do sleep 0.1; done";
    site.submit("train", "--gang --tasks 2 --signal USR1", script);
    site.lines(2);
    let _spare = site.agent_named("spare", &[]);
    site.must("task-managers drain w --deadline 1h --yes");
    assert_eq!(site.wait("train").0, Some(0));
    assert_eq!(site.lines(4)[2..], ["told", "told"]);
    let outcomes: Vec<_> = site.attempts("train").iter().map(|end| end["outcome"].clone()).collect();
    assert_eq!(outcomes, ["interrupted", "succeeded", "interrupted", "succeeded"]);
}

#[test]
fn a_task_that_exits_after_the_signal_before_its_time_limit_has_not_succeeded() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let script = format!("echo $SLOTKEEPER_DEADLINE >$OUT.deadline; {}", saves_after("USR1", 0));
    site.submit("train", "--max-duration 1h --signal USR1@3597s --retries 1", &script);
    assert_eq!(site.wait("train").0, Some(0));
    assert_eq!(site.lines(2), ["up", "saved"]);
    assert_eq!(ends(&site, "train")[0], json!(["failed", "max_duration", 0]));
    let left = site.read("out.deadline").trim().parse::<u64>().unwrap()
        - SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!((3_400..=3_600).contains(&left), "{left}");

    let (status, said) =
        outcome(site.run(&["--max-duration", "1h", "--signal", "USR1@3597s"], &saves_after("USR1", 0)));
    assert!(status == Some(1) && said.contains("max_duration"), "{said}");
    let (status, said) = outcome(site.run(&["--max-duration", "1m", "--signal", "USR1@90s"], "true"));
    assert!(status != Some(0) && said.contains("before the start"), "{said}");
}

#[test]
fn the_signal_and_the_stop_follow_a_changed_time_limit() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    site.submit("train", "--signal USR1@3597s", &saves_after("USR1", 0));
    site.lines(1);
    site.must("jobs set train --time 1h");
    assert_eq!(site.lines(2), ["up", "saved"]);
    assert_eq!(site.wait("train").0, Some(1));
    site.refuses("sk jobs set train --time 2h", "has ended");

    site.submit("hangs", "--time 1h", "sleep 0.2; echo older than 100ms >>$OUT; sleep 600");
    site.lines(3);
    site.submit("next", "", "true");
    let explained = site.must("jobs explain next");
    assert!(explained.contains("by time limits") && explained.contains("hangs"), "{explained}");
    site.must("jobs set hangs --time none");
    assert_eq!(site.ask(&["jobs", "explain", "next"])["expected_start"]["basis"], "estimates");
    site.refuses("sk jobs set hangs --time 1h --priority 1", "a command of its own");
    site.refuses("sk jobs set hangs --time 100ms", "stops the tasks of `hangs`");
    site.must("jobs set hangs --time 100ms --yes");
    assert_eq!(site.wait("next").0, Some(0));
    assert_eq!(site.attempts("hangs")[0]["cause"], "max_duration");
}

#[test]
fn a_script_under_a_shell_that_dies_of_the_signal_gets_it_too_and_has_time_to_save() {
    let site = Site::new(KEYS).with_launcher_keys("stop_grace = '100ms'");
    let _agent = site.agent(&[]);
    let script = format!("({}); true", saves_after("USR1", 2));
    site.submit("train", "--max-duration 1h --signal USR1@3597s --retries 1", &script);
    assert_eq!(site.wait("train").0, Some(0));
    assert_eq!(site.lines(2), ["up", "saved"]);
}

#[test]
fn a_drain_without_a_deadline_sends_no_signal() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    site.submit("train", "--signal USR1", "echo up >>$OUT; until [ $(wc -l <$OUT) = 2 ]; do sleep 1; done");
    site.lines(1);
    site.must("task-managers drain w --yes");
    std::fs::write(site.path("out"), "up\ngo\n").unwrap();
    assert_eq!(site.wait("train").0, Some(0));
    assert_eq!(ends(&site, "train"), [json!(["succeeded", "exited", 0])]);
}

#[test]
fn a_job_has_its_own_grace_up_to_the_launchers_and_only_the_first_process_gets_sigterm() {
    let site = Site::new(KEYS)
        .with_launcher_keys("stop_grace = '100ms'\nstop_grace_max = '1min'\nstop_first = true");
    let _agent = site.agent(&[]);
    let script =
        "sleep 600 & loader=$!; trap 'sleep 2; grep -c sleeping /proc/$loader/status >>$OUT; exit' TERM
        echo up >>$OUT; wait";
    site.submit("train", "--stop-grace 1min", script);
    site.lines(1);
    site.must("jobs cancel train");
    assert_eq!(site.lines(2), ["up", "1"]);
    site.refuses("sk submit --launcher sh --stop-grace 2min -- true", "above its `stop_grace_max`");
}

#[test]
fn work_gets_a_home_a_user_its_threads_and_the_ranks_that_frameworks_read() {
    let site = Site::new("total_profile = 'cpu=8'\nisolation = 'off'\ndevices = { gpu = [0, 1, 2, 3] }");
    let _agent = site.agent(&["env", "HOME=/missing"]);
    let script = r#"touch ~/new && [ $USER = $(id -un) ] && [ $PL_TRAINER_NUM_NODES = 2 ] && echo $OMP_NUM_THREADS $NODE_RANK ${LOCAL_RANK-none} $CUDA_VISIBLE_DEVICES"#;
    for (job, options, expected) in [
        ("one", "--profile cpu=2.5 --device gpu=1", "2 1 0 1\n"),
        ("several", "--profile cpu=0.5 --device gpu=2", "1 1 none 2,3\n"),
        ("shares", "--profile cpu=1 --device gpu=0.25", "1 1 0 1\n"),
    ] {
        site.submit(job, &format!("--gang --tasks 2 {options}"), script);
        assert_eq!(site.wait(job).0, Some(0));
        assert_eq!(site.must(&format!("logs {job} --task 1")), expected);
    }
}

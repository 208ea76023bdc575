//! `logs`, `cp` and `run --follow` against a real cluster, and how long their files stay.

use std::fs::{self, File};
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use slotkeeper_testkit::process::Running;
use slotkeeper_testkit::wait::until;

use super::waiting::free_addresses;
use crate::launch_site::{Owned, Site, image, outcome};

const KEYS: &str = "slots = 2\nisolation = 'off'\noutput_file_size = '1KiB'";

/// Without a store, so that only the agent has the files. `store.rs` has the cases with one.
fn site(keys: &str) -> Site {
    let site = Site::with_options(&format!("{KEYS}\n{keys}"), &["--store", "off"]);
    site.ask(&["settings", "set", "heartbeat_timeout=2m"]);
    site
}

fn cli(site: &Site, line: &str) -> Command {
    let mut command = site.cli(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(site.path(""));
    command
}

fn printed(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_fails(site: &Site, line: &str, status: i32, cause: &str) {
    let (code, message) = outcome(cli(site, line));
    assert!(code == Some(status) && message.contains(cause), "{line}: {code:?} {message}");
}

fn numbers(range: std::ops::RangeInclusive<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

/// Runs a script to its end, and returns its allocation.
fn finished(site: &Site, script: &str) -> String {
    let ended: Value = serde_json::from_str(&printed(site.run(&["--output", "json"], script))).unwrap();
    let id = ended[0]["allocation_id"].as_str().unwrap();
    until("the agent has settled it", || !site.path(&format!("work/{id}/open")).exists());
    id.to_owned()
}

#[test]
fn logs_show_what_rotation_has_kept_and_say_what_is_missing() {
    let site = site("");
    let mut agent = site.agent(&[]);
    let id = finished(&site, "seq 5000; printf 'a\\nb' >&2");
    let kept = String::from_utf8(cli(&site, "logs job").output().unwrap().stdout).unwrap();
    assert!(kept.len() > 3072 && numbers(1..=5000).ends_with(&kept));
    for subject in ["job", &id] {
        assert_fails(&site, &format!("logs {subject}"), 1, "rotation has removed 20480 bytes");
    }
    assert_fails(&site, "logs job --tail 5000", 0, "rotation has removed 20480 bytes");
    assert_eq!(printed(cli(&site, &format!("logs {id} --tail 500"))), numbers(4501..=5000));
    assert_eq!(printed(cli(&site, "logs job --tail 0 --follow")), "");
    assert_eq!(printed(cli(&site, "logs job --task 0 --stderr --tail 1")), "b");
    assert_eq!(site.ask(&["logs", "job", "--tail", "1"]), json!({"allocation_id": id, "line": "5000"}));
    assert_fails(&site, "logs job --task 1", 1, "no agent has a process of task 1");
    assert_fails(&site, "logs other", 1, "unknown_job");

    let both = site.run(&["--follow", "--slots", "2"], "printf out; echo err >&2; exit 4").output().unwrap();
    let lines = String::from_utf8(both.stdout).unwrap();
    assert!(["[0] out\n[1] out\n", "[1] out\n[0] out\n"].contains(&lines.as_str()), "{lines}");
    assert!(both.status.code() == Some(4) && String::from_utf8(both.stderr).unwrap().contains("[1] err\n"));

    agent.signal(Signal::STOP);
    assert_fails(&site, &format!("logs {id}"), 3, "does not answer");
    agent.signal(Signal::CONT);
    agent.signal(Signal::TERM);
    agent.status();
    assert_fails(&site, "logs job", 3, "`w`, whose agent is unreachable");
    assert_fails(&site, &format!("logs {id}"), 3, "agent_unreachable");
}

#[test]
fn following_waits_for_the_start_and_outlasts_rotation_a_deleted_log_and_a_killed_agent() {
    let site = site("output_files_kept = 100");
    let agent = site.agent(&[]);
    site.ask(&["jobs", "put", "job"]);
    let mut follow = Owned(
        cli(&site, "logs job --task 0 --follow")
            .stdout(File::create(site.path("seen")).unwrap())
            .spawn()
            .unwrap(),
    );
    let script = "seq 3000; until [ -e $OUT ]; do sleep 0.05; done; rm ../stdout.log; seq 3001 9000";
    let _run = Owned(site.run(&["--keep-for", "10m"], script).spawn().unwrap());
    until("the first part arrives", || site.read("seen") == numbers(1..=3000));
    drop(agent);
    let _agent = site.agent(&[]);
    fs::write(site.path("out"), "").unwrap();
    assert_eq!(follow.status(), Some(0));
    assert_eq!(site.read("seen"), numbers(1..=9000));
}

#[test]
fn following_goes_on_to_later_processes_until_the_job_is_deleted() {
    let site = site("");
    let _agent = site.agent(&[]);
    site.ask(&["jobs", "put", "job"]);
    let mut follow = Owned(
        cli(&site, "logs job --follow").stdout(File::create(site.path("seen")).unwrap()).spawn().unwrap(),
    );
    let mut declare = cli(&site, "requirements put job --name a --desired 1 --launcher sh --");
    declare.arg("echo token $SLOTKEEPER_FENCING_TOKEN; exit 1");
    printed(declare);
    until("both attempts arrive", || {
        ["token 1\n", "token 2\n"].map(|line| site.read("seen").matches(line).count()) == [1, 1]
    });
    printed(cli(&site, "jobs delete job --yes"));
    assert_eq!(follow.status(), Some(0));
}

#[test]
fn cp_copies_files_and_directories_and_nothing_outside_the_working_directory() {
    let site = site("");
    let _agent = site.agent(&[]);
    fs::write(site.path("out"), "private").unwrap();
    let script = "mkdir -p d/empty many; seq 200000 > 'd/a ü'; ln -s 'a ü' d/near; ln -s $PWD/d/near d/far; \
                  ln -s $OUT d/out; ln -s ../.. d/up; ln -s . d/self; ln -s loop loop; mkfifo d/pipe; \
                  echo '#!/bin/sh' > d/run; chmod +x d/run; cd many; touch $(seq 501)";
    finished(&site, script);
    assert_fails(&site, "cp job:d copy", 1, "skipped \"d/out\"");
    assert_eq!(fs::read_dir(site.path("copy")).unwrap().count(), 5);
    assert!(Command::new(site.path("copy/run")).status().unwrap().success());
    printed(cli(&site, "cp job:d/self/../d/near copy/empty"));
    for name in ["a ü", "near", "far", "empty/near"] {
        assert!(site.read(&format!("copy/{name}")) == numbers(1..=200_000), "{name}");
    }
    assert_eq!(site.ask(&["cp", "job:many", site.path("many").to_str().unwrap()])["files"], 501);

    // With an image, an absolute path names a file that the container wrote, and never one of the machine.
    let absolute = if image().is_empty() { "relative to the working directory" } else { "No such file" };
    for (path, cause) in [
        ("d/out", "leads out"),
        ("d/up/stdout.log", "leads out"),
        ("./../stdout.log", "leads out"),
        (site.path("out").to_str().unwrap(), absolute),
        ("loop", "links"),
        ("d/pipe", "neither a file nor a directory"),
        ("missing", "file_unavailable"),
    ] {
        assert_fails(&site, &format!("cp job:{path} refused"), 1, cause);
    }
    assert!(!site.path("refused").exists());
}

#[test]
fn results_of_a_batch_stay_until_the_budget_is_reached_or_the_job_is_deleted() {
    let site = site("ended_kept_size = '5MiB'");
    let agent = site.agent(&[]);
    let mebibytes =
        |count: u32| finished(&site, &format!("echo log; head -c {count}M /dev/urandom > result"));
    let exists = |id: &String| site.path(&format!("work/{id}")).exists();
    let script = format!(
        "echo log; echo $SLOTKEEPER_ALLOCATION_ID >>{:?}; head -c $((SLOTKEEPER_TASK_INDEX < 2 ? 2 : 6))M /dev/urandom >result",
        site.path("ids")
    );
    site.ask(&["submit", "job", "--tasks", "3", "--parallel", "1", "--launcher", "sh", "--", &script]);
    site.ask(&["wait", "job", "job", "--for", "completed"]);
    let tasks = [0, 1, 2].map(|index| site.read("ids").lines().nth(index).unwrap().to_owned());
    until("the large result is removed", || !site.path(&format!("work/{}/work", tasks[2])).exists());
    drop(agent);
    let restarted = || site.agent(&["env", "SLOTKEEPER_ENDED_KEPT=1"]);
    let agent = restarted();
    assert_eq!(printed(cli(&site, "logs job")), "[0] log\n[1] log\n[2] log\n");
    assert_fails(&site, "cp job:result . --task 2", 1, "disk budget");
    let others = [mebibytes(0), mebibytes(2)];
    until("the oldest task is removed", || !site.read("work/removed.jsonl").is_empty());
    assert_eq!(
        (tasks.each_ref().map(exists), others.each_ref().map(exists)),
        ([false, true, true], [false, true])
    );
    drop(agent);
    let _agent = restarted();
    assert_fails(&site, "logs job --task 0", 1, "disk budget");
    assert_fails(&site, &format!("logs {}", others[0]), 1, "beyond `ended_kept`");
    assert_fails(&site, "cp job:result . --task 1", 0, "2.00 MiB");
    printed(cli(&site, "jobs delete job --yes"));
    assert_fails(
        &site,
        "cp job:result . --task 1",
        1,
        "was deleted, and its output with it (output_removed)",
    );
    until("the results are gone", || !tasks.iter().any(exists) && site.read("work/removed.jsonl").is_empty());
}

/// Runs a batch of one task to its end, and returns the path of its result.
fn batch_result(site: &Site, job: &str) -> std::path::PathBuf {
    let script = format!("touch result; printf %s $PWD/result >{:?}", site.path(job));
    site.ask(&["submit", job, "--tasks", "1", "--launcher", "sh", "--", &script]);
    site.ask(&["wait", "job", job, "--for", "completed"]);
    site.read(job).into()
}

#[test]
fn a_restored_or_new_cluster_removes_no_results_of_a_batch_that_it_never_knew() {
    for is_restored in [true, false] {
        let mut site = site("");
        printed(cli(&site, "backup backup"));
        let agent = site.agent(&[]);
        let unknown = batch_result(&site, "unknown");
        drop(agent);
        site.cluster.signal(Signal::KILL);
        site.cluster.status();

        let [api, peer] = free_addresses();
        fs::write(site.path("agent.toml"), site.read("agent.toml").replace(&site.server, &api)).unwrap();
        let options =
            format!("--data-dir {} --api-addr {api} --peer-addr {peer}", site.path("new").display());
        site.server = api;
        let start = if is_restored {
            printed(cli(&site, &format!("restore backup {options}")));
            format!("server {options} --free-space-floor 1MiB")
        } else {
            format!("server {options} --free-space-floor 1MiB --initial-cluster {peer}")
        };
        let _server = Running::start(&start.split(' ').collect::<Vec<_>>());
        let _agent = site.agent(&[]);
        let deleted = batch_result(&site, "deleted");
        assert!(deleted.exists());
        printed(cli(&site, "jobs delete deleted --yes"));
        // One answer covers both jobs, and the agent removes the older results first.
        until("the deleted job's result is gone", || !deleted.exists());
        assert!(unknown.exists(), "restored: {is_restored}");
    }
}

fn submit(site: &Site, options: &str, words: &[&str]) -> String {
    let mut command = cli(site, &format!("submit job --launcher sh {options} --"));
    command.args(words);
    let (status, said) = outcome(command);
    assert_eq!(status, Some(0), "{said}");
    said
}

#[test]
fn logs_point_to_the_other_stream_and_print_both_on_request() {
    let site = site("");
    let _agent = site.agent(&[]);
    finished(&site, "printf out; echo err >&2");
    assert_fails(&site, "logs job", 0, "has written to standard error");
    assert_fails(&site, "logs job --follow", 0, "has written to standard error");
    assert_fails(&site, "logs job --stderr", 0, "has written to standard output");
    assert_eq!(printed(cli(&site, "logs job --all-streams")), "out\nerr\n");
    assert_eq!(outcome(cli(&site, "logs job --all-streams --follow")), (Some(0), String::new()));
    assert!(
        printed(cli(&site, "logs job --all-streams -o json")).contains(r#""line":"err","stream":"stderr""#)
    );
}

#[test]
fn a_progress_bar_shows_while_it_runs_and_counts_as_one_line() {
    let site = site("output_files_kept = 100");
    let _agent = site.agent(&[]);
    let script = format!(
        "exec >&2; echo start; for i in $(seq 500); do printf '\\rstep %s' $i; done; \
         until [ -e {:?} ]; do sleep 0.05; done; exit 1",
        site.path("out")
    );
    submit(&site, "--tasks 2", &[&script]);
    let seen = File::create(site.path("seen")).unwrap();
    let mut follow = Owned(cli(&site, "logs job --stderr --follow").stdout(seen).spawn().unwrap());
    until("both bars show", || {
        ["[0] step 500\n", "[1] step 500\n"].iter().all(|bar| site.read("seen").contains(bar))
    });
    assert_eq!(printed(cli(&site, "logs job --stderr --task 1 --tail 2")), "start\nstep 500");
    assert_fails(&site, "cp job:. copy", 0, "still runs");
    fs::write(site.path("out"), "").unwrap();
    assert_eq!(follow.status(), Some(0));
    assert_fails(&site, "wait job job --for completed", 1, "status 1: step 500\n");
    assert_fails(&site, "cp job:. copy", 0, "has not succeeded");
}

#[test]
fn tasks_whose_files_no_agent_has_are_named() {
    let site = site("");
    let agent = site.agent(&[]);
    let script = format!("echo log; echo $SLOTKEEPER_ALLOCATION_DIR >>{:?}", site.path("out"));
    submit(&site, "--tasks 4 --parallel 1", &[&script]);
    let (status, said) = outcome(cli(&site, "wait job job --for completed"));
    assert!(status == Some(0) && !said.contains("warning"), "{said}");
    let dirs = site.lines(4);
    drop(agent);
    dirs[1..3].iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    fs::remove_file(format!("{}/stdout.log", dirs[3])).unwrap();
    let _agent = site.agent(&[]);
    let gap = "no agent has the output or the results of tasks 1-2";
    for (line, status) in [("logs job", 1), ("logs job --follow", 1), ("wait job job --for completed", 0)] {
        assert_fails(&site, line, status, gap);
    }
    assert!(printed(cli(&site, "jobs get job")).contains(gap));
    assert_fails(&site, "logs job --task 3", 1, "its file was deleted");
}

#[test]
fn processes_beyond_the_kept_number_are_named() {
    let site = site("ended_kept = 1");
    let _agent = site.agent(&[]);
    printed(site.run(&["--slots", "2"], "echo log"));
    until("one of them is missed", || outcome(cli(&site, "logs job")).1.contains("of the last `run`"));
    site.ask(&["jobs", "put", "plain"]);
    for _ in 0..2 {
        printed(cli(&site, "alloc plain --wait 60s --launcher sh -- true"));
    }
    until("one of them is missed", || outcome(cli(&site, "logs plain")).1.contains("1 of this job's ended"));
}

#[test]
fn results_go_when_the_disk_is_short_and_the_job_says_so() {
    let site = site("");
    let agent = site.agent(&[]);
    let result = batch_result(&site, "job");
    assert!(result.exists() && site.ask(&["jobs", "get", "job"]).get("missing_results").is_none());
    drop(agent);
    let _agent = site.agent(&["env", "SLOTKEEPER_MIN_FREE_DISK=7PiB"]);
    until("the result is removed", || !site.read("work/removed.jsonl").is_empty());
    assert!(!result.exists());
    let gap = "results of task 0 were removed";
    assert!(site.ask(&["jobs", "get", "job"])["missing_results"][0].as_str().unwrap().contains(gap));
    assert_fails(&site, "wait job job --for completed", 0, gap);
    assert_fails(&site, "logs job", 1, "min_free_disk");
}

#[test]
fn a_command_without_quotes_runs_and_doubtful_input_is_refused_or_gets_a_warning() {
    let site = site("");
    fs::write(site.path("job.sh"), "echo \"$1\" #\r\n").unwrap();
    assert_fails(&site, "submit crlf --launcher sh --file job.sh -- sh job.sh", 2, "has Windows line ends");
    submit(&site, "--file job.sh --yes", &["sh", "job.sh", "a  b"]);
    assert_fails(&site, "logs job", 1, "may not have started yet");
    assert_fails(&site, "submit small --launcher other --profile heap=8000", 0, "is 8000 bytes");
    let _agent = site.agent(&[]);
    assert_eq!(printed(cli(&site, "logs job --follow")), "a  b\n");
}

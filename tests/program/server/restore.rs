//! What a default backup holds, how `restore` and `recover` fill a directory, and which work then runs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use rustix::process::Signal;
use serde_json::{Value, json};
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::wait::until;

use super::waiting::get;
use crate::launch_site::Site;

const ADDRESSES: &str = "--api-addr 127.0.0.1:1 --peer-addr 127.0.0.1:2";

fn site() -> Site {
    let site = Site::on_one_server("slots = 4\nisolation = 'off'", &[]);
    site.must("settings set heartbeat_timeout=10m");
    until("the store is in use", || site.ask(&["store", "status"])["kind"] == "replicated");
    site
}

fn kill_server(site: &mut Site) {
    site.cluster.signal(Signal::KILL);
    site.cluster.status();
}

/// Replaces the server with one from the file `backup`, at the same address. Returns what `restore` said.
fn restore(site: &mut Site) -> String {
    kill_server(site);
    let peer = site.server.replace(":7400", ":7401");
    let place =
        format!("--data-dir {} --api-addr {} --peer-addr {peer}", site.path("new").display(), site.server);
    let said = site.prints(&format!("sk restore backup {place} 2>&1"));

    let start = format!("server {place} --profile wan --free-space-floor 16MiB");
    site.cluster = Running::start_heard(slotkeeper(&start.split(' ').collect::<Vec<_>>()));
    site.must("--timeout 120s settings get");
    said
}

fn batch(site: &Site, job: &str) -> Value {
    site.ask(&["jobs", "get", job])["batch"].take()
}

#[test]
fn a_default_backup_has_the_results_and_only_a_whole_one_resets_the_age() {
    let mut site = site();
    let has_age =
        |site: &Site| get(&site.server, "/metrics").unwrap().contains("\nslotkeeper_backup_age_seconds ");
    let agent = site.commands_agent("w");
    site.prints("sk submit train --wait --require-result model -- sh -c 'echo weights >model'");
    drop(agent);

    site.prints("sk backup --without-store partial");
    assert!(!has_age(&site));
    site.prints("sk backup backup");
    assert!(has_age(&site));

    restore(&mut site);
    assert_eq!(site.prints("sk cp train:model . >&2; cat model"), "weights");
}

#[test]
fn a_restore_repeats_no_work_until_it_is_resumed_and_keeps_the_holds_of_users() {
    let mut site = site();
    let _agent = site.agent(&[]);
    let gated = |name: &str| format!("echo {name} >>$OUT; until [ -e $OUT.{name} ]; do sleep 0.05; done");
    site.submit("finished", "", &gated("finished"));
    site.lines(1);
    site.submit("lasting", "", &gated("lasting"));
    site.lines(2);
    site.submit("next", "--after finished", "echo next >>$OUT");
    site.submit("held-before", "--hold", "true");
    site.submit("held-after", "--after finished", "true");
    for name in ["nightly", "paused-before", "paused-after"] {
        site.submit(name, "--every @yearly", "true");
    }
    site.must("schedules pause paused-before");
    until("both tasks are confirmed", || site.must("allocations list").matches(" active ").count() == 2);

    site.prints("sk backup backup; touch out.finished; sk wait job next");
    assert!(restore(&mut site).contains("(batches: 4, schedules: 2)"));
    until("the agent has returned", || batch(&site, "finished")["running"] == 0);
    let status = site.prints("sk status || true");
    assert!(status.contains("ALARM work_on_hold") && !status.contains("schedule_runs_skipped"), "{status}");
    assert!(site.must("jobs explain next").contains("on hold after a restore"));

    // A task that still runs is not disturbed.
    site.prints(
        "touch out.lasting; sk wait job lasting; sk jobs hold held-after; sk schedules pause paused-after",
    );
    assert_eq!(site.lines(3), ["finished", "lasting", "next"]);

    assert_eq!(
        site.ask(&["resume-restored"]),
        json!({"jobs": ["finished", "next"], "schedules": ["nightly"]})
    );
    site.prints("sk wait job next");
    assert_eq!(site.lines(5)[3..], ["finished", "next"]);
    for (job, schedule) in [("held-before", "paused-before"), ("held-after", "paused-after")] {
        assert_eq!(batch(&site, job)["waits_for"], "hold");
        assert_eq!(site.ask(&["schedules", "get", schedule])["paused"], "by `schedules pause`");
    }
    assert!(!site.prints("sk status || true").contains("work_on_hold"));
}

#[test]
fn a_task_that_was_granted_but_not_started_at_the_backup_waits_too() {
    let mut site = site();
    let mut agent = site.agent(&[]);
    agent.signal(Signal::STOP);
    site.submit("job", "", "echo ran >>$OUT");
    until("the task has a slot", || batch(&site, "job")["running"] == 1);
    site.prints("sk backup backup");
    agent.signal(Signal::CONT);
    site.prints("sk wait job job");

    // A new process of the agent does not know that the task has run.
    agent.signal(Signal::KILL);
    agent.status();
    restore(&mut site);
    let _agent = site.agent(&[]);
    site.submit("later", "--wait", "echo later >>$OUT");
    until("the task has no slot", || batch(&site, "job")["running"] == 0);
    assert_eq!(batch(&site, "job")["held_by_restore"], true);
    assert_eq!(site.lines(2), ["ran", "later"]);
}

#[test]
fn restore_and_recover_fill_the_directory_that_they_are_given() {
    let mut site = site();
    site.prints("sk backup backup; head -c -2048 backup >cut; cat backup | sk inspect /dev/stdin");
    kill_server(&mut site);

    for (name, verb) in [("a", "restore backup"), ("b", "recover --yes --force-quorum --from data")] {
        let fill = format!("sk {verb} --data-dir {name}/ {ADDRESSES}");
        site.prints(&format!("mkdir -p {name}/lost+found {name}/store/lost+found; chmod 755 {name}"));
        let identity = || fs::metadata(site.path(name)).map(|found| (found.ino(), found.mode())).unwrap();
        let before = identity();

        site.refuses(&format!("sk restore cut --data-dir {name} {ADDRESSES}"), "is damaged");
        assert_eq!(site.prints(&format!("ls {name} | xargs")), "lost+found store");

        // No server takes what an interrupted run has left, but the next run does.
        site.prints(&format!("mkdir -p {name}/unfinished/log {name}/store/jobs/partial"));
        site.refuses(&format!("sk server --data-dir {name} {ADDRESSES}"), "was interrupted here");
        site.prints(&format!("{fill}; sk inspect {name}; test ! -e {name}/store/jobs/partial"));

        assert_eq!(identity(), before);
        assert_eq!(site.path(name).join("journal").metadata().unwrap().mode() & 0o077, 0);
        site.refuses(&fill, "not an empty directory");
    }
}

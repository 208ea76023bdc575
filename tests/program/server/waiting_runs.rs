//! `slotkeeper run` that waits longer than one of its requests does, or loses its lease.

use rustix::process::Signal;
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site};

#[test]
fn a_waiting_run_ages_and_reserves_across_its_requests() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    site.ask(&["settings", "set", "reservation_delay=5s", "heartbeat_timeout=2m"]);
    let _agent = site.agent(&[]);
    let _holder = Owned(site.cli(&["run", "small", "--launcher", "sh", "--", "sleep 300"]).spawn().unwrap());
    until("one slot is taken", || site.ask(&["allocations", "list"])[0]["state"] == "active");
    let mut large = Owned(site.run(&["--slots", "2", "--wait", "5m"], "true").spawn().unwrap());
    until("the free slot is reserved", || {
        site.ask(&["alloc", "small", "--plan"]).to_string().contains("reserved")
    });
    site.ask(&["jobs", "delete", "small", "--yes"]);
    assert_eq!(large.status(), Some(0));
}

#[test]
fn a_waiting_run_outlasts_an_outage_and_starts_once() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    let mut command = site.run(&["--wait", "5m", "--timeout", "5s"], "echo started >> $OUT");
    let mut run =
        Owned(command.stderr(std::fs::File::create(site.path("run.log")).unwrap()).spawn().unwrap());
    until("it waits", || site.read("run.log").contains("waiting for slots"));
    site.cluster.signal(Signal::STOP);
    until("a request has timed out", || site.read("run.log").contains("still waiting"));
    site.cluster.signal(Signal::CONT);
    let _agent = site.agent(&[]);
    assert_eq!((run.status(), site.read("out").as_str()), (Some(0), "started\n"));
}

#[test]
fn the_job_of_a_killed_run_ends_with_its_lease() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    let _agent = site.agent(&[]);
    let run = Owned(site.cli(&["run", "--launcher", "sh", "--", "sleep 300"]).spawn().unwrap());
    until("the process runs", || site.ask(&["allocations", "list"])[0]["state"] == "active");

    run.signal(Signal::KILL);
    assert_eq!(site.ask(&["jobs", "get", "1"])["lease_ms"], 60_000);
    site.ask(&["jobs", "set", "1", "--lease", "200ms"]);
    until("the job ends", || site.ask(&["jobs", "get", "1"])["end_reason"] == "lease_expired");
}

#[test]
fn a_run_whose_lease_has_expired_says_so() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    let _agent = site.agent(&[]);
    let mut command = site.cli(&["run", "--launcher", "sh", "--", "sleep 300"]);
    let mut run =
        Owned(command.stderr(std::fs::File::create(site.path("run.log")).unwrap()).spawn().unwrap());
    until("the process runs", || site.ask(&["allocations", "list"])[0]["state"] == "active");

    site.ask(&["jobs", "set", "1", "--lease", "200ms"]);
    assert_eq!(run.status(), Some(1));
    assert!(site.read("run.log").contains("was suspended or cut off"), "{}", site.read("run.log"));
}

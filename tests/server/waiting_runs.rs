//! `slotkeeper run` that waits longer than one of its requests does.

use crate::launch_site::{Owned, Site, until};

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

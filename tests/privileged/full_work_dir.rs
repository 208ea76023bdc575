//! An agent whose work directory is on a small disk of its own.

use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, outcome};

fn agent_with_8_mib(site: &Site) -> Owned {
    site.ask(&["settings", "set", "heartbeat_timeout=2m"]);
    let mount = "mkdir work && mount -t tmpfs -o size=8m tmpfs work && exec \"$@\"";
    site.agent(&["unshare", "--mount", "sh", "-c", mount, "sh"])
}

#[test]
fn a_task_whose_output_a_full_disk_has_refused_fails() {
    let site = Site::new("isolation = 'off'");
    let _agent = agent_with_8_mib(&site);
    // The disk is still full when the process ends.
    let script =
        "echo first; until [ -s ../stdout.log ]; do sleep 0.05; done; cat /dev/zero >filler; seq 100000";
    for (command, status) in [(site.run(&[], script), 74), (site.cli(&["logs", "job"]), 1)] {
        let (code, message) = outcome(command);
        assert!(code == Some(status) && message.contains("could not be written"), "{code:?} {message}");
    }
}

#[test]
fn the_oldest_results_make_room_for_new_ones() {
    fill_the_disk(&["--store", "off"], "min_free_disk");
}

#[test]
fn a_task_waits_for_room_while_earlier_ones_go_to_the_store() {
    fill_the_disk(&[], "no longer serves it");
}

fn fill_the_disk(options: &[&str], cause: &str) {
    let site = Site::with_options("isolation = 'off'\nmin_free_disk = '3MiB'", options);
    let _agent = agent_with_8_mib(&site);
    let script = "head -c 1M /dev/zero >result";
    site.ask(&["submit", "job", "--launcher", "sh", "--tasks", "12", "--result", "none", "--", script]);
    assert_eq!(site.ask(&["wait", "job", "job", "--for", "completed"])["succeeded"], 12);
    let copy =
        |task| outcome(site.cli(&["cp", "job:result", site.path("copy").to_str().unwrap(), "--task", task]));
    until("the eighth result is removed", || copy("7").1.contains(cause));
    assert_eq!([copy("0").0, copy("8").0, copy("11").0], [Some(1), Some(0), Some(0)]);
}

//! Bad machines under real batches. `scheduler/worlds/machines.rs` has the rules in detail.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use slotkeeper_testkit::wait::until;

use crate::launch_site::Site;

const KEYS: &str = "slots = 2\nisolation = 'off'";
const FAILS_ON_BAD: &str = "[ $SLOTKEEPER_TASK_MANAGER_ID != bad ] && sleep 0.3";

fn machine(site: &Site, id: &str) -> Value {
    site.ask(&["task-managers", "get", id])
}

#[test]
fn a_bad_machine_fails_no_task_for_good_and_stays_avoided_by_the_next_leader() {
    let site = Site::on_dev(KEYS, &[]).with_all_servers();
    let _agents = ["a", "bad"].map(|id| site.agent_named(id, &[]));
    let script =
        format!("{FAILS_ON_BAD} && until [ $SLOTKEEPER_TASK_INDEX -lt 18 -o -e $OUT ]; do sleep 0.1; done");
    site.submit("sweep", "--tasks 24 --retries 1", &script);
    until("the proof is there", || {
        site.ask(&["jobs", "get", "sweep"])["batch"]["succeeded"].as_u64() >= Some(16)
    });
    assert!(site.must("jobs get sweep").contains("`bad` until"));
    site.must("dev kill leader");
    fs::write(site.path("out"), "").unwrap();
    assert_eq!(site.wait("sweep").0, Some(0));
    let on_bad = site.attempts("sweep").iter().filter(|attempt| attempt["task_manager_id"] == "bad").count();
    assert!((3..=6).contains(&on_bad), "{on_bad}");
}

#[test]
fn a_machine_that_fails_several_jobs_raises_an_alarm_until_it_is_uncordoned() {
    let site = Site::new(KEYS);
    let _agents = ["bad", "good"].map(|id| site.agent_named(id, &[]));
    for job in ["first", "second", "third"] {
        assert_eq!(machine(&site, "bad")["health"], "healthy");
        site.submit(job, "--tasks 4 --retries 1", FAILS_ON_BAD);
        assert_eq!(site.wait(job).0, Some(0));
    }
    assert_eq!(machine(&site, "bad")["health"], "unhealthy");
    assert!(site.must("status").contains("task_manager_unhealthy: `bad`: tasks of 3 jobs failed on it"));
    site.must("task-managers uncordon bad");
    assert_eq!(machine(&site, "bad")["health"], "healthy");
    assert!(!site.must("status").contains("ALARM"));
}

#[test]
fn an_agent_that_fails_a_check_gets_no_work_and_says_why_until_it_passes() {
    let check =
        "health_interval = '200ms'\nhealth_check = 'test -e sound || { echo no GPU answers; exit 4; }'";
    let site = Site::new(&format!("{KEYS}\n{check}")).with_launcher_keys("env_files = { KEY = 'key' }");
    fs::write(site.path("key"), "secret").unwrap();
    site.submit("job", "", "true");
    let _agent = site.agent(&[]);
    assert!(site.must("status").contains("exit status: 4: no GPU answers"));
    assert_eq!((machine(&site, "w")["health"].as_str(), site.attempts("job").len()), (Some("unhealthy"), 0));
    assert!(site.shell("sk task-managers uncordon w").2.contains("still keeps away from it"));
    fs::write(site.path("sound"), "").unwrap();
    assert_eq!(site.wait("job").0, Some(0));
    fs::remove_file(site.path("key")).unwrap();
    until("the launcher is named", || {
        machine(&site, "w")["problem"].as_str().is_some_and(|text| text.contains("launcher `sh`"))
    });
}

#[test]
fn a_gang_names_the_dead_machine_that_it_waits_for_and_how_to_end_the_wait() {
    let site = Site::new("slots = 1\nisolation = 'off'");
    site.must("settings set heartbeat_timeout=4s");
    let [_alive, dead] = ["alive", "dead"].map(|id| site.agent_named(id, &[]));
    let script = "[ $SLOTKEEPER_ATTEMPT = 1 ] || exit 0; echo up >>$OUT; until [ -e $OUT.off ]; do sleep 0.1; done; exit 1";
    site.submit("train", "--gang --tasks 2", script);
    site.lines(2);
    dead.signal(Signal::KILL);
    fs::write(site.path("out.off"), "").unwrap();
    let _spare = site.agent_named("spare", &[]);
    until("the wait is explained", || {
        site.must("jobs get train").contains("`dead` is lost with 1 of the tasks")
    });
    assert!(site.must("jobs explain train").contains("workers remove dead"));
    site.must("task-managers remove dead --yes");
    assert_eq!(site.wait("train").0, Some(0));
    assert!(!site.must("jobs get train").contains("failed"), "the other rank is not blamed");
}

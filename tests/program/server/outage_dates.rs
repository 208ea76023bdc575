//! The dates of what happens before and after an outage of all servers.

use std::time::{Duration, SystemTime};

use serde_json::Value;
use slotkeeper_testkit::dev::{ask, end, servers, start};

use super::dev_failover::status_of;

/// Far longer than dates may differ from the wall clock.
const OUTAGE: Duration = Duration::from_secs(3);
const DATE_ERROR_MAX: Duration = Duration::from_millis(600);

fn date(text: &Value) -> SystemTime {
    humantime::parse_rfc3339(text.as_str().unwrap()).unwrap()
}

#[test]
fn the_election_and_the_requests_that_waited_for_it_are_dated_after_the_outage() {
    let (dev, ready) = start(&["--task-managers", "0"]);
    let servers = servers(&ready);
    let before = ask(&servers, &["jobs", "put", "before"]);
    for node in ["1", "2", "3"] {
        ask(&servers, &["dev", "kill", node]);
    }
    // The length of the outage is the fault that this test injects.
    std::thread::sleep(OUTAGE);

    let earliest = SystemTime::now() - DATE_ERROR_MAX;
    let answers = std::thread::scope(|scope| {
        let servers = &servers;
        let puts = ["a", "b", "c", "d"]
            .map(|job| scope.spawn(move || ask(servers, &["jobs", "put", job, "--timeout", "120s"])));
        ask(servers, &["dev", "restart"]);
        puts.map(|put| put.join().unwrap())
    });

    for answer in answers {
        let job = ask(&servers, &["jobs", "get", answer["job_id"].as_str().unwrap()]);
        assert!(date(&job["created_at"]) >= earliest, "{job}");
        assert_eq!(answer["created_at"], job["created_at"]);
    }
    assert_eq!(ask(&servers, &["jobs", "get", "before"])["created_at"], before["created_at"]);

    let (_, printed) = status_of(&servers, "events --output json --timeout 60s");
    let events = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let election = events.rev().find(|event| event["kind"] == "leader_elected").unwrap();
    assert!(date(&election["time"]) >= earliest, "{election}");
    end(dev);
}

//! A fail-over in `slotkeeper dev`, as a person causes and sees it: `dev kill`, `events`, `wait`, alarms and
//! metrics.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc;

use serde_json::Value;
use slotkeeper_testkit::dev::{DEV, ask, end, servers, start, until_ready};
use slotkeeper_testkit::process::{Running, run, slotkeeper};
use slotkeeper_testkit::wait::{DEADLINE, until};

use super::waiting::get;

/// `slotkeeper events --follow`.
struct Follower(Child, mpsc::Receiver<Value>);

impl Follower {
    fn start(servers: &str) -> Self {
        let mut command = slotkeeper(&["--servers", servers, "--output", "json", "events", "--follow"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let (lines, (sender, events)) =
            (BufReader::new(child.stdout.take().unwrap()).lines(), mpsc::channel());
        std::thread::spawn(move || {
            lines.map_while(Result::ok).try_for_each(|line| sender.send(serde_json::from_str(&line).unwrap()))
        });
        Self(child, events)
    }

    /// The events up to the first one of `job`.
    fn through(&self, job: &str) -> Vec<Value> {
        let mut events: Vec<Value> = Vec::new();
        while events.last().is_none_or(|event| event["job_id"] != job) {
            events.push(self.1.recv_timeout(DEADLINE).unwrap());
        }
        events
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command, and gives its exit status and what it printed on both outputs.
pub fn status_of(servers: &str, line: &str) -> (i32, String) {
    let output = run(&["--servers", servers].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
pub fn expect(servers: &str, line: &str, status: i32, text: &str) {
    let (found, printed) = status_of(servers, line);
    assert!(found == status && printed.contains(text), "{line}: status {found}: {printed}");
}

#[test]
fn a_followed_stream_has_no_gap_and_no_duplicate_while_each_server_is_killed() {
    let (dev, ready) = start(&["--task-managers", "1"]);
    let servers = servers(&ready);
    let (follower, mut followed) = (Follower::start(&servers), Vec::new());
    for target in ["leader", "1", "2", "3"] {
        ask(&servers, &["dev", "kill", target]);
        let job = format!("after-{target}");
        ask(&servers, &["jobs", "put", &job, "--timeout", "60s"]);
        followed.extend(follower.through(&job));
        assert_eq!(ask(&servers, &["dev", "restart"]).as_array().unwrap().len(), 1);
    }
    let (status, printed) = status_of(&servers, "events --output json --timeout 60s");
    let history: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((status, &history[..followed.len()]), (0, &followed[..]));
    assert!(followed.iter().filter(|event| event["kind"] == "leader_elected").count() >= 2);
    drop(follower);
    end(dev);
}

#[test]
fn a_dead_member_shows_in_the_alarms_the_metrics_and_the_log() {
    let (dev, ready) = start(&["--task-managers", "1"]);
    let servers = servers(&ready);
    let has_metric = |line: &str| {
        servers.split(',').filter_map(|server| get(server, "/metrics")).any(|text| text.contains(line))
    };
    let has_alarm = |node: &Value| {
        status_of(&servers, "status").1.contains(&format!("ALARM member_unreachable: node {node} "))
    };
    let killed = ask(&servers, &["dev", "kill", "leader"])[0]["node_id"].clone();
    until("the alarm is raised", || has_alarm(&killed));
    until("the metric is set", || has_metric("\nslotkeeper_raft_members_unreachable 1\n"));
    until("the log says it", || dev.said().contains("a member does not answer the leader"));
    ask(&servers, &["dev", "kill", "leader"]);
    until("the last server notices", || has_metric("\nslotkeeper_raft_has_leader 0\n"));
    expect(&servers, "dev kill leader", 1, "the cluster has no leader");
    expect(&servers, "dev kill 9", 1, "there is no node 9");
    assert_eq!(ask(&servers, &["dev", "restart"]).as_array().unwrap().len(), 2);
    until("all is well", || matches!(status_of(&servers, "status"), (0, text) if !text.contains("ALARM")));
    end(dev);
    expect(&servers, "dev restart", 3, "no development cluster");
}

#[test]
fn the_task_managers_fit_the_examples_and_wait_sees_their_changes() {
    let (dev, ready) = start(&[]);
    let servers = servers(&ready);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let example = words(
        "alloc demo --create-job --slots 4 --profile cpu=1,heap=1GiB,gpu=1 --spread-by rack:2 --prefer-label disk=nvme",
    );
    let granted = ask(
        &servers,
        &[&example[..], &["--constraint", "zone in a,b", "--constraint", "exists ssd"]].concat(),
    );
    let id = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    expect(&servers, &format!("wait allocation {id} --timeout 60s"), 0, "is active");
    expect(&servers, "wait task-manager tm-1 --timeout 60s", 0, "is active");
    expect(&servers, "wait job demo --for idle --timeout 2s", 1, "slots held: 4");
    expect(&servers, "wait job typo --for finished", 1, "unknown_job");
    std::thread::scope(|scope| {
        let waits = [
            format!("allocation {id} --for ended"),
            "task-manager tm-1 --for drained".to_owned(),
            "job demo --for finished".to_owned(),
            "job later --for running".to_owned(),
        ];
        for wait in waits {
            let servers = &servers;
            scope.spawn(move || expect(servers, &format!("wait {wait} --timeout 60s"), 0, " is "));
        }
        until("all four wait", || {
            let texts: Vec<String> =
                servers.split(',').filter_map(|server| get(server, "/metrics")).collect();
            let counts = texts
                .iter()
                .flat_map(|text| text.lines())
                .filter_map(|line| line.strip_prefix("slotkeeper_event_streams "));
            counts.map(|count| count.parse::<u32>().unwrap()).sum::<u32>() >= 4
        });
        ask(&servers, &words("task-managers drain tm-1 --yes"));
        ask(&servers, &words("jobs delete demo --yes"));
        ask(&servers, &words("jobs put later"));
    });
    expect(
        &servers,
        &format!("wait allocation {id}"),
        1,
        "will not become active: it has ended (job_finished)",
    );
    expect(&servers, "wait job demo --for satisfied", 1, "it has finished");
    expect(&servers, "events --job demo --kind job_finished", 0, "job=demo reason=deleted");
    expect(&servers, "events --kind finished", 1, "is not a kind of event");
    end(dev);
}

#[test]
fn dev_and_status_report_a_failover() {
    let (dev, ready) = until_ready(Running::start_heard(slotkeeper(&DEV)));
    let servers = servers(&ready);
    // A server that has never heard a leader cannot see it change.
    until("every server is ready", || {
        servers.split(',').all(|server| status_of(server, "status --local").0 == 0)
    });
    let killed = ask(&servers, &["dev", "kill", "leader"])[0]["node_id"].clone();

    let report = format!("took over from node {killed} in ");
    until("dev prints it", || dev.said().contains(&report));
    until("status shows a failover", || status_of(&servers, "status").1.contains("took over from node"));
    end(dev);
}

//! Clocks that are wrong: nothing in a cluster may depend on them.
//!
//! libfaketime shows a server another wall clock, which a test sets while the server runs; the monotonic
//! clock goes on unharmed, or both go too fast or too slow. A time namespace gives a restarted server another
//! monotonic clock.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use slotkeeper_testkit::wait::Polling;

use super::cluster::{Cluster, SETTLE};
use super::drill::{Drill, cluster_document, lost_task_managers, member, must, term};
use super::faketime;
use super::http::Caller;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// Long timeouts, so that a busy machine causes no election. All profiles have similar ratios between their
/// timeouts.
const PATIENT: [&str; 2] = ["--profile", "slow"];
/// Steps of the wall clock, one a second.
const STEPS: usize = 8;

/// The wall clock that one server sees.
pub struct WallClock {
    file: PathBuf,
}

impl WallClock {
    /// Restarts a server under a clock that is right for now.
    pub fn give_to(cluster: &mut Cluster, number: usize, library: &Path) -> Self {
        let file = cluster.folder().join(format!("clock-{number}"));
        let clock = Self { file };
        clock.set(0);
        let settings = [
            format!("FAKETIME_TIMESTAMP_FILE={}", clock.file.display()),
            "FAKETIME_NO_CACHE=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ];
        cluster.run_under(number, &faketime::words(library, &settings));
        assert_eq!(cluster.terminate(number), Some(0), "{}", cluster.log_tail(number));
        cluster.start_server(number);
        clock
    }

    /// Sets the clock's offset in seconds.
    pub fn set(&self, offset: i64) {
        let fresh = self.file.with_extension("fresh");
        std::fs::write(&fresh, format!("{offset:+}")).unwrap();
        std::fs::rename(fresh, &self.file).unwrap();
    }
}

/// Waits until a server logs a timestamp that is off by `offset` seconds.
async fn wait_until_logged(cluster: &Cluster, number: usize, offset: i64) {
    let mut polling = Polling::begin();
    let minute = || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let then = UNIX_EPOCH + Duration::from_secs(now.checked_add_signed(offset).unwrap());
        humantime::format_rfc3339_seconds(then).to_string()[..16].to_owned()
    };
    let began = minute();
    while !cluster.log(number).lines().any(|line| line.starts_with(&began) || line.starts_with(&minute())) {
        polling.pause(|| format!("nothing is logged at {began}\n{}", cluster.log_tail(number))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_wall_clock_changes_a_lease_an_order_or_a_token() {
    let library = faketime::library().expect("libfaketime is installed");
    let mut drill = Drill::begin(&PATIENT).await;
    let mut clocks = Vec::new();
    for number in 0..3 {
        clocks.push(WallClock::give_to(&mut drill.cluster, number, &library));
        drill.cluster.wait_until_ready(SETTLE).await;
    }
    let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
    let lease = json!({"job_master_id": "master", "lease": "10m"});
    must(&mut caller, ("PUT", "/v1/jobs/leased"), "leased", &lease).await;
    for offset in [HOUR, -HOUR, DAY, -DAY] {
        let leader = drill.cluster.leader().await;
        clocks[leader].set(offset);
        drill.wait_for_acknowledgements(100).await;
        // A transfer makes the leader log a line with a timestamp.
        let key = format!("hand-over-{offset}");
        must(&mut caller, ("POST", "/v1/cluster/transfer-leadership"), &key, &json!({})).await;
        wait_until_logged(&drill.cluster, leader, offset).await;
    }
    for step in 0..STEPS {
        for (number, clock) in clocks.iter().enumerate() {
            clock.set(if (step + number) % 2 == 0 { HOUR } else { -HOUR });
        }
        // Paces the clock steps.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    drill.wait_for_acknowledgements(100).await;
    let job = caller.read("/v1/jobs/leased", SETTLE).await.unwrap();
    assert_eq!(job.body["state"], "running", "a wall clock ended a lease: {}", job.body);
    assert_eq!(lost_task_managers(&drill.cluster).await, 0, "{}", drill.cluster.all_logs());
    drill.end().await;
}

/// The rate of each server's wall and monotonic clocks, relative to real time.
const RATES: [f64; 3] = [1.1, 0.9, 1.0];
/// The minimum final drift in seconds, which shows that the fault had an effect.
const OFF_BY: f64 = 2.0;

/// How many seconds a server's clock is ahead.
fn ahead(cluster: &Cluster, number: usize) -> f64 {
    faketime::ahead(cluster.log_file(number)).expect("a line with a time")
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_run_a_tenth_too_fast_or_too_slow_lose_no_task_manager() {
    let library = faketime::library().expect("libfaketime is installed");
    let mut drill = Drill::begin(&PATIENT).await;
    for (number, rate) in RATES.into_iter().enumerate() {
        let pace = format!("FAKETIME=+0 x{rate}");
        drill.cluster.run_under(number, &faketime::words(&library, &[pace]));
        assert_eq!(drill.cluster.terminate(number), Some(0), "{}", drill.cluster.log_tail(number));
        drill.cluster.start_server(number);
        drill.cluster.wait_until_ready(SETTLE).await;
    }
    let (deadline, mut turns) = (Instant::now() + SETTLE, 0);
    let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
    let first_term = term(&mut caller).await;
    let is_off = |number: usize| ahead(&drill.cluster, number) * (RATES[number] - 1.0).signum() > OFF_BY;
    while !(is_off(0) && is_off(1)) {
        assert!(Instant::now() < deadline, "the clocks are right\n{}", drill.cluster.all_logs());
        for number in 0..RATES.len() {
            let (api_addr, _) = drill.cluster.addresses(number);
            let (id, _) = member(&cluster_document(&mut caller).await, &api_addr).expect("it is a member");
            turns += 1;
            let key = format!("turn-{turns}");
            must(&mut caller, ("POST", "/v1/cluster/transfer-leadership"), &key, &json!({"to": id})).await;
            drill.wait_for_acknowledgements(100).await;
        }
    }
    let elections = term(&mut caller).await - first_term;
    assert!(
        elections <= turns + 1,
        "{elections} elections, {turns} of them wanted\n{}",
        drill.cluster.all_logs()
    );
    assert_eq!(lost_task_managers(&drill.cluster).await, 0, "{}", drill.cluster.all_logs());
    drill.end().await;
}

/// Runs a program with a shifted monotonic clock. Older kernels do not enter a new time namespace on exec, so
/// the command enters it explicitly.
const ELSEWHERE: [&str; 8] = [
    "unshare",
    "--time",
    "--monotonic",
    "100000",
    "sh",
    "-c",
    "exec nsenter --time=/proc/self/ns/time_for_children \"$@\"",
    "sh",
];

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_restarts_on_another_monotonic_clock_starts_normally() {
    let mut drill = Drill::begin(&[]).await;
    for of_leader in [true, false] {
        let leader = drill.cluster.leader().await;
        let number = if of_leader { leader } else { (leader + 1) % 3 };
        drill.cluster.run_under(number, &ELSEWHERE);
        drill.cluster.kill(number);
        drill.cluster.start_server(number);
        drill.cluster.wait_until_ready(SETTLE).await;
        let clock_of = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/time")).unwrap();
        let pid = drill.cluster.pid(number).to_string();
        assert_ne!(clock_of(&pid), clock_of("self"), "it runs on the clock that it had");
        drill.wait_for_acknowledgements(60).await;
    }
    drill.end().await;
}

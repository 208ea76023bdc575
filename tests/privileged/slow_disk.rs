//! Tests with slow but working disks.
//!
//! Syncs longer than the election timeout must cause no election and no loss of the leader lease, because
//! heartbeats do not wait for the disk. If each sync of the leader takes a second, writes must continue under
//! it or under a new leader.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::cluster::SETTLE;
use super::drill::{Drill, cluster_document};
use super::http::Caller;
use super::strace::Strace;

/// Elections are due after 200 to 300 ms of silence.
const LONGER_THAN_AN_ELECTION: Duration = Duration::from_millis(350);
/// Acknowledgements per observation window, which take about ten consecutive syncs.
const LOOK: usize = 60;
/// Other load may cost the leader its lease in some windows. If slow syncs did, every window would fail.
const LOOKS_MAX: usize = 12;

/// Delays every sync of these servers. Returns the tracer and its trace file.
fn slow_down(drill: &Drill, servers: &[usize], longer_by: Duration) -> (Strace, PathBuf) {
    let pids: Vec<u32> = servers.iter().map(|number| drill.cluster.pid(*number)).collect();
    let trace = drill.cluster.folder().join("slow-syncs");
    let slow = format!("inject=fdatasync:delay_enter={}", longer_by.as_micros());
    let options = ["-o", trace.to_str().unwrap(), "-e", "trace=fdatasync", "-e", &slow];
    let tracer = Strace::attach(&pids, &options, drill.cluster.folder()).unwrap();
    (tracer, trace)
}

/// How many slow syncs have ended.
fn slow_syncs(trace: &Path) -> usize {
    std::fs::read_to_string(trace).unwrap().matches("(DELAYED)").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_and_no_session_changes_while_every_sync_takes_longer_than_an_election() {
    let drill = Drill::begin(&[]).await;
    let (tracer, trace) = slow_down(&drill, &[0, 1, 2], LONGER_THAN_AN_ELECTION);
    let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
    let mut look = async || {
        let logs = (0..3).map(|number| drill.cluster.log(number));
        let sessions: usize = logs.map(|log| log.matches("a leadership session begins").count()).sum();
        (cluster_document(&mut caller).await["term"].as_u64(), sessions)
    };
    let mut looks = vec![look().await];
    loop {
        drill.wait_for_acknowledgements(LOOK).await;
        looks.push(look().await);
        if looks[looks.len() - 2] == looks[looks.len() - 1] && looks[looks.len() - 1].0.is_some() {
            break;
        }
        assert!(looks.len() <= LOOKS_MAX, "the leader, or its session, changes all the time: {looks:?}");
    }
    tracer.detach().unwrap();
    let delayed = slow_syncs(&trace);
    assert!(delayed >= 20, "only {delayed} syncs were slow: this proves nothing");
    println!("{delayed} slow syncs, terms and sessions {looks:?}");
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_every_sync_of_the_leader_takes_a_second() {
    let drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    let (tracer, trace) = slow_down(&drill, &[leader], Duration::from_secs(1));
    let (deadline, mut looks) = (Instant::now() + SETTLE, 0);
    while slow_syncs(&trace) < 10 {
        assert!(Instant::now() < deadline, "it hardly writes: this proves nothing");
        drill.wait_for_acknowledgements(LOOK).await;
        looks += 1;
    }
    tracer.detach().unwrap();
    println!("at least {} acknowledgements during {} slow syncs", looks * LOOK, slow_syncs(&trace));
    drill.end().await;
}

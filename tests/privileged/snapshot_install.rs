//! Crash-point test: kills a server at successive system calls of a snapshot install. It must restart and
//! catch up.
//!
//! An install spans several threads, and `strace` counts calls per thread. So `strace` only delays and
//! reports each call, and the test does the counting.

use slotkeeper_testkit::wait::Polling;

use std::collections::BTreeSet;
use std::path::Path;

use super::cluster::Cluster;
use super::drill::Drill;

const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "100"];
/// The system calls that write, rename or sync files.
const CALLS: &str = "pwrite64,fdatasync,fsync,rename";
/// Delays each call long enough for the test to see it and kill the server.
const HELD_BACK: &str = "delay_enter=40ms";
/// The snapshot's sync, rename and directory sync, then a write and a sync each of the log and the
/// checkpoint.
const POINTS: usize = 7;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_killed_while_it_installs_a_snapshot_starts_again_and_catches_up() {
    let mut kinds = BTreeSet::new();
    for point in 0..POINTS {
        let mut drill = Drill::begin(&SHORT_LOG).await;
        let follower = (drill.cluster.leader().await + 1) % 3;
        leave_behind(&mut drill.cluster, follower).await;
        let call = kill_while_it_installs(&mut drill.cluster, follower, point).await;
        println!("killed at {call}");
        kinds.extend(CALLS.split(',').filter(|kind| call.contains(&format!(" {kind}("))));
        drill.cluster.start_server(follower);
        drill.end().await;
    }
    assert!(kinds.len() > 1, "all kills came at {kinds:?}");
}

/// Kills `follower`, and waits until no other server has the log that it needs: that goes back to the
/// snapshot before the newest one.
async fn leave_behind(cluster: &mut Cluster, follower: usize) {
    cluster.kill(follower);
    let saved = |number| cluster.log(number).matches("snapshot saved").count();
    // One of them may have been begun before the kill.
    let enough = [1, 2].map(|step| (follower + step) % 3).map(|other| (other, saved(other) + 3));
    until(cluster, || enough.iter().all(|(other, least)| saved(*other) >= *least).then_some(())).await;
}

/// Starts `follower`, and kills it at call number `point` of its installation; gives that call.
async fn kill_while_it_installs(cluster: &mut Cluster, follower: usize, point: usize) -> String {
    let trace = cluster.folder().join("install.trace");
    let (traced, held) = (format!("trace={CALLS}"), format!("inject={CALLS}:{HELD_BACK}"));
    let output = trace.display().to_string();
    cluster.run_under(follower, &["strace", "-Dfyqq", "-s0", "-o", &output, "-e", &traced, "-e", &held]);
    cluster.start_server(follower);
    let call =
        until(cluster, || call_of_the_installation(&trace, received(&cluster.log(follower))?, point)).await;
    cluster.kill(follower);
    cluster.run_under::<&str>(follower, &[]);
    call
}

/// Term and index of the snapshot that a server has begun to receive last, as its log tells them.
fn received(log: &str) -> Option<&str> {
    let line = log.lines().rfind(|line| line.contains("receiving a snapshot"))?;
    line.split_once("last_log:")?.1.split(',').next()
}

fn call_of_the_installation(trace: &Path, snapshot: &str, point: usize) -> Option<String> {
    let file = format!("/snap-{}-", snapshot.replace('.', "-"));
    let trace = std::fs::read_to_string(trace).ok()?;
    let calls = trace.lines().filter(|line| !line.contains("resumed>"));
    calls.skip_while(|call| !call.contains(&file)).nth(point).map(str::to_owned)
}

async fn until<T>(cluster: &Cluster, found: impl Fn() -> Option<T>) -> T {
    let mut polling = Polling::begin();
    loop {
        if let Some(found) = found() {
            return found;
        }
        polling.pause(|| format!("no snapshot is taken or installed\n{}", cluster.all_logs())).await;
    }
}

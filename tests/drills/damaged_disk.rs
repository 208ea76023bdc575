//! Drill: a data directory is corrupted while its server is down.
//!
//! The server must exit with the documented status while the others continue. One documented command replaces
//! it, and the new server catches up from its peers.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use slotkeeper_server::exit;

use super::replacement::{Replacement, replace};
use super::runbook::{steps, steps_after};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::{Drill, wait_until_said};

/// Frequent snapshots, so that the log is purged early.
const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "100"];

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_flipped_bytes_in_its_log_is_replaced() {
    is_refused_and_replaced(flip_bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_whose_log_lost_its_end_is_replaced() {
    is_refused_and_replaced(cut_log).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_cut_tip_record_is_replaced() {
    let said = is_refused_and_replaced(|data_dir| {
        std::fs::File::options().write(true).open(data_dir.join("tip")).unwrap().set_len(100).unwrap();
    });
    assert!(said.await.contains("the tip record"), "the damage is not named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_its_identity_is_replaced() {
    let said = is_refused_and_replaced(|data_dir| std::fs::remove_file(data_dir.join("identity")).unwrap());
    assert!(said.await.contains("identity file is missing"), "the damage is not named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_cut_journal_is_replaced() {
    let said = is_refused_and_replaced(|data_dir| cut(&data_dir.join("journal")));
    assert!(said.await.contains("the journal is damaged"), "the damage is not named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_not_see_how_far_its_journal_went_is_replaced() {
    let said =
        is_refused_and_replaced(|data_dir| std::fs::remove_file(data_dir.join("journal-end")).unwrap());
    assert!(said.await.contains("journal-end is missing"), "the damage is not named");
}

/// Where only the newest is damaged, the server starts by itself (`tests/services/raft/snapshots.rs`).
#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_whole_snapshot_is_replaced() {
    let drill = Drill::begin(&SHORT_LOG).await;
    let deadline = Instant::now() + SETTLE;
    // The second snapshot starts a purge up to the first. That purge is done by the third.
    while (0..3).any(|number| snapshots_taken(drill.cluster.data_dir(number)) < 3) {
        assert!(Instant::now() < deadline, "too few snapshots\n{}", drill.cluster.all_logs());
        drill.wait_for_acknowledgements(50).await;
    }
    let said = one_is_refused_and_replaced(drill, |data_dir| {
        snapshots(data_dir).iter().for_each(|snapshot| cut(snapshot));
    });
    assert!(said.await.contains("no usable snapshot"), "the damage is not named");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_server_comes_back_at_its_own_addresses_and_only_in_the_place_of_a_member() {
    let steps = steps("A server is gone");
    let mut drill = Drill::begin(&[]).await;
    let victim = (drill.cluster.leader().await + 1) % 3;
    drill.cluster.terminate(victim);
    cut_log(drill.cluster.data_dir(victim));
    is_quarantined(&mut drill.cluster, victim);
    let mut replacement = Replacement::prepare_at(&drill.cluster, victim, victim).await;
    replacement.hands.fill("OLD_ID", 99);
    replacement.start(&mut drill.cluster, &steps[0]);
    let said = format!("replace it (--replace {})", replacement.old_id);
    wait_until_said(&drill.cluster, victim, &said).await;
    replacement.kill(&mut drill.cluster);
    replacement.hands.fill("OLD_ID", replacement.old_id);
    replacement.start(&mut drill.cluster, &steps[0]);
    replacement.wait_until_done(&drill.cluster).await;
    drill.end().await;
}

/// Inverts bytes of the log in three places.
pub fn flip_bytes(data_dir: &Path) {
    let file = std::fs::File::options().read(true).write(true).open(data_dir.join("log/db")).unwrap();
    let length = file.metadata().unwrap().len();
    for quarter in 1..4 {
        let mut bytes = [0; 16];
        file.read_exact_at(&mut bytes, length * quarter / 4).unwrap();
        file.write_all_at(&bytes.map(|byte| !byte), length * quarter / 4).unwrap();
    }
}

/// Leaves the first half of the log.
pub fn cut_log(data_dir: &Path) {
    cut(&data_dir.join("log/db"));
}

/// Leaves the first half of a file.
fn cut(path: &Path) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    let length = file.metadata().unwrap().len();
    file.set_len(length / 2).unwrap();
}

fn snapshots(data_dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data_dir.join("snapshots")).unwrap();
    files.map(|file| file.unwrap().path()).collect()
}

/// How many snapshots a server has taken, of which it keeps two; the last part of a name counts them.
fn snapshots_taken(data_dir: &Path) -> u64 {
    let number = |path: &PathBuf| path.to_str()?.rsplit('-').next()?.parse().ok();
    snapshots(data_dir).iter().filter_map(number).max().unwrap_or(0)
}

/// Starts a server whose directory was damaged; it must end as the runbook says. Gives its status and what it
/// said.
pub fn is_quarantined(cluster: &mut Cluster, victim: usize) -> (Option<i32>, String) {
    cluster.start_server(victim);
    let status = cluster.wait_exit(victim);
    let said = cluster.log_tail(victim);
    assert_eq!(status, Some(i32::from(exit::QUARANTINE)), "{said}");
    assert!(said.contains("--replace ID_OF_THIS_NODE"), "it does not say what to do:\n{said}");
    assert!(!said.contains("panicked"), "{said}");
    (status, said)
}

/// Stops a follower under load, damages its directory and replaces it. Returns the log of its failed restart.
async fn is_refused_and_replaced(damage: impl FnOnce(&Path)) -> String {
    let drill = Drill::begin(&[]).await;
    drill.wait_for_acknowledgements(200).await;
    one_is_refused_and_replaced(drill, damage).await
}

/// Like `is_refused_and_replaced`, in a running drill.
async fn one_is_refused_and_replaced(mut drill: Drill, damage: impl FnOnce(&Path)) -> String {
    let victim = (drill.cluster.leader().await + 1) % 3;
    // Stops it gracefully. After a kill, the journal would hold the last entries and could mask the damage.
    drill.cluster.terminate(victim);
    damage(drill.cluster.data_dir(victim));
    let (status, said) = is_quarantined(&mut drill.cluster, victim);
    drill.wait_for_acknowledgements(100).await;
    replace(&mut drill.cluster, victim, &steps_after(status)).await;
    drill.end().await;
    said
}

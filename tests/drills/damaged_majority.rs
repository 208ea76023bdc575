//! Drill: a majority of disks is corrupted in different places and the rest lags. Together they hold every
//! entry.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::json;

use super::damaged_disk::is_quarantined;
use crate::cluster::{Cluster, SETTLE};
use crate::drill::{must, turn};
use crate::http::Caller;

const JOBS: usize = 120;

/// Corrupts every occurrence of `text` in the log and the journal, including outdated copies.
fn harm(data_dir: &Path, text: &str) {
    for file in ["log/db", "journal"] {
        let path = data_dir.join(file);
        let mut content = std::fs::read(&path).unwrap();
        let is_there = |place: &usize| content[*place..].starts_with(text.as_bytes());
        let places: Vec<usize> = (0..content.len() - text.len()).filter(is_there).collect();
        assert!(file == "journal" || !places.is_empty(), "`{text}` is not in {}", path.display());
        places.into_iter().for_each(|place| content[place + 1] ^= 1);
        std::fs::write(&path, content).unwrap();
    }
}

/// Job ids are padded, so that none is a prefix of another.
fn job(number: usize) -> String {
    format!("a-job-of-its-own-{number:03}")
}

fn recover(cluster: &Cluster, from: &[usize], (into, although): (&Path, &[&str])) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let (api_addr, peer_addr) = cluster.addresses(0);
    command.args(["recover", "--yes", "--api-addr", &api_addr, "--peer-addr", &peer_addr]);
    for number in from {
        command.arg("--from").arg(cluster.data_dir(*number));
    }
    command.args(although).arg("--data-dir").arg(into).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_each_of_two_damaged_disks_has_lost_comes_from_the_other() {
    let _turn = turn().await;
    let binary = Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let leader = cluster.leader().await;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for number in 0..JOBS {
        if number == JOBS / 4 {
            assert_eq!(cluster.terminate(behind), Some(0), "{}", cluster.log_tail(behind));
        }
        must(&mut caller, ("PUT", &format!("/v1/jobs/{}", job(number))), &job(number), &json!({})).await;
    }
    for (number, lost) in [(leader, 50), (other, 90)] {
        assert_eq!(cluster.terminate(number), Some(0), "{}", cluster.log_tail(number));
        harm(cluster.data_dir(number), &job(lost));
        is_quarantined(&mut cluster, number);
    }

    let into = cluster.folder().join("recovered");
    let refused = recover(&cluster, &[leader, behind], (&into, &[]));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{said}");
    assert!(said.contains("is whole in no directory") && said.contains("--force-incomplete"), "{said}");
    assert!(!into.exists(), "a refused recovery left a directory");

    let taken = recover(&cluster, &[leader, behind, other], (&into, &[]));
    let report = String::from_utf8_lossy(&taken.stdout);
    assert_eq!(taken.status.code(), Some(0), "{}", String::from_utf8_lossy(&taken.stderr));
    assert_eq!(report.matches("no server starts on it").count(), 2, "{report}");
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    std::fs::rename(&into, cluster.data_dir(0)).unwrap();
    cluster.start_server(0);
    cluster.wait_until_ready(SETTLE).await;
    let (first, _) = cluster.addresses(0);
    let mut caller = Caller::new(std::slice::from_ref(&first), 0);
    for number in 0..JOBS {
        let answer = caller.read(&format!("/v1/jobs/{}", job(number)), SETTLE).await.unwrap();
        assert_eq!(answer.status, 200, "job {number} is lost: {answer:?}\n{report}");
    }
}

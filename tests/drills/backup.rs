//! The steps of "Backup and restore", with a backup that is taken under load.

use std::process::Command;

use serde_json::{Value, json};

use super::runbook::{Hands, steps};
use super::secured::PROGRAM;
use crate::cluster::SETTLE;
use crate::drill::{Drill, must, wait_for_member};
use crate::http::Caller;

async fn token_and_term(caller: &mut Caller, name: &str) -> (u64, u64) {
    let worker = json!({"task_manager_id": name, "session_id": "s", "address": "a", "slots": 1});
    must(caller, ("POST", "/v1/task-managers"), &format!("{name}-1"), &worker).await;
    must(caller, ("PUT", &format!("/v1/jobs/{name}")), &format!("{name}-2"), &json!({})).await;
    let request = json!({"slots": 1, "constraints": [{"task_manager": name}]});
    let granted =
        must(caller, ("POST", &format!("/v1/jobs/{name}/allocations")), &format!("{name}-3"), &request)
            .await
            .body;
    let campaign = json!({"candidate": "a", "lease": "5s"});
    let won =
        must(caller, ("POST", &format!("/v1/elections/{name}/campaign")), "unused", &campaign).await.body;
    (granted["allocations"][0]["fencing_token"].as_u64().unwrap(), won["term"].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_becomes_a_new_cluster_above_all_that_the_old_one_gave() {
    let steps = steps("Backup and restore");
    let [backup, inspect, restore, start, join, promote] = &steps[..] else {
        panic!("the runbook has other steps: {steps:?}")
    };
    let drill = Drill::begin(&[]).await;
    let (mut hands, mut caller) =
        (Hands::new(&drill.cluster.api_addrs()), Caller::new(&drill.cluster.api_addrs(), 0));
    let file = drill.cluster.folder().join("backup");
    must(&mut caller, ("PUT", "/v1/jobs/kept"), "kept", &json!({"priority": 7})).await;
    hands.fill("BACKUP_FILE", file.display());
    let taken = hands.run(backup);
    assert_eq!(hands.run(inspect), taken);
    let mut cluster = drill.end().await;
    must(&mut caller, ("PATCH", "/v1/settings"), "patience", &json!({"heartbeat_timeout": "10m"})).await;
    let last = token_and_term(&mut caller, "later").await;
    (0..3).for_each(|number| cluster.kill(number));
    let found: Value = serde_json::from_str(
        &hands.run(&format!("slotkeeper inspect {} -o json", cluster.data_dir(0).display())),
    )
    .unwrap();
    assert!(found["node_id"] == 1 && found["counts"]["jobs"].as_u64() > Some(0), "{found}");

    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let (other, unused) = (cluster.folder().join("other"), cluster.folder().join("unused"));
    for (bytes, into, words) in [
        (&flipped[..], &*unused, "damaged"),
        (&whole[..whole.len() - 1], &unused, "damaged"),
        (&[], &unused, "damaged"),
        (&whole, cluster.data_dir(0), "not an empty directory"),
    ] {
        std::fs::write(&other, bytes).unwrap();
        let mut command = Command::new(PROGRAM);
        let refused = command
            .args(["restore", "--api-addr", "a:1", "--peer-addr", "a:2", "--data-dir"])
            .args([into, &other])
            .output()
            .unwrap();
        assert!(
            refused.status.code() == Some(1) && String::from_utf8_lossy(&refused.stderr).contains(words),
            "{refused:?}"
        );
        assert!(!unused.exists());
    }

    let (first, second) = (cluster.reserve(), cluster.reserve());
    let mut caller = Caller::new(&[cluster.addresses(first).0], 0);
    hands.fill("FIRST_API", cluster.addresses(first).0);
    std::fs::create_dir_all(cluster.data_dir(first)).unwrap();
    for (number, step) in [(first, start), (second, join)] {
        hands.fill("NEW_DIR", cluster.data_dir(number).display());
        hands.fill("NEW_API", cluster.addresses(number).0);
        hands.fill("NEW_PEER", cluster.addresses(number).1);
        if number == first {
            hands.run(restore);
        }
        let server = hands.start(step, cluster.log_file(number));
        cluster.adopt(number, server);
    }
    hands.fill("NEW_ID", wait_for_member(&mut caller, &cluster.addresses(second).0, "learner").await);
    hands.run(promote);
    assert_eq!(caller.read("/v1/jobs/kept", SETTLE).await.unwrap().body["priority"], 7);
    assert_eq!(caller.read("/v1/jobs/later", SETTLE).await.unwrap().status, 404);
    must(&mut caller, ("PATCH", "/v1/settings"), "patience", &json!({"heartbeat_timeout": "10m"})).await;
    let next = token_and_term(&mut caller, "later").await;
    assert!(next.0 > last.0 && next.1 > last.1, "{next:?} is not above {last:?}");
}

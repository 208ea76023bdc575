//! The records of attempts and a job's own signal, with TLS and a tenant's token, and through a backup.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::until;

use super::output::fleet;
use super::secured::{ADMIN, PROGRAM, Secured};
use crate::cluster::{Cluster, SETTLE};
use crate::http::Caller;

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_finds_its_attempts_after_a_leader_change_and_a_restore() {
    let mut secured = Secured::start().await;
    let (_agent, [red, blue]) = fleet(&secured);
    let script = "echo attempt $SLOTKEEPER_ATTEMPT; [ $SLOTKEEPER_ATTEMPT = 1 ] || exit 0
        trap 'exit 0' USR1; touch ../../../up; while :; do sleep 1 & wait; done";
    let mut submit = secured.command(&red, "submit job --launcher sh --signal USR1 --stop-grace 1min --");
    assert!(submit.arg(script).status().unwrap().success());
    until("the task runs", || secured.files.join("up").exists());
    let leader = secured.cluster.leader().await;
    secured.cluster.kill(leader);
    secured.run(ADMIN, "task-managers drain w --deadline 1h --yes");
    secured.run(ADMIN, "wait task-manager w --for drained");
    secured.run(ADMIN, "task-managers uncordon w");
    secured.run(&red, "wait job job");
    assert_eq!(secured.run(&red, "logs job --task 0 --attempt 1"), "attempt 1");
    let attempts: Value =
        serde_json::from_str(&secured.run(&red, "jobs tasks job --attempts -o json")).unwrap();
    assert_eq!(json!([attempts[0]["cause"], attempts[1]["outcome"]]), json!(["drain_deadline", "succeeded"]));
    let survivor = (leader + 1) % 3;
    assert_eq!(secured.status(survivor, &blue, "GET /v1/jobs/job/batch/attempts", &Value::Null).await, 404);

    let (restored, api) = restored_copy(&secured, &[]);
    let read = Caller::new(&[api], 0).read("/v1/jobs/job/batch/attempts", SETTLE).await.unwrap();
    assert_eq!(read.body["items"], attempts);
    drop(restored);
}

/// A lone server from a backup, and its address.
pub fn restored_copy(secured: &Secured, options: &[&str]) -> (Cluster, String) {
    let backup = secured.files.join("backup");
    secured.run(ADMIN, &format!("backup {}", backup.display()));
    let mut restored = Cluster::empty(PROGRAM.as_ref(), options);
    let number = restored.reserve();
    let (api, peer) = restored.addresses(number);
    fs::create_dir_all(restored.data_dir(number)).unwrap();
    let mut restore = Command::new(PROGRAM);
    restore
        .args(["restore", "--api-addr", &api, "--peer-addr", &peer, "--data-dir"])
        .arg(restored.data_dir(number));
    assert!(restore.arg(&backup).status().unwrap().success());
    restored.start_server(number);
    (restored, api)
}

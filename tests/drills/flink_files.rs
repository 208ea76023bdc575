//! The files and metric ports of Flink applications, among colleagues. A shell stands in for Flink.

use std::fs;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::until;

use super::output::fleet;
use super::secured::{ADMIN, Secured};
use crate::launch_site::outcome;

/// Requests a version that no controller takes, and returns its folder.
async fn apply(secured: &Secured, token: &str, name: &str) -> String {
    let file = secured.files.join("app.yaml");
    fs::write(secured.files.join("key"), "hunter2").unwrap();
    fs::write(&file, format!("name: {name}\njar: s3://b/a.jar\nflink_version: 2.3.0\nfiles: [key]")).unwrap();
    secured.run(token, &format!("flink apply {} --wait 0s", file.display()));

    let line = format!("GET /v1/elections/flink.{name}.inbox/records/request");
    let record = secured.json(token, &line, &Value::Null).await;
    let request: Value = serde_json::from_str(record["value"].as_str().unwrap()).unwrap();
    request["specification"]["jobmanagers"]["dir_id"].as_str().unwrap().to_owned()
}

async fn start(secured: &Secured, token: &str, job: &str, dir: Option<&str>) -> Value {
    secured.run(token, &format!("jobs put {job}"));
    let script = "ln -s $SLOTKEEPER_SCRATCH_DIR/.*-private/files/key .; wc -c <key; exec sleep 600";
    let request =
        json!({"slots": 1, "wait": "60s", "dir_id": dir, "launch": {"launcher": "sh", "args": [script]}});
    secured.json(token, &format!("POST /v1/jobs/{job}/allocations"), &request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn private_files_reach_only_their_owners_work_and_stay_while_a_version_needs_them() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let secured =
        Secured::start_with(&["--store", store.to_str().unwrap(), "--store-retention", "10s"]).await;
    let (_agent, _) = fleet(&secured);
    let [owner, colleague] = ["owner", "colleague"]
        .map(|user| secured.token(&format!("{user} --role tenant --queue red --user {user}")));
    let viewer = secured.token("viewer --role viewer");

    let dir = apply(&secured, &owner, "app").await;
    assert_eq!(apply(&secured, ADMIN, "app").await, dir);
    let guess = apply(&secured, &colleague, "guess").await;
    assert_ne!(dir[..32], guess[..32]);

    secured.run(&colleague, "flink down guess --yes");
    until("the unused folder is removed", || !store.join("queues/red/dirs").join(&guess).exists());
    let granted = start(&secured, &owner, "first", Some(&dir)).await;
    let has_read_it =
        |job: &str| secured.command(&owner, &format!("logs {job}")).output().unwrap().stdout == b"7\n";
    until("the owner's work has the file", || has_read_it("first"));

    let refusal = start(&secured, &colleague, "other", Some(&dir)).await;
    assert!(refusal["detail"].as_str().unwrap().contains("dir_id"), "{refusal}");
    let allocation = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    for line in [
        format!("GET /v1/jobs/first/dirs/{dir}"),
        format!("GET /v1/jobs/other/dirs/{dir}"),
        format!("GET /v1/task-managers/w/allocations/{allocation}/dir"),
        format!("GET /v1/jobs/first/processes/{allocation}/content?task_manager_id=w&path=key"),
        "DELETE /v1/elections/flink.app.inbox".to_owned(),
    ] {
        for token in [&colleague, &viewer] {
            assert!(secured.status(0, token, &line, &Value::Null).await >= 400, "{line}");
        }
    }
    assert_eq!(
        secured.json(&owner, &format!("GET /v1/jobs/first/dirs/{dir}"), &Value::Null).await["is_last"],
        true
    );

    fs::rename(&store, folder.path().join("away")).unwrap();
    start(&secured, &owner, "second", Some(&dir)).await;
    until("another job starts from the cache", || has_read_it("second"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_store_a_program_goes_to_the_storage_directory_and_private_files_are_refused() {
    let secured = Secured::start_with(&["--store", "off"]).await;
    let file = secured.files.join("app.yaml");
    fs::write(secured.files.join("a.sql"), "-- empty").unwrap();
    let apply = |keys: &str| {
        fs::write(&file, format!("name: app\nsql: a.sql\nflink_version: 2.3.0\n{keys}")).unwrap();
        outcome(secured.command(ADMIN, &format!("flink apply {} --wait 0s", file.display())))
    };

    for (keys, cause) in [
        ("", "`storage_dir`"),
        ("storage_dir: s3://b", "upload the file"),
        ("storage_dir: s\nfiles: [a.sql]", "has no store"),
    ] {
        let (status, said) = apply(keys);
        assert!(status == Some(2) && said.contains(cause), "{said}");
    }

    let (status, said) = apply("storage_dir: s\nconfig: {s3.secret-key: hunter2, a: '${env:TYPO}'}");
    assert!(said.contains("`${env:TYPO}` stays as it is"), "{said}");
    assert!(status == Some(0) && said.contains("other clients can read `s3.secret-key`"), "{said}");
    let copy = said.lines().find_map(|line| line.strip_prefix("+ sql: ")).unwrap();
    assert_eq!(fs::read_to_string(copy).unwrap(), "-- empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_lists_the_living_processes_of_the_callers_queues() {
    let secured = Secured::start().await;
    let (_agent, [red, blue]) = fleet(&secured);
    let granted = start(&secured, &red, "flink.app.taskmanagers", None).await;
    let id = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    for (token, name) in [(&red, "app"), (&blue, "other")] {
        let inbox = format!("/v1/elections/flink.{name}.inbox");
        let won = secured
            .json(token, &format!("POST {inbox}/campaign"), &json!({"candidate": "a", "lease": "10m"}))
            .await;
        let record = json!({"term": won["term"], "value": "127.0.0.1:9249"});
        secured.json(token, &format!("PUT {inbox}/records/metrics.{id}"), &record).await;
    }

    let targets = async |token: &str| secured.json(token, "GET /v1/discovery/prometheus", &Value::Null).await;
    let labels = json!({"application": "app", "role": "taskmanager", "queue": "red", "allocation": id});
    for token in [red.as_str(), ADMIN] {
        assert_eq!(targets(token).await, json!([{"targets": ["127.0.0.1:9249"], "labels": labels}]));
    }
    assert_eq!(targets(&blue).await, json!([]));

    secured.run(&red, "jobs delete flink.app.taskmanagers --yes");
    assert_eq!(targets(&red).await, json!([]));
}

//! What the keys of `flink apply` request, and what counts as a change. The tests stand in for the controller.

use std::fs;

use serde_json::{Value, json};

use super::secured::{ADMIN, Secured};
use crate::launch_site::outcome;

/// Writes the file, and returns the command that applies it.
fn apply_line(secured: &Secured, keys: &str, option: &str) -> String {
    let file = secured.files.join("app.yaml");
    fs::write(&file, format!("name: app\njar: s3://b/a.jar\nflink_version: 2.3.0\n{keys}")).unwrap();
    format!("flink apply {} {option}", file.display())
}

fn difference(secured: &Secured, keys: &str) -> String {
    secured.run(ADMIN, &apply_line(secured, keys, "--dry-run")).trim().to_owned()
}

async fn requested(secured: &Secured, keys: &str) -> Value {
    secured.run(ADMIN, &apply_line(secured, keys, "--wait 0s"));
    let record = secured.json(ADMIN, "GET /v1/elections/flink.app.inbox/records/request", &Value::Null).await;
    serde_json::from_str::<Value>(record["value"].as_str().unwrap()).unwrap()["specification"].take()
}

async fn make_current(secured: &Secured, specification: &Value) {
    let election = "/v1/elections/flink.app.controller";
    let campaign = json!({"candidate": "a", "lease": "10m"});
    let won = secured.json(ADMIN, &format!("POST {election}/campaign"), &campaign).await;
    let state = json!({"phase": "running", "version": 1, "request": 1, "answered": 1});
    for (key, value) in [("version.1", specification), ("state", &state)] {
        let record = json!({"term": won["term"], "value": value.to_string()});
        secured.json(ADMIN, &format!("PUT {election}/records/{key}"), &record).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spares_commit_and_placement_reach_the_request_the_difference_and_get() {
    let secured = Secured::start().await;
    let keys = "spare_taskmanagers: 2\ncommit: early\nplacement:\n  spread: zone\n  \
                jobmanager_labels: {pool: steady}\n  taskmanager_labels: {disk: ssd, generation: 1.10}";
    let specification = requested(&secured, keys).await;
    let jobmanagers = &specification["jobmanagers"];
    assert_eq!(specification["commit"], "early");
    for option in ["spare-taskmanagers=2", "spread=zone", "taskmanager.labels=disk:ssd,generation:1.10"] {
        let arguments = jobmanagers["launch"]["args"].as_array().unwrap();
        assert!(arguments.contains(&json!(format!("slotkeeper.{option}"))), "{arguments:?}");
    }
    assert_eq!(
        jobmanagers["constraints"].as_array().unwrap()[2..],
        [
            json!({"label": "pool", "op": "=", "values": ["steady"]}),
            json!({"spread_by": "zone", "max_per": 1})
        ]
    );

    make_current(&secured, &specification).await;
    assert_eq!(difference(&secured, keys), "");
    for (from, to, last_line) in [
        ("steady", "spot", "+ placement.jobmanager_labels: pool:spot"),
        ("zone", "machine", "+ placement.spread: machine"),
        ("ssd", "'a,b'", r#"+ placement.taskmanager_labels: {"disk":"a,b","generation":"1.10"}"#),
        ("early", "when_safe", "- commit: early"),
        (": 2", ": 0", "- spare_taskmanagers: 2"),
        ("early", "early\nclaim_mode: no_claim", "+ claim_mode: no_claim"),
        ("early", "early\nsavepoints: {format: canonical}", "+ savepoints.format: canonical"),
    ] {
        assert_eq!(difference(&secured, &keys.replace(from, to)).lines().last(), Some(last_line));
    }

    // This worker sends no heartbeats.
    secured.run(ADMIN, "settings set heartbeat_timeout=10m");
    let worker = json!({"task_manager_id": "a", "session_id": "s", "address": "a", "slots": 4, "labels": {"pool": "steady"}});
    secured.json(ADMIN, "POST /v1/task-managers", &worker).await;
    for (from, to, restarts) in [(": 2", ": 3", true), ("early", "when_safe", false)] {
        let line = apply_line(&secured, &keys.replace(from, to), "--dry-run");
        let (_, said) = outcome(secured.command(ADMIN, &line));
        assert_eq!(said.contains("restarts the job"), restarts, "{said}");
        assert!(said.contains("labels of `placement.task") && !said.contains("`placement.job"), "{said}");
    }

    let shown = secured.run(ADMIN, "flink get app");
    assert!(["spares", "early", "zone", "pool:steady", "disk:ssd"].iter().all(|text| shown.contains(text)));
    secured.run(ADMIN, "flink up session --flink-version 2.3.0 --spare-taskmanagers 3 --wait 0s");
    let shown: Value = serde_json::from_str(&secured.run(ADMIN, "flink get session --output json")).unwrap();
    assert_eq!(shown["settings"], json!({"spare_taskmanagers": "3"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_file_of_0_5_0_is_no_change_and_neither_are_explicit_defaults() {
    let secured = Secured::start().await;
    let keys = "claim_mode: no_claim\nconfig: {slotkeeper.taskmanager.labels: 'disk:ssd'}";
    let mut specification = requested(&secured, keys).await;
    let added = ["commit", "copies_state", "chooses_format"]
        .map(|key| specification.as_object_mut().unwrap().remove(key));
    assert_eq!(json!(added), json!(["when_safe", true, true]));

    make_current(&secured, &specification).await;
    assert_eq!(difference(&secured, keys), "");
    assert_eq!(
        difference(&secured, &format!("{keys}\nspare_taskmanagers: 0\ncommit: when_safe\nplacement:")),
        ""
    );
    assert_eq!(difference(&secured, "placement: {taskmanager_labels: {disk: ssd}}"), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_doubtful_secret_or_reference_gets_a_warning_without_its_value() {
    let store = tempfile::tempdir().unwrap();
    let secured = Secured::start_with(&["--store", store.path().to_str().unwrap()]).await;
    for (name, text) in [("blank", "hunter2 \n"), ("list", "USER=me\nPW=hunter2\n"), ("good", "hunter2\r\n")]
    {
        fs::write(secured.files.join(name), text).unwrap();
    }

    let list = apply_line(&secured, "env_files: {B: list}", "--dry-run");
    let (status, said) = outcome(secured.command(ADMIN, &list));
    assert!(status != Some(0) && said.contains("a list of variables") && !said.contains("hunter2"), "{said}");

    let keys = "env_files: {A: blank, C: good}\n\
                config: {a: '${A}', b: '${topic}', c: '${env:C}', env.java.opts.all: '-Da=${FLINK_LOG_PREFIX}'}";
    let (status, said) = outcome(secured.command(ADMIN, &apply_line(&secured, keys, "--dry-run")));
    assert!(
        status == Some(0) && said.matches("warning: `").count() == 2 && !said.contains("hunter2"),
        "{said}"
    );
    for warning in ["`A` in `env_files`: the blanks", "write `${env:A}`"] {
        assert!(said.contains(warning), "{said}");
    }
}

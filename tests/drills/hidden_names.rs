//! A tenant of `red` learns no name from `blue`. Each such name has `blue` in it.

use std::fs;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, Secured};
use super::teams::teams;

const HIDDEN_JOB: &str = "a-job-of-another-queue";

/// The answer as text, after the check that it names nothing of `blue`.
async fn read(secured: &Secured, token: &str, line: &str) -> String {
    let text = secured.send(0, token, line, &Value::Null).await.text().await.unwrap();
    assert!(!text.contains("blue"), "{line}: {text}");
    text
}

async fn write(secured: &Secured, token: &str, line: &str, body: Value) -> Value {
    let response = secured.send(0, token, line, &body).await;
    let (status, body) = (response.status(), response.json().await.unwrap());
    assert!(status.is_success(), "{line}: {body}");
    body
}

async fn events(secured: &Secured, token: &str) -> String {
    let revision = &secured.json(ADMIN, "GET /v1/overview", &Value::Null).await["revision"];
    read(secured, token, &format!("GET /v1/events?after=earliest&until={revision}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_or_preempted_job_does_not_learn_who_is_in_its_way() {
    let secured = Secured::start().await;
    let [red, blue] = teams(&secured);
    let machine = json!({"task_manager_id": "tm", "session_id": "s", "address": "tm", "slots": 2});
    write(&secured, ADMIN, "POST /v1/task-managers", machine).await;
    let require = async |token: &str, job: &str, slots: u32| {
        secured.run(token, &format!("jobs put {job}"));
        let body = json!({"version": 1, "requirements": [{"name": "main", "min": slots, "desired": slots}]});
        write(&secured, token, &format!("PUT /v1/jobs/{job}/requirements"), body).await;
    };

    // One slot is free, and reserved for the gang of `blue`, which is ahead.
    secured.run(ADMIN, "queues set blue --guaranteed slots=2");
    secured.run(&red, "alloc first --create-job");
    require(&blue, "blue-gang", 2).await;
    eventually("the gang has its reservation", async || {
        secured.run(&red, "jobs put second");
        secured.json(&red, "POST /v1/plan", &json!({"job_id": "second", "slots": 1})).await["missing"] == 1
    })
    .await;
    require(&red, "second", 1).await;
    assert!(secured.run(ADMIN, "jobs explain second").contains("reserved for job `blue-gang`"));
    for path in ["explain", "requirements"] {
        let answer = read(&secured, &red, &format!("GET /v1/jobs/second/{path}")).await;
        assert!(answer.contains("reserved for a job of another queue"), "{answer}");
    }

    secured.run(ADMIN, "settings set preemption=on reclaim=any preemption_grace=1s");
    eventually("the slot of `red` is taken", async || {
        let ended = read(&secured, &red, "GET /v1/allocations?state=ended").await;
        ended.contains("preempted for a job of another queue")
    })
    .await;
    assert!(events(&secured, &red).await.contains("preempted for a job of another queue"));

    eventually("the gang is in the way", async || {
        read(&secured, &red, "GET /v1/jobs/second/expected-start").await.contains(HIDDEN_JOB)
    })
    .await;
    let listed = read(&secured, &red, "GET /v1/expected-starts?job_ids=second&job_ids=blue-gang").await;
    assert!(listed.contains(HIDDEN_JOB), "{listed}");
    assert!(secured.run(&red, "jobs explain second").contains("(a job of another queue)"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stages_of_another_queue_have_no_names() {
    let secured = Secured::start().await;
    let [red, blue] = teams(&secured);
    let both = secured.token("both --role tenant --queue red --queue blue");
    let (file, secret) = (secured.files.join("stages.yaml"), secured.files.join("blue.pw"));
    fs::write(&secret, "word").unwrap();
    let stages = format!(
        "{{name: first, queue: red, results: [out], launch: {{launcher: sh}}}}\n---\n\
         {{name: blue-stage, queue: blue, input_from: [first], results: [out], launch: {{launcher: blue-sh}}, \
          env_files: {{blue_password: {secret:?}}}}}\n---\n\
         {{name: last, queue: red, input_from: [blue-stage], launch: {{launcher: sh}}}}"
    );
    fs::write(&file, stages).unwrap();
    secured.run(&both, &format!("submit nightly --every @yearly -f {}", file.display()));
    let run = secured.run(&both, "schedules run nightly");

    for path in ["schedules", "schedules/nightly", &format!("pipelines/{run}")] {
        let answer = read(&secured, &red, &format!("GET /v1/{path}")).await;
        assert!(answer.contains("a stage of another queue") && answer.contains("last"), "{answer}");
    }
    for path in ["batches".to_owned(), format!("jobs/{run}-last/batch")] {
        assert!(read(&secured, &red, &format!("GET /v1/{path}")).await.contains(HIDDEN_JOB));
    }
    for line in [
        format!("GET /v1/jobs/{run}-last/explain"),
        format!("GET /v1/jobs/{run}-last/requirements"),
        format!("POST /v1/pipelines/{run}/cancel"),
        format!("POST /v1/pipelines/{run}/retry"),
        "POST /v1/schedules/nightly/run".to_owned(),
        "PATCH /v1/schedules/nightly".to_owned(),
    ] {
        read(&secured, &red, &line).await;
    }
    let refusal = read(&secured, &red, &format!("DELETE /v1/jobs/{run}-first")).await;
    assert!(refusal.contains("a job of another queue still needs"), "{refusal}");
    assert!(secured.run(&red, "schedules get nightly").contains("a stage of another queue"));
    assert!(secured.run(&both, "schedules get nightly").contains("blue_password"));

    // A secret for all stages is stored in the queue of the first.
    secured.run(&both, &format!("jobs cancel {run} --yes"));
    let shared = secured.files.join("shared.pw");
    fs::write(&shared, "word").unwrap();
    secured.run(&both, &format!("schedules set nightly --env-file ALL={}", shared.display()));
    let run = secured.run(&both, "schedules run nightly");
    let line = format!("GET /v1/jobs/{run}-blue-stage/requirements");
    let launch = secured.json(&blue, &line, &Value::Null).await.to_string();
    assert!(launch.contains("another-queue") && !launch.contains(r#"\"red\""#), "{launch}");
    secured.run(&both, &format!("jobs cancel {run} --yes"));

    // The state keeps the cause of a skipped run as a text.
    secured.run(&both, "schedules set nightly --every 5s");
    secured.run(ADMIN, "queues set blue --priority-max=-1");
    eventually("a run is skipped", async || {
        read(&secured, &red, "GET /v1/schedules/nightly").await.contains("priority_max of another queue")
    })
    .await;

    let replacement = json!({"every": "@yearly", "job": {"batch": {"launch": {"launcher": "sh"}}}});
    let replaced = write(&secured, &red, "PUT /v1/schedules/nightly", replacement).await.to_string();
    assert!(!replaced.contains("blue"), "{replaced}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cursors_alarms_and_the_past_of_an_election_name_nothing_of_another_queue() {
    let secured = Secured::start().await;
    let [red, blue] = teams(&secured);
    let worker = secured.token("w --role worker --task-manager w");

    let schedule = json!({"every": "5s", "job": {"batch": {"launch": {"launcher": "sh"}}}});
    for (token, name) in [(&blue, "blue-1"), (&blue, "blue-2"), (&red, "a"), (&red, "z")] {
        write(&secured, token, &format!("PUT /v1/schedules/{name}"), schedule.clone()).await;
    }
    read(&secured, &red, "GET /v1/schedules?limit=1&cursor=a").await;

    // No machine runs the first run, so the second is skipped.
    eventually("the alarm names the schedule", async || {
        secured.json(ADMIN, "GET /v1/overview", &Value::Null).await.to_string().contains("blue-1")
    })
    .await;
    for token in [&red, &worker] {
        read(&secured, token, "GET /v1/overview").await;
    }

    let campaign = |candidate: &str| json!({"candidate": candidate, "lease": "1h"});
    let won = write(&secured, &blue, "POST /v1/elections/shared/campaign", campaign("blue-host")).await;
    write(&secured, &blue, "POST /v1/elections/shared/resign", json!({"term": won["term"]})).await;
    secured.run(&blue, "elections delete shared --yes");
    write(&secured, &red, "POST /v1/elections/shared/campaign", campaign("red-host")).await;
    assert!(events(&secured, &red).await.contains("red-host"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_names_no_job_of_another_queue() {
    let folder = tempfile::tempdir().unwrap();
    let (config, messages) = (folder.path().join("server.toml"), folder.path().join("messages"));
    fs::write(&config, format!("notify_command = ['sh', '-c', 'cat >>{}']", messages.display())).unwrap();
    let secured = Secured::start_with(&["--config", config.to_str().unwrap()]).await;
    teams(&secured);

    secured.run(ADMIN, "submit blue-job --queue blue --launcher sh --hold -- true");
    secured.run(ADMIN, "submit waiting --queue red --launcher sh --after blue-job --notify fail -- true");
    secured.run(ADMIN, "jobs cancel blue-job --yes");
    let received = || fs::read_to_string(&messages).unwrap_or_default();
    eventually("the message has arrived", async || received().contains("a job of another queue")).await;
    assert!(!received().contains("blue"), "{}", received());
}

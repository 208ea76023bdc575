//! `agent` as a process: it runs hooks, leaves on SIGTERM, and names a refused registration.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use slotkeeper_testkit::process::{slotkeeper, with_default_signals};
use slotkeeper_testkit::wait::eventually;

use super::answers::allocation;
use super::run::{program, run};
use crate::scripted_server::{Asked, Reply, ScriptedServer};

/// A cluster that registers one TaskManager and gives it one allocation until it leaves.
async fn cluster(registered: Arc<Mutex<Option<Value>>>) -> ScriptedServer {
    ScriptedServer::start(move |asked: &Asked| {
        let assigned = json!({
            "epoch": 1, "generation": 10, "version": uuid::Uuid::nil(), "changed": [{"allocation": allocation()}],
            "removed": [], "launches": {}, "removed_launches": [],
        });
        match asked.line().as_str() {
            "POST /v1/task-managers" => {
                *registered.lock().unwrap() = Some(asked.body.clone());
                Reply::Json(
                    201,
                    json!({
                        "task_manager_id": "tm-1", "epoch": 1, "heartbeat_interval_ms": 100,
                        "heartbeat_timeout_ms": 60000, "generation": 10, "allocations": [allocation()]
                    }),
                )
            }
            "POST /v1/task-managers/tm-1/heartbeat" => {
                Reply::ok(json!({"generation": 10, "deadline_ms": 60000}))
            }
            "GET /v1/task-managers/tm-1/assignments" => {
                Reply::After(Duration::from_millis(200), Box::new(Reply::ok(assigned)))
            }
            "DELETE /v1/task-managers/tm-1" => Reply::ok(json!({"task_manager_id": "tm-1", "revision": 9})),
            other => Reply::problem(404, if other.is_empty() { "" } else { "not_found" }, false),
        }
    })
    .await
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[tokio::test]
async fn an_agent_runs_its_hooks_and_leaves_on_sigterm_with_0() {
    let folder = tempfile::tempdir().unwrap();
    let (journal, socket) = (folder.path().join("journal"), folder.path().join("agent.sock"));
    let registered = Arc::new(Mutex::new(None));
    let server = cluster(Arc::clone(&registered)).await;
    let write = |what: &str| {
        format!("echo {what} $SLOTKEEPER_FENCING_TOKEN $SLOTKEEPER_REASON >> {}", journal.display())
    };
    let mut command = program(&[
        "agent",
        "--id",
        "tm-1",
        "--total-profile",
        "cpu=4,heap=4GiB",
        "--label",
        "zone=a",
        "--on-start",
        &write("start"),
        "--on-stop",
        &write("stop"),
        "--socket",
        socket.to_str().unwrap(),
    ]);
    let mut child =
        command.env("SLOTKEEPER_SERVERS", server.url()).env("SLOTKEEPER_ADDRESS", "host:1").spawn().unwrap();
    eventually("the start hook has run", async || read(&journal) == "start 7 granted\n").await;
    eventually("the socket is there", async || socket.exists()).await;
    let body = registered.lock().unwrap().clone().unwrap();
    assert_eq!((&body["address"], &body["labels"]), (&json!("host:1"), &json!({"zone": "a"})));
    assert_eq!((&body["total_profile"]["cpu_cores"], body.get("slots")), (&json!(4), None));
    assert_eq!(body["session_id"].as_str().unwrap().len(), 32);

    let pid = rustix::process::Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert_eq!(child.wait().await.unwrap().code(), Some(0));
    assert_eq!(read(&journal), "start 7 granted\nstop 7 leaving\n");
    assert_eq!(server.count("DELETE /v1/task-managers/tm-1"), 1);
    assert!(!socket.exists());
}

#[tokio::test]
async fn an_agent_whose_hook_is_not_there_says_so_and_takes_no_work() {
    let server = cluster(Arc::default()).await;
    let args = ["agent", "--id", "tm-1", "--on-start", "./no-such-program", "--on-stop", "true"];
    let sentence = "error: the program `./no-such-program` of the on-start command can not be found";
    run(&server, &args).await.assert_status(2).assert_err(&[sentence]);
    assert_eq!(server.asked().len(), 0);
}

#[tokio::test]
async fn an_agent_whose_hook_can_not_be_run_says_so_and_takes_no_work() {
    let server = cluster(Arc::default()).await;
    let folder = tempfile::tempdir().unwrap();
    let (directory, file) = (folder.path().to_str().unwrap(), folder.path().join("start-work"));
    // As an editor leaves it: readable, not executable.
    std::fs::write(&file, "#!/bin/sh\n").unwrap();
    let unusable = |program: &str| {
        let problem = "can not be run: it is a directory, or not executable";
        format!("error: the program `{program}` of the on-start command {problem}")
    };
    let file = file.to_str().unwrap();
    let empty = "error: the on-start command is empty".to_owned();
    for (command, said) in [(file, unusable(file)), (directory, unusable(directory)), ("", empty)] {
        let args = ["agent", "--id", "tm-1", "--on-start", command, "--on-stop", "true"];
        run(&server, &args).await.assert_status(2).assert_err(&[&said]);
    }
    assert_eq!(server.asked().len(), 0);
}

#[tokio::test]
async fn a_refused_registration_ends_the_agent_with_1() {
    let server = ScriptedServer::start(|_| Reply::problem(400, "invalid_request", false)).await;
    let refused = run(&server, &["agent", "--id", "tm-1"]).await;
    refused.assert_status(1);
    assert!(refused.err.ends_with("error: detail of invalid_request (invalid_request)\n"), "{}", refused.err);
}

/// A closed terminal or a supervisor's reload sends SIGHUP.
#[tokio::test]
async fn a_hang_up_ends_the_agent_in_order() {
    let server = cluster(Arc::default()).await;
    let agent = slotkeeper(&["agent", "--id", "tm-1", "--servers", &server.url()]);
    let mut command = tokio::process::Command::from(with_default_signals(agent));
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    // Only a heartbeat shows that the agent has read the answer to its registration.
    eventually("it is registered", async || server.count("POST /v1/task-managers/tm-1/heartbeat") > 0).await;
    let pid = rustix::process::Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
    assert_eq!(child.wait().await.unwrap().code(), Some(0));
    assert_eq!(server.count("DELETE /v1/task-managers/tm-1"), 1);
}

//! What `squeue` asks the server for.

use serde_json::json;

use super::run::{one, run};
use crate::scripted_server::{Asked, Reply, ScriptedServer};

#[tokio::test]
async fn it_asks_only_for_the_rows_and_members_that_it_needs() {
    let server = one("GET /v1/batches", Reply::ok(json!({"items": []}))).await;
    run(&server, &["slurm", "squeue", "-t", "R", "-p", "lab", "-o", "%i %m"]).await.assert_status(0);

    let fields = ["priority", "parallel", "gang", "array", "memory_bytes", "ended_at", "tasks", "slurm"];
    let wanted = format!("limit=1000&task_status=running&queue=lab&fields={}", fields.join("&fields="));
    let queries: Vec<_> = server.asked().into_iter().map(|asked| asked.query).collect();
    assert_eq!(queries, [wanted]);
}

#[tokio::test]
async fn it_selects_by_itself_if_the_server_is_of_0_7() {
    let batch = |id: &str, queue: &str| {
        let description = json!({"user": "ann", "is_array": true}).to_string();
        json!({
            "job_id": id, "name": "wrap", "owner": null, "queue": queue, "priority": 0, "parallel": 1,
            "progress": {
                "status": "waiting", "tasks": 1, "waiting": 1, "running": 0, "succeeded": 0, "failed": 0,
                "cancelled": 0
            },
            "gang": false, "array": null, "dependencies": [], "cpu_millis": 1000, "memory_bytes": 0,
            "args": ["/bin/sh", "-c", "exec", "sk", "slurm", "node", description], "max_duration": null,
            "submitted_at": "2026-01-01T00:00:00.000Z", "ended_at": null, "tasks": []
        })
    };
    let page = json!({"items": [batch("1", "lab"), batch("2", "other")]});
    let refusal = json!({
        "type": "/errors/invalid_request", "title": "t", "status": 400, "detail": "no such parameter",
        "code": "invalid_request", "retryable": false, "field": "queue"
    });
    let server = ScriptedServer::start(move |asked: &Asked| {
        if asked.query == "limit=1000" { Reply::ok(page.clone()) } else { Reply::Json(400, refusal.clone()) }
    })
    .await;

    let listed = run(&server, &["slurm", "squeue", "-h", "-p", "lab", "-o", "%i %u %t"]).await;
    listed.assert_status(0).assert_out(&["1_0 ann PD"]);
}

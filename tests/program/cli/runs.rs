//! The requests of commands that take the id of a job or of a run.

use serde_json::json;

use super::run::{one, run, several};
use crate::scripted_server::Reply;

#[tokio::test]
async fn an_ordinary_job_costs_one_request() {
    let server = one("POST /v1/jobs/j/signal", Reply::ok(json!({"processes": 1, "unreachable": []}))).await;
    run(&server, &["jobs", "signal", "j", "TERM"]).await.assert_status(0);
    assert_eq!(server.asked().len(), 1);
}

#[tokio::test]
async fn a_run_with_a_stage_of_another_queue_is_not_changed_in_part() {
    let stages = json!([
        {"stage": "a", "job_id": "p-a", "status": "running"},
        {"stage": "a stage of another queue", "job_id": "a-job-of-another-queue", "status": null},
    ]);
    let unknown = Reply::problem(404, "unknown_job", false);
    let server = several(vec![
        ("DELETE /v1/jobs/p", unknown.clone()),
        ("PATCH /v1/jobs/p/batch", unknown),
        (
            "GET /v1/pipelines/p",
            Reply::ok(json!({"pipeline_id": "p", "status": "running", "stages": stages})),
        ),
    ])
    .await;

    for verb in ["delete", "hold"] {
        let refused = run(&server, &["jobs", verb, "p", "--yes"]).await;
        assert!(
            refused.assert_status(1).err.ends_with("may not see; name one of its jobs: p-a\n"),
            "{refused:?}"
        );
    }
    assert!(server.asked().iter().all(|asked| !asked.line().contains("p-a")));
}

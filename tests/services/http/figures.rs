//! Free slots, waiting work and jobs, as the overview, the lists and the metrics show them.

use serde_json::{Value, json};
use slotkeeper_state::limits::ENDED_RUN_LEASE_MS;
use slotkeeper_testkit::wait::eventually;
use tokio::task::JoinHandle;

use super::api::Api;
use super::cluster::Cluster;
use super::resources::text;

async fn started(servers: usize) -> (Cluster, Api) {
    let cluster = Cluster::start(servers, Default::default()).await;
    let api = cluster.api(0);
    api.patch("/v1/settings", json!({"heartbeat_timeout": "10m"})).await.expect(200);
    (cluster, api)
}

/// Registers the TaskManager `tm`.
async fn register(api: &Api, mut offer: Value) {
    offer["task_manager_id"] = json!("tm");
    offer["session_id"] = json!("s");
    offer["address"] = json!("tm:1");
    api.post("/v1/task-managers", offer).await.expect(201);
}

async fn allocate(api: &Api, job: &str, request: Value) -> String {
    let granted = api.post(&format!("/v1/jobs/{job}/allocations"), request).await.expect(200).json();
    text(&granted["allocations"][0]["allocation_id"]).to_owned()
}

async fn release(api: &Api, job: &str, allocation: &str) {
    api.delete(&format!("/v1/jobs/{job}/allocations/{allocation}")).await.expect(200);
}

/// Sends a request that waits. Aborting the task closes its connection.
fn wait_for_slots(cluster: &Cluster, job: &str, slots: u32) -> JoinHandle<()> {
    let api = cluster.api(0);
    let path = format!("/v1/jobs/{job}/allocations");
    tokio::spawn(async move {
        api.post(&path, json!({"slots": slots, "wait": "60s"})).await;
    })
}

async fn figures<const COUNT: usize>(api: &Api, path: &str, members: [&str; COUNT]) -> [u64; COUNT] {
    let answer = api.get(path).await.expect(200).json();
    members.map(|member| answer[member].as_u64().unwrap_or_else(|| panic!("no {member} in {answer}")))
}

/// The free and the unavailable slots of `tm`, on which the overview and Flink's API must agree.
async fn empty_slots(api: &Api) -> [u64; 2] {
    let members = ["slots_total", "slots_free", "slots_unavailable"];
    let [total, free, unavailable] = figures(api, "/v1/task-managers/tm", members).await;
    let [held] = figures(api, "/v1/overview", ["slots_allocated"]).await;

    assert_eq!(figures(api, "/v1/overview", members).await, [total, free, unavailable]);
    assert_eq!(figures(api, "/overview", ["slots-available"]).await, [free]);
    assert_eq!(figures(api, "/taskmanagers/tm", ["freeSlots"]).await, [free]);
    assert_eq!(held + free + unavailable, total);
    [free, unavailable]
}

/// The active jobs, the waiting jobs and the pending slots.
async fn work(api: &Api) -> [u64; 3] {
    figures(api, "/v1/overview?consistency=stale", ["jobs_active", "jobs_waiting", "pending_slots"]).await
}

async fn listed_jobs(api: &Api, query: &str) -> Vec<String> {
    let page = api.get(&format!("/v1/jobs?{query}")).await.expect(200).json();
    page["items"].as_array().unwrap().iter().map(|job| text(&job["job_id"]).to_owned()).collect()
}

#[tokio::test]
async fn the_empty_slots_of_an_exclusively_held_worker_are_unavailable() {
    let (_cluster, api) = started(1).await;
    api.register("tm", 4).await;
    api.job("job").await;

    let held = allocate(&api, "job", json!({"slots": 1, "exclusive": true})).await;
    assert_eq!(empty_slots(&api).await, [0, 3]);

    release(&api, "job", &held).await;
    assert_eq!(empty_slots(&api).await, [4, 0]);
}

#[tokio::test]
async fn a_worker_that_takes_no_work_has_no_free_slots() {
    let (_cluster, api) = started(1).await;
    api.register("tm", 4).await;
    api.job("job").await;
    api.allocate("job", 1).await;

    for (verb, expected) in [("cordon", [0, 3]), ("uncordon", [3, 0]), ("drain", [0, 3])] {
        api.post(&format!("/v1/task-managers/tm/{verb}"), json!({})).await.expect(200);
        assert_eq!(empty_slots(&api).await, expected, "{verb}");
    }
}

#[tokio::test]
async fn a_stuck_slot_is_unavailable() {
    let (_cluster, api) = started(1).await;
    let epoch = api.register("tm", 2).await;
    api.job("job").await;
    let id = allocate(&api, "job", json!({"slots": 1})).await;
    release(&api, "job", &id).await;

    let slot = json!({"allocation_id": id, "slot_index": 0, "profile": {"cpu_cores": 1}, "detail": "busy"});
    for (stuck, expected) in [(json!([slot]), [1, 1]), (json!([]), [2, 0])] {
        api.put("/v1/task-managers/tm/stuck-slots", json!({"epoch": epoch, "slots": stuck}))
            .await
            .expect(200);
        assert_eq!(empty_slots(&api).await, expected);
    }
}

#[tokio::test]
async fn the_scarcest_resource_decides_how_many_slots_are_free() {
    let (_cluster, api) = started(1).await;
    register(&api, json!({"slots": 4, "total_profile": {"cpu_cores": 4, "managed_memory": 4_000}})).await;
    api.job("job").await;

    for (bytes, free) in [(2_000, 2), (1_500, 0)] {
        allocate(&api, "job", json!({"slots": 1, "profile": {"managed_memory": bytes}})).await;
        assert_eq!(empty_slots(&api).await, [free, 0]);
    }
    api.post("/v1/jobs/job/allocations", json!({"slots": 1})).await.expect(409);
}

#[tokio::test]
async fn a_job_counts_as_waiting_once_for_all_its_requirements_and_requests() {
    let (cluster, api) = started(1).await;
    api.put("/v1/queues/org", json!({})).await.expect(201);
    api.put("/v1/queues/team", json!({"parent": "org"})).await.expect(201);
    api.put("/v1/jobs/job", json!({"queue": "team"})).await.expect(201);
    let lines = json!([{"name": "a", "desired": 1}, {"name": "b", "desired": 2}]);
    api.put("/v1/jobs/job/requirements", json!({"version": 1, "requirements": lines})).await.expect(200);

    let _requests = [10, 20].map(|slots| wait_for_slots(&cluster, "job", slots));
    eventually("both requests count", async || work(&api).await == [1, 1, 33]).await;
    for queue in ["/v1/queues/team", "/v1/queues/org"] {
        assert_eq!(figures(&api, queue, ["jobs_active", "pending"]).await, [1, 33], "{queue}");
    }
    assert_eq!(figures(&api, "/v1/jobs/job", ["slots_pending"]).await, [33]);
    assert_eq!(listed_jobs(&api, "status=waiting").await, ["job"]);

    api.patch("/v1/jobs/job", json!({"queue": "default"})).await.expect(200);
    assert_eq!(figures(&api, "/v1/queues/org", ["jobs_active", "pending"]).await, [0, 0]);
    assert_eq!(figures(&api, "/v1/queues/default", ["jobs_active", "pending"]).await, [1, 33]);

    api.delete("/v1/jobs/job").await.expect(200);
    assert_eq!(work(&api).await, [0, 0, 0]);
    assert_eq!(figures(&api, "/v1/jobs/job", ["slots_pending"]).await, [0]);
}

#[tokio::test]
async fn a_request_counts_until_it_is_granted_or_its_caller_has_gone() {
    let (cluster, api) = started(1).await;
    api.job("job").await;
    let small = wait_for_slots(&cluster, "job", 1);
    let large = wait_for_slots(&cluster, "job", 5);
    eventually("both requests count", async || work(&api).await == [1, 1, 6]).await;
    assert_eq!(api.get("/v1/jobs/job").await.json()["status"], "waiting");

    large.abort();
    eventually("the abandoned request is gone", async || work(&api).await == [1, 1, 1]).await;

    api.register("tm", 1).await;
    small.await.unwrap();
    assert_eq!(work(&api).await, [1, 0, 0]);
    assert_eq!(api.get("/v1/jobs/job").await.json()["status"], Value::Null);
}

#[tokio::test]
async fn a_deposed_leader_shows_no_waiting_requests() {
    let (cluster, api) = started(2).await;
    api.job("job").await;
    let request = wait_for_slots(&cluster, "job", 3);
    eventually("the request counts", async || work(&api).await == [1, 1, 3]).await;

    cluster.elect(Some(1)).await;
    request.abort();
    assert_eq!(work(&api).await, [1, 0, 0]);
}

#[tokio::test]
async fn a_job_whose_launched_work_has_ended_is_active_only_with_a_master_or_a_new_request() {
    let (cluster, api) = started(1).await;
    register(&api, json!({"slots": 1, "launchers": ["sleep"]})).await;
    let jobs = [
        ("framework", json!({"job_master_id": "master", "lease": "1h"})),
        ("kept", json!({"job_master_id": "run-1", "lease": format!("{ENDED_RUN_LEASE_MS}ms")})),
        ("named", json!({})),
    ];
    for (job, settings) in jobs {
        api.put(&format!("/v1/jobs/{job}"), settings).await.expect(201);
        let held = allocate(&api, job, json!({"slots": 1, "launch": {"launcher": "sleep"}})).await;
        assert!(listed_jobs(&api, "ended=false").await.contains(&job.to_owned()));
        release(&api, job, &held).await;
    }

    assert_eq!(figures(&api, "/v1/overview", ["jobs_active", "jobs_ended"]).await, [1, 2]);
    assert_eq!(figures(&api, "/overview", ["jobs-running", "jobs-finished"]).await, [1, 2]);
    assert_eq!(listed_jobs(&api, "ended=false").await, ["framework"]);
    assert_eq!(listed_jobs(&api, "ended=true").await, ["kept", "named"]);
    assert_eq!(api.get("/v1/jobs/kept").await.json()["status"], "ended");

    let _request = wait_for_slots(&cluster, "named", 2);
    eventually("the job is active again", async || work(&api).await == [2, 1, 2]).await;
    assert_eq!(listed_jobs(&api, "ended=false").await, ["framework", "named"]);

    api.delete("/v1/jobs/kept").await.expect(200);
    assert_eq!(figures(&api, "/v1/overview", ["jobs_active", "jobs_ended"]).await, [2, 1]);
}

#[tokio::test]
async fn jobs_are_listed_by_the_start_of_their_ids() {
    let (_cluster, api) = started(1).await;
    for job in ["flink", "flink.a.controller", "my-flink.b"] {
        api.job(job).await;
    }
    assert_eq!(listed_jobs(&api, "id_prefix=flink.").await, ["flink.a.controller"]);
}

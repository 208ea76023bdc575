//! The client reads the answers of a later server, while requests stay strict.
//!
//! The answers are generated from the OpenAPI document. Every object has an unknown member and every enum an
//! unknown value.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use slotkeeper::api::ProblemCode;
use slotkeeper::api::allocations::{AllocationDetails, AllocationState, SlotRequest};
use slotkeeper::api::cluster::{MemberRole, MemberState};
use slotkeeper::api::jobs::JobState;
use slotkeeper::api::plan::PlanDecision;
use slotkeeper::api::queues::{QueueSpec, QueueState};
use slotkeeper::api::task_managers::{StatusReport, TaskManagerState};
use slotkeeper::api::tokens::Role;
use slotkeeper::client::{Client, ClientDeps, ClientError, ClientOptions};

use crate::scripted_server::{Asked, Reply, ScriptedServer};

const UUID: &str = "00000000-0000-0000-0000-000000000001";

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(slotkeeper_http::openapi_json()).unwrap());

/// A value of `schema` from a later server. Adds the schemas that a strict reader would refuse to `strict`.
fn later(schema: &Value, strict: &mut BTreeSet<String>) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        let named = DOCUMENT.pointer(&reference[1..]).unwrap();
        if named["enum"].is_array() || named["additionalProperties"] == false {
            strict.insert(reference.to_owned());
        }
        return later(named, strict);
    }
    if let Some(choices) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        return later(choices.iter().find(|choice| choice["type"] != "null").unwrap(), strict);
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return parts.iter().flat_map(|part| later(part, strict).as_object().unwrap().clone()).collect();
    }
    let kind = schema["type"].as_str().or(schema["type"][0].as_str());
    match (kind.unwrap(), schema["format"].as_str()) {
        _ if schema["enum"].is_array() => json!("later_value"),
        ("object", _) if schema["additionalProperties"].is_object() => {
            json!({"key": later(&schema["additionalProperties"], strict)})
        }
        ("object", _) => {
            let members = schema["properties"].as_object().into_iter().flatten();
            let mut object: Value = members.map(|(name, member)| (name, later(member, strict))).collect();
            // The only text of an answer that is an amount of memory.
            if let Some(memory) = object.get_mut("memory_per_core_default") {
                *memory = json!("1GiB");
            }
            object["later_member"] = json!({"nested": [1]});
            object
        }
        ("array", _) => json!([later(&schema["items"], strict)]),
        ("string", Some("uuid")) => json!(UUID),
        ("string", Some("byte")) => json!("eA=="),
        ("string", Some("date-time")) => json!("2026-01-01T00:00:00.000Z"),
        // Valid as a name and as a duration.
        ("string", _) => json!("1s"),
        ("boolean", _) => json!(true),
        _ => json!(1),
    }
}

fn later_named(name: &str) -> Value {
    later(&json!({"$ref": format!("#/components/schemas/{name}")}), &mut BTreeSet::new())
}

fn answer_schema(operation: &Value) -> Option<&Value> {
    let (_, success) =
        operation["responses"].as_object()?.iter().find(|(status, _)| status.starts_with('2'))?;
    success["content"]["application/json"].get("schema")
}

fn schema_for(asked: &Asked) -> &'static Value {
    let matches = |pattern: &str| {
        pattern.split('/').count() == asked.path.split('/').count()
            && pattern
                .split('/')
                .zip(asked.path.split('/'))
                .all(|(part, own)| part == own || part.starts_with('{'))
    };
    let (_, item) =
        DOCUMENT["paths"].as_object().unwrap().iter().find(|(pattern, _)| matches(pattern)).unwrap();
    answer_schema(&item[asked.method.to_lowercase()]).unwrap()
}

async fn later_server() -> ScriptedServer {
    ScriptedServer::start(|asked| {
        let mut answer = later(schema_for(asked), &mut BTreeSet::new());
        // The schema allows both kinds of allocation; a server lists ended ones only on request.
        if asked.path == "/v1/allocations" {
            answer["items"] = json!([later_named("Allocation")]);
        }
        // The client reads all pages of this list.
        if asked.path.ends_with("/attempts") {
            answer["next_cursor"] = Value::Null;
        }
        Reply::ok(answer)
    })
    .await
}

fn client(server: &ScriptedServer) -> Client {
    Client::new(ClientOptions::new([server.url()]), ClientDeps::new(Instant::now, rand::random)).unwrap()
}

fn request<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).unwrap()
}

async fn call_about_task_managers(client: &Client) {
    let registration = json!({"task_manager_id": "t", "session_id": "s", "address": "a:1"});
    client.register(&request(registration)).await.unwrap();
    client.heartbeat("t", &request(json!({"epoch": 1, "generation": 1}))).await.unwrap();
    client.assigned_allocations("t", 0, Duration::ZERO).await.unwrap();
    client.report_status("t", &request(json!({"epoch": 1}))).await.unwrap();
    client.task_managers(&Default::default()).await.unwrap();
    client.cordon_task_manager("t").await.unwrap();
    assert_eq!(client.task_manager("t").await.unwrap().state, TaskManagerState::Cordoned);
}

async fn call_about_jobs(client: &Client) {
    let job = client.put_job("j", &Default::default()).await.unwrap();
    assert_eq!((job.state, job.end_reason), (JobState::Running, None));
    client.jobs(&Default::default()).await.unwrap();
    client.job_heartbeat("j", &request(json!({"job_master_id": "m"}))).await.unwrap();
    client.delete_job("j").await.unwrap();
    let granted = client.request_slots("j", &Default::default()).await.unwrap();
    assert_eq!(granted.allocations[0].state, AllocationState::Pending);
    assert_eq!(granted.allocations[0].profile.cpu_cores.millis, 1000);
    assert_eq!(granted.reasons[0].reason, "1s");
    client.allocations(&Default::default()).await.unwrap();
    client.ended_allocations(Some("j"), &Default::default()).await.unwrap();
    client.allocation(UUID).await.unwrap();
    client.release_one("j", UUID).await.unwrap();
    client.requirements("j").await.unwrap();
    assert!(!client.batch("j").await.unwrap().progress.status.is_final());
    client.all_batch_attempts("j", None).await.unwrap();
    let slot = &granted.allocations[0];
    client.process("j", slot.allocation_id, &slot.task_manager_id).files(".", None).await.unwrap();
    let plan = client.dry_run(&request(json!({"job_id": "j", "slots": 1}))).await.unwrap();
    assert_eq!(plan.decision, PlanDecision::Refused);
}

async fn call_about_the_cluster(client: &Client) {
    let queue = client.queue("q").await.unwrap();
    assert_eq!((queue.state, queue.maximum.slots), (QueueState::Stopped, Some(1)));
    client.queues(None).await.unwrap();
    client.delete_queue("q").await.unwrap();
    assert_eq!(client.pool("p").await.unwrap().thresholds.unwrap().steps[0].start_at, 1);
    client.settings().await.unwrap();
    assert_eq!(client.store().await.unwrap().copies[0].state, slotkeeper::api::store::CopyState::Unknown);
    client.overview().await.unwrap();
    client.readiness().await.unwrap();
    assert_eq!(client.whoami().await.unwrap().role, Role::Viewer);
    let member = client.cluster().await.unwrap().members.remove(0);
    assert_eq!((member.role, member.state), (MemberRole::Learner, MemberState::Unreachable));
    assert_eq!(client.promote_member(1).await.unwrap().role, Some(MemberRole::Learner));
    client.transfer_leadership(None).await.unwrap();
}

#[tokio::test]
async fn every_answer_is_read_with_unknown_members_and_values() {
    let server = later_server().await;
    let client = client(&server);
    call_about_task_managers(&client).await;
    call_about_jobs(&client).await;
    call_about_the_cluster(&client).await;

    let (mut all, mut read) = (BTreeSet::new(), BTreeSet::new());
    let items = DOCUMENT["paths"].as_object().unwrap().values();
    for schema in items.flat_map(|item| item.as_object().unwrap().values()).filter_map(answer_schema) {
        later(schema, &mut all);
    }
    for asked in server.asked() {
        later(schema_for(&asked), &mut read);
    }
    // The client has no method for `/v1/flink`.
    all.remove("#/components/schemas/FlinkState");
    assert_eq!(read, all, "add a call for each answer with an enum or a request type in it");
}

#[tokio::test]
async fn a_problem_with_an_unknown_code_is_a_refusal_that_shows_the_code() {
    let mut problem = later_named("Problem");
    problem["type"] = json!("/errors/later_value");
    let server = ScriptedServer::start(move |_| Reply::Json(409, problem.clone())).await;
    let Err(ClientError::Refused(problem)) = client(&server).job("j").await else { panic!("no refusal") };
    assert_eq!(problem.code, ProblemCode::Unknown);
    assert_eq!(problem.to_string(), "1s (later_value)");
}

#[test]
fn an_ended_allocation_is_not_taken_for_a_living_one() {
    let mut ended = later_named("EndedAllocation");
    ended.as_object_mut().unwrap().extend(later_named("Allocation").as_object().unwrap().clone());
    assert!(matches!(serde_json::from_value(ended).unwrap(), AllocationDetails::Ended(_)));
    let living = later_named("Allocation");
    assert!(matches!(serde_json::from_value(living).unwrap(), AllocationDetails::Living(_)));
}

#[test]
fn only_constraints_that_are_understood_are_shown() {
    let mut status = later_named("RequirementStatus");
    status["constraints"] = json!([
        {"label": "zone", "op": "later_value"},
        {"later_member": 1},
        {"label": "zone", "op": "exists", "later_member": 1},
    ]);
    let status: slotkeeper::api::requirements::RequirementStatus = serde_json::from_value(status).unwrap();
    assert_eq!(json!(status.constraints), json!([{"label": "zone", "op": "exists"}]));
}

#[test]
fn requests_stay_strict() {
    fn refuses<T: DeserializeOwned>(json: Value) -> bool {
        serde_json::from_value::<T>(json).is_err()
    }
    assert!(refuses::<QueueSpec>(json!({"state": "later_value"})));
    assert!(refuses::<QueueSpec>(json!({"maximum": {"later_member": 1}})));
    assert!(refuses::<SlotRequest>(json!({"slots": 1, "profile": {"later_member": 1}})));
    assert!(refuses::<SlotRequest>(json!({"slots": 1, "mode": "later_value"})));
    let constraint = json!({"label": "zone", "op": "exists", "later_member": 1});
    assert!(refuses::<SlotRequest>(json!({"slots": 1, "constraints": [constraint]})));
    let failed = json!({"allocation_id": UUID, "reason": "", "cause": "later_value"});
    assert!(refuses::<StatusReport>(json!({"epoch": 1, "failed": [failed]})));
}

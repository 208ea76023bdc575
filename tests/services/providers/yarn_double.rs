//! A double of YARN's ResourceManager: its Services API and its list of applications.
//!
//! The answers for unknown, repeated, oversized, failed and deleted services are those of a real Hadoop
//! 3.4.2. The others follow its source. Containers are local processes.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use axum::extract::{Path, Query, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tokio::net::TcpListener;

type Parameters = Query<BTreeMap<String, String>>;
pub type Shared = Arc<Mutex<Cluster>>;

#[derive(Default)]
pub struct Cluster {
    /// By name. A service stays until it is deleted, also after its application has ended.
    pub services: BTreeMap<String, Value>,
    /// An application stays after its service is deleted.
    applications: Vec<Application>,
    pub queue_is_full: bool,
    pub stops_fail: bool,
    pub zookeeper_is_down: bool,
    pub service_reads: usize,
}

struct Application {
    report: Value,
    container: Option<Child>,
}

impl Application {
    fn finish(&mut self, status: &str, diagnostics: String) {
        if let Some(mut container) = self.container.take() {
            let _ = kill_process_group(Pid::from_child(&container), Signal::TERM);
            container.wait().unwrap();
        }
        if self.report["state"] != "FINISHED" {
            self.report["state"] = json!("FINISHED");
            self.report["finalStatus"] = json!(status);
            self.report["diagnostics"] = json!(diagnostics);
        }
    }

    fn report(&mut self) -> Value {
        if self.container.as_mut().is_some_and(|container| container.try_wait().unwrap().is_some()) {
            self.finish("FAILED", String::new());
        }
        self.report.clone()
    }
}

pub async fn serve(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

pub async fn active() -> (String, Shared) {
    let cluster = Shared::default();
    let router = Router::new()
        .route("/app/v1/services", post(create))
        .route("/app/v1/services/{name}", get(read).delete(delete))
        .route("/ws/v1/cluster/apps", get(list))
        .layer(middleware::from_fn(authenticate));
    (serve(router.with_state(cluster.clone())).await, cluster)
}

/// A standby that knows the active ResourceManager.
pub async fn standby_of(active: String) -> String {
    let redirect =
        async move |uri: Uri| (StatusCode::TEMPORARY_REDIRECT, [("location", format!("{active}{uri}"))]);
    serve(Router::new().fallback(redirect)).await
}

/// A standby that knows none. It answers 307 at first, and later 200.
pub async fn lone_standby(status: StatusCode) -> String {
    serve(Router::new().fallback(async move || (status, [("refresh", "1")], "Can not find any active RM.")))
        .await
}

fn answer(status: u16, diagnostics: &str) -> Response {
    (StatusCode::from_u16(status).unwrap(), Json(json!({"diagnostics": diagnostics}))).into_response()
}

async fn authenticate(Query(query): Parameters, request: Request, next: Next) -> Response {
    match query.get("user.name").map(String::as_str) {
        None if request.method() != Method::GET => answer(401, "Authentication required"),
        Some("dr.who") => (StatusCode::FORBIDDEN, "The default static user cannot do this.").into_response(),
        _ if request.headers().get("accept").is_none_or(|accept| accept != "application/json") => {
            "<apps/>".into_response()
        }
        _ => next.run(request).await,
    }
}

async fn create(
    State(cluster): State<Shared>,
    Query(query): Parameters,
    Json(service): Json<Value>,
) -> Response {
    let mut cluster = cluster.lock().unwrap();
    let (name, component) = (service["name"].as_str().unwrap().to_owned(), &service["components"][0]);
    let memory = component["resource"]["memory"].as_str().and_then(|text| text.parse::<u64>().ok());
    let complete = service["version"].is_string() && component["resource"]["cpus"].as_u64() > Some(0);
    if name.len() > 63 || !name.starts_with(char::is_lowercase) || !complete || memory.is_none() {
        return answer(400, "Invalid service");
    }
    if cluster.services.contains_key(&name) {
        return answer(500, &format!("Service name {name} is already taken."));
    }
    if memory > Some(8192) {
        return answer(
            500,
            "specified memory size is larger than configured max container memory size (8192)",
        );
    }
    // The double has no restarts and runs one container.
    assert_eq!(
        (&component["restart_policy"], &component["number_of_containers"]),
        (&json!("NEVER"), &json!(1))
    );
    let (state, diagnostics) = if cluster.queue_is_full {
        ("ACCEPTED", "Queue's AM resource limit exceeded.")
    } else {
        ("RUNNING", "")
    };
    let report = json!({
        "id": format!("application_1_{:04}", cluster.applications.len() + 1),
        "name": name, "user": query["user.name"], "applicationType": "yarn-service",
        "state": state, "finalStatus": "UNDEFINED", "diagnostics": diagnostics,
    });
    let container = (!cluster.queue_is_full).then(|| launch(component));
    cluster.applications.push(Application { report, container });
    let accepted = json!({"uri": format!("/v1/services/{name}"), "state": "ACCEPTED"});
    cluster.services.insert(name, service);
    (StatusCode::ACCEPTED, Json(accepted)).into_response()
}

/// Like the NodeManager's script, it replaces YARN's markers and leaves the rest to the shell.
fn launch(component: &Value) -> Child {
    let variables = component["configuration"]["env"].as_object().unwrap().iter();
    let mut script = Vec::from_iter(
        variables.map(|(name, value)| format!("export {name}=\"{}\"", value.as_str().unwrap())),
    );
    script.push(format!("exec {}", component["launch_command"].as_str().unwrap()));
    let script = script.join("\n").replace("{{", "$").replace("}}", "").replace("<CPS>", ":");
    let mut command = Command::new("sh");
    command.args(["-c", &script]).env("NM_HOST", "node1").stderr(Stdio::null());
    command.process_group(0).spawn().unwrap()
}

async fn read(State(cluster): State<Shared>, Path(name): Path<String>) -> Response {
    let mut cluster = cluster.lock().unwrap();
    cluster.service_reads += 1;
    match cluster.services.get(&name) {
        Some(service) => Json(service.clone()).into_response(),
        None => answer(404, &format!("Service {name} not found")),
    }
}

async fn delete(State(cluster): State<Shared>, Path(name): Path<String>) -> Response {
    let response = destroy(&mut cluster.lock().unwrap(), &name);
    if cluster.lock().unwrap().zookeeper_is_down {
        std::future::pending::<()>().await;
    }
    response
}

fn destroy(cluster: &mut Cluster, name: &str) -> Response {
    if cluster.stops_fail {
        return answer(400, &format!("Failed to destroy service {name}, because it is still running."));
    }
    if cluster.services.remove(name).is_none() {
        return answer(400, &format!("Service {name} doesn't exist"));
    }
    for application in
        cluster.applications.iter_mut().filter(|application| application.report["name"] == name)
    {
        application.finish("ENDED", "Stopped by user flink (auth:SIMPLE)".to_owned());
    }
    answer(200, &format!("Successfully destroyed service {name}"))
}

async fn list(State(cluster): State<Shared>, Query(query): Parameters) -> Json<Value> {
    let matches = |report: &Value| {
        let filters = [("user", "user"), ("applicationTypes", "applicationType")];
        filters.iter().all(|(filter, field)| query.get(*filter).is_none_or(|wanted| report[field] == *wanted))
    };
    let reports: Vec<_> =
        cluster.lock().unwrap().applications.iter_mut().map(Application::report).filter(matches).collect();
    Json(if reports.is_empty() { json!({"apps": null}) } else { json!({"apps": {"app": reports}}) })
}

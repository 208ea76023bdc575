//! Input as people type it, against a development cluster: files, names, selectors and the environment.

use std::path::Path;

use serde_json::{Value, json};
use slotkeeper_testkit::dev;
use slotkeeper_testkit::process::{Running, slotkeeper};

use super::run::{Run, program, run_command};

struct Cluster {
    servers: String,
    folder: tempfile::TempDir,
    _process: Running,
}

impl Cluster {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = slotkeeper(&dev::DEV);
        command
            .args(["--task-managers", "0", "--data-dir=~/sk"])
            .env("HOME", folder.path())
            .current_dir(&folder);
        let (process, ready) = dev::until_ready(Running::start_heard(command));
        assert!(folder.path().join("sk").is_dir() && !folder.path().join("~").exists());
        Self { servers: ready["servers"][0].as_str().unwrap().to_owned(), folder, _process: process }
    }

    /// Runs `words`, and then `more` as they are.
    async fn run(&self, words: &str, more: &[&str]) -> Run {
        let mut command = program(&[&words.split(' ').collect::<Vec<_>>(), more].concat());
        command
            .env("SLOTKEEPER_SERVERS", &self.servers)
            .env("SLOTKEEPER_TIMEOUT", "1 min")
            .current_dir(&self.folder);
        run_command(command).await
    }

    async fn done(&self, words: &str, more: &[&str]) -> Run {
        self.run(words, more).await.assert_status(0).clone()
    }

    async fn json(&self, words: &str) -> Value {
        self.done(words, &["-o", "json"]).await.json()
    }

    fn write(&self, name: impl AsRef<Path>, text: &str) {
        std::fs::write(self.folder.path().join(name), text).unwrap();
    }

    async fn post(&self, path: &str, key: &str, body: &Value) -> Value {
        let client = slotkeeper_testkit::http_client().build().unwrap();
        let request = client.post(format!("http://{}{path}", self.servers)).header("idempotency-key", key);
        let answer = request.json(body).send().await.unwrap();
        assert!(answer.status().is_success(), "{}", answer.text().await.unwrap());
        answer.json().await.unwrap()
    }
}

#[tokio::test]
async fn what_get_prints_can_be_put_back() {
    let cluster = Cluster::start();
    let rules =
        "--constraint os=1.10,!spot --spread-by rack:2 --prefer a,b --prefer-label on=no --strategy any_fit";
    let declare = format!("requirements put j --name w --desired 2 --profile cpu=500m,heap=1.5g {rules}");
    for (get, set, reset, put_back, fields) in [
        (
            "queues get q",
            "queues put q --maximum cpus=1,Slots=7 --state stopped",
            "queues put q",
            "queues put q",
            &["/maximum/slots", "/maximum/cpu_cores", "/state"][..],
        ),
        (
            "jobs get j",
            "jobs put j --priority 3 --job-master-id m --lease 1h30m",
            "jobs put j --yes",
            "jobs put j",
            &["/priority", "/job_master_id", "/lease_ms"],
        ),
        (
            "requirements get j",
            &declare,
            "requirements clear j --yes",
            "requirements put j",
            &[
                "/requirements/0/profile",
                "/requirements/0/constraints",
                "/requirements/0/prefer",
                "/requirements/0/strategy",
            ],
        ),
        (
            "settings get",
            "settings set lease_grace=PT30S",
            "settings set lease_grace=1s",
            "settings set",
            &["/lease_grace"],
        ),
    ] {
        cluster.done(set, &[]).await;
        let before = cluster.json(get).await;
        for format in ["json", "yaml"] {
            let printed = cluster.done(get, &["-o", format]).await.out;
            cluster.write("saved", &format!("\u{feff}{}", printed.replace('\n', "\r\n")));
            cluster.done(reset, &[]).await;
            let cleared = cluster.json(get).await;
            cluster.done(put_back, &["--file", "saved"]).await;
            let after = cluster.json(get).await;
            for field in fields {
                assert_ne!(cleared.pointer(field), before.pointer(field), "{get}: {field}");
                assert_eq!(after.pointer(field), before.pointer(field), "{get} as {format}: {field}");
            }
        }
        cluster.write("saved", &cluster.done(get, &[]).await.out);
        let table = cluster.run(put_back, &["--file", "saved"]).await;
        assert!(table.assert_status(2).err.contains("--output yaml"), "{}", table.err);
    }
}

#[tokio::test]
async fn an_error_in_a_file_names_its_line() {
    let cluster = Cluster::start();
    cluster.done("jobs put j", &[]).await;
    for (text, status, expected) in [
        (r#"{"requirements":[{"name":"w","desired":2,"mim":1}]}"#, 2, "line 1: `requirements[0].mim`"),
        (
            "requirements:\n- name: w\n  desired: 2\n  constraints:\n  - zone in a b\n",
            2,
            "line 5: `requirements[0].constraints[0]`",
        ),
        ("requirements:\n- name: w\n  desired: 2\n  constraints:\n  - !gpu\n", 2, "line 5"),
        ("requirements: []\nverison: 9\n", 2, "line 2: `verison`"),
        ("requirements:\n", 2, "`requirements`"),
        ("- name: w\n  desired: 2\n  min: 3\n", 1, "`wrong`, line 3"),
    ] {
        cluster.write("wrong", text);
        let run = cluster.run("requirements put j --yes -f wrong", &[]).await;
        assert!(run.assert_status(status).err.contains(expected), "{text}: {}", run.err);
    }
}

#[tokio::test]
async fn names_of_kubernetes_and_flink_work_from_registration_to_release() {
    let cluster = Cluster::start();
    let (zone, id) = ("topology.kubernetes.io/zone", "10.0.0.5:41233-a1b2c3");
    cluster.done("settings set heartbeat_timeout=10min", &[]).await;
    for (id, value) in [("other", "a"), (id, "c")] {
        let total = json!({"cpu_cores": "2000m", "task_heap_memory": "2 gb", "extended_resources": {"nvidia.com/gpu": 2}});
        let offer = json!({"task_manager_id": id, "session_id": "s", "address": "a:1", "labels": {zone: value}, "total_profile": total});
        cluster.post("/v1/task-managers", id, &offer).await;
    }
    let selector = format!("{zone} notin (a,b)");
    let listed = cluster.done("tm list -o json --label", &[&selector]).await.json();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["task_manager_id"]), (1, &json!(id)));
    let warned = cluster.done("queues put q --maximum nvidia.com/gpu=2,gpus=1", &[]).await.err;
    assert!(warned.contains("`gpus`") && !warned.contains("nvidia"), "{warned}");
    cluster.done("jobs put j --queue q", &[]).await;
    let granted = cluster.done("alloc j -o json --profile nvidia.com/gpu=1 --constraint", &[&selector]).await;
    assert_eq!(granted.json()["allocations"][0]["task_manager_id"], id);

    let request = json!({"slots": 1, "profile": {"cpu_cores": "500m"}, "constraints": [selector]});
    let first = cluster.post("/v1/jobs/j/allocations", "\"k-1\"", &request).await;
    assert_eq!(cluster.post("/v1/jobs/j/allocations", "k-1", &request).await, first);
    assert_eq!(cluster.json(&format!("tm get {id}")).await["allocations"].as_array().unwrap().len(), 2);
    cluster.done("release j --all --yes", &[]).await;
}

#[tokio::test]
async fn put_says_what_it_resets_and_set_resets_nothing() {
    let cluster = Cluster::start();
    cluster.done("queues put q --maximum slots=4,cpu=2", &[]).await.assert_err(&[]);
    cluster.done("jobs put j --queue q --priority 1", &[]).await.assert_err(&[]);
    let job = cluster.json("jobs set j --priority -4 --job-master-id m --lease 1h").await;
    assert_eq!((&job["queue"], &job["priority"]), (&json!("q"), &json!(-4)));
    let job = cluster.json("jobs set j --lease 2h").await;
    assert_eq!((&job["priority"], &job["job_master_id"]), (&json!(-4), &json!("m")));
    assert_eq!(job["lease_ms"], 7_200_000);
    let job = cluster.json("jobs set j --no-lease").await;
    assert_eq!((&job["job_master_id"], &job["lease_ms"]), (&json!("m"), &Value::Null));
    assert_eq!(cluster.json("jobs set j --no-job-master").await["job_master_id"], Value::Null);
    cluster.run("jobs set j --lease 1h", &[]).await.assert_status(2);
    cluster.run("jobs set j", &[]).await.assert_status(2);
    let said = cluster.done("jobs put j --priority 2", &[]).await.err;
    assert!(said.contains("moved from queue `q` to `default`"), "{said}");
    let said = cluster.done("queues put q --maximum slots=9", &[]).await.err;
    assert!(said.contains("no longer has the ceiling cpu=2;"), "{said}");
}

#[tokio::test]
async fn a_replaced_job_master_can_not_change_release_or_delete() {
    let cluster = Cluster::start();
    cluster.done("settings set heartbeat_timeout=10min", &[]).await;
    let offer = json!({"task_manager_id": "tm", "session_id": "s", "address": "a:1", "slots": 2});
    cluster.post("/v1/task-managers", "tm", &offer).await;
    cluster.done("jobs put j --job-master-id old", &[]).await;
    let granted = cluster.json("alloc j --slots 2").await;
    cluster.done("jobs set j --job-master-id new", &[]).await;
    let id = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    for write in [
        "jobs set j --priority 1 --if-job-master-id",
        &format!("release j {id} --job-master-id"),
        "release j --all --yes --job-master-id",
        "jobs delete j --yes --job-master-id",
    ] {
        let refused = cluster.run(write, &["old"]).await;
        assert!(refused.assert_status(1).err.contains("stale_job_master"), "{write}: {}", refused.err);
        cluster.done(write, &["new"]).await;
    }
}

#[tokio::test]
async fn an_empty_variable_does_not_hide_the_file_and_a_misspelled_one_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("sk.toml"),
        "\u{feff}data_dir = 'd'\r\napi_addr = 'nowhere'\r\nqueue_length = 1",
    )
    .unwrap();
    let mut command = program(&["server", "--config=~/sk.toml", "--profile", "WAN"]);
    command.env("HOME", folder.path()).env("SLOTKEEPER_API_ADDR", "").env("SLOTKEEPER_DATADIR", "x");
    let said = run_command(command).await.err;
    assert!(said.contains("line 2: `api_addr`: `nowhere` is not HOST:PORT"), "{said}");
    assert!(said.contains("did you mean SLOTKEEPER_DATA_DIR?"), "{said}");
}

//! What a colleague and a viewer get of a user's uploads, and how long the token of the user's work lasts.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use slotkeeper_api::cluster::store::ContentId;
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, Secured};
use super::teams::{agent, replace_leader};
use crate::process::Running;

const SECRET: &str = "planted-password";

struct Lab {
    secured: Secured,
    alice: String,
    bob: String,
    _agent: Running,
}

impl Lab {
    /// Alice and Bob share the queue `lab`. The folder `project` has a secret.
    async fn start() -> Self {
        let secured = Secured::start().await;
        secured.run(ADMIN, "settings set heartbeat_timeout=10m");
        secured.run(ADMIN, "queues put lab");
        let [alice, bob] = ["alice", "bob"]
            .map(|name| secured.token(&format!("{name} --role tenant --queue lab --user {name}")));
        let _agent = agent(&secured, "w", "[launchers.sh]\ncommand = ['sh', '-c']\ntoken = true").await;

        let lab = Self { secured, alice, bob, _agent };
        fs::create_dir_all(lab.path("project/out")).unwrap();
        fs::write(lab.path("project/.env"), SECRET).unwrap();
        fs::write(lab.path("project/out/uploaded"), SECRET).unwrap();
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.secured.cluster.folder().join(name)
    }

    /// Whether the command succeeds, and all that it prints.
    fn typed(&self, token: &str, line: &str, script: Option<&str>) -> (bool, String) {
        let mut command = self.secured.command(token, line);
        command.args(script.iter().flat_map(|script| ["--launcher", "sh", "--", script]));
        let output =
            command.current_dir(self.path("")).env("XDG_CACHE_HOME", self.path("cache")).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn submit(&self, token: &str, options: &str, script: &str) {
        let (is_done, said) = self.typed(token, &format!("submit {options}"), Some(script));
        assert!(is_done, "{said}");
    }

    async fn get(&self, token: &str, path: &str) -> (u16, String) {
        let answer = self.secured.send(0, token, &format!("GET {path}"), &Value::Null).await;
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    async fn allocation_of(&self, job: &str) -> String {
        let line = format!("GET /v1/jobs/{job}/processes");
        let listed = self.secured.json(ADMIN, &line, &Value::Null).await;
        listed["items"][0]["allocation_id"].as_str().unwrap().to_owned()
    }

    /// The status of a submission of a job that starts from the folder `dir_id`.
    async fn start_from(&self, token: &str, dir_id: &Value) -> u16 {
        let batch = json!({"dir_id": dir_id, "launch": {"launcher": "sh", "args": ["cat .env"]}});
        self.secured.status(0, token, "POST /v1/jobs", &json!({"queue": "lab", "batch": batch})).await
    }

    /// The token that the work of a new job gets.
    async fn token_of_work(&self, submitter: &str, job: &str) -> String {
        let copy = self.path(&format!("{job}.token"));
        self.submit(submitter, job, &format!("cp $SLOTKEEPER_TOKEN_FILE {copy:?} && exec sleep 600"));
        eventually("the work has a token", async || copy.metadata().is_ok_and(|file| file.len() > 0)).await;
        fs::read_to_string(copy).unwrap()
    }
}

async fn assert_reads_only_results(lab: &Lab, reader: &str) {
    let process = format!("/v1/jobs/train/processes/{}", lab.allocation_of("train").await);
    let read = async |route: &str, path: &str| {
        lab.get(reader, &format!("{process}/{route}?task_manager_id=w&path={path}")).await
    };
    assert_eq!(read("content", "out/model").await, (200, "42\n".to_owned()));

    // A missing file gets the same answer, so that no name can be guessed.
    for path in [".env", "notes", "out/uploaded", "out/../.env", "./out//uploaded", "missing"] {
        for route in ["content", "files"] {
            assert_eq!(read(route, path).await.0, 403, "{route} {path}");
        }
    }
    for (path, only_entry) in [("", "out"), ("out", "model")] {
        let listing: Value = serde_json::from_str(&read("files", path).await.1).unwrap();
        let names: Vec<_> = listing["items"].as_array().unwrap().iter().map(|entry| &entry["name"]).collect();
        assert_eq!(names, [only_entry]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_colleague_and_a_viewer_read_only_the_results_that_the_task_has_written() {
    let mut lab = Lab::start().await;
    let viewer = lab.secured.token("viewer --role viewer");
    let script = "cp .env notes; chmod -R u+w .; ln out/uploaded link; echo 42 >out/model; echo ready; \
                  until [ -e ../../../go ]; do sleep 0.05; done";
    lab.submit(&lab.alice, "train --dir project --require-result out", script);
    eventually("the task runs", async || lab.typed(&lab.bob, "logs train", None).1 == "ready\n").await;

    for reader in [&lab.bob, &viewer] {
        assert_reads_only_results(&lab, reader).await;
    }
    let of_worker = format!("/v1/task-managers/w/allocations/{}", lab.allocation_of("train").await);
    assert_eq!(lab.get(&viewer, &format!("{of_worker}/dir")).await.0, 403);
    assert_eq!(lab.get(&viewer, &format!("{of_worker}/inputs")).await.0, 403);

    fs::write(lab.path("go"), "").unwrap();
    lab.secured.run(&lab.bob, "wait job train");
    replace_leader(&mut lab.secured).await;
    assert_reads_only_results(&lab, &lab.bob).await;

    lab.submit(&lab.bob, "next --input-from train --wait", "find inputs -type f -exec cat {} +");
    assert_eq!(lab.secured.run(&lab.bob, "logs next"), "42");
    for (reader, copy) in [(lab.alice.as_str(), "of-owner"), (ADMIN, "of-admin")] {
        assert!(lab.typed(reader, &format!("cp train:.env {copy}"), None).0);
        assert_eq!(fs::read_to_string(lab.path(copy)).unwrap(), SECRET);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_the_id_of_a_folder_nor_those_of_its_chunks_open_it_to_a_colleague() {
    let lab = Lab::start().await;
    let of_team = lab.secured.token("team --role tenant --queue lab");
    lab.submit(&lab.alice, "train --dir project", "echo ready; exec sleep 600");
    eventually("the task runs", async || lab.typed(&lab.alice, "logs train", None).1 == "ready\n").await;
    let line = format!("GET /v1/task-managers/w/allocations/{}/dir", lab.allocation_of("train").await);
    let dir = lab.secured.json(ADMIN, &line, &Value::Null).await;

    let again = json!({"chunk_ids": dir["chunk_ids"]});
    let chunk = format!("/v1/store/chunks/{}", dir["chunk_ids"][0].as_str().unwrap());
    for (caller, is_owner) in [(&lab.alice, true), (&lab.bob, false), (&of_team, false)] {
        assert_eq!(lab.start_from(caller, &dir["dir_id"]).await, if is_owner { 201 } else { 400 });
        let status = lab.secured.status(0, caller, "POST /v1/store/dirs", &again).await;
        assert_eq!(status, if is_owner { 200 } else { 400 });
        assert_eq!(lab.get(caller, &chunk).await.1.contains("true"), is_owner);
    }

    // The id shows nothing about the content, and a colleague can still send the same content.
    let chunk_ids: Vec<ContentId> = serde_json::from_value(dir["chunk_ids"].clone()).unwrap();
    assert_ne!(dir["dir_id"], json!(ContentId::of(&serde_json::to_vec(&chunk_ids).unwrap())));
    lab.submit(&lab.bob, "copy --dir project --wait", "cat .env");
    assert_eq!(lab.secured.run(&lab.bob, "logs copy"), SECRET);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folder_of_an_operators_retry_belongs_to_the_owner_of_the_job() {
    let lab = Lab::start().await;
    assert!(!lab.typed(&lab.alice, "submit train --wait", Some("cat .env")).0);
    let (is_done, said) = lab.typed(ADMIN, "jobs retry train --dir project", None);
    assert!(is_done, "{said}");
    lab.secured.run(&lab.alice, "wait job train");

    let attempts = lab.get(&lab.bob, "/v1/jobs/train/batch").await.1
        + &lab.get(ADMIN, "/v1/jobs/train/batch/tasks").await.1;
    let is_id = |word: &&str| word.len() == 64;
    let ids: Vec<_> =
        attempts.split(|character: char| !character.is_ascii_hexdigit()).filter(is_id).collect();
    assert!(!ids.is_empty(), "{attempts}");
    for id in ids {
        assert_eq!(lab.start_from(&lab.bob, &json!(id)).await, 400);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_work_is_valid_only_while_its_owner_has_the_queue() {
    let lab = Lab::start().await;
    let status = async |token: &str| lab.get(token, "/v1/jobs").await.0;
    let of_alice = lab.token_of_work(&lab.alice, "service").await;
    assert_eq!(status(&of_alice).await, 200);

    lab.secured.run(ADMIN, "queues put other");
    lab.secured.run(ADMIN, "users set alice --queue other");
    eventually("the work has lost the queue", async || status(&of_alice).await == 401).await;
    lab.secured.run(ADMIN, "users set alice --queue other --queue lab");
    eventually("the work has the queue again", async || status(&of_alice).await == 200).await;

    // A token without a user is rotated under its name.
    let revoke = async |token: &str| {
        let own = lab.secured.json(token, "GET /v1/whoami", &Value::Null).await;
        lab.secured.run(ADMIN, &format!("tokens revoke {} --yes", own["token_id"].as_str().unwrap()));
        eventually("the token is revoked", async || status(token).await == 401).await;
    };
    let [first, second] = [(); 2].map(|()| lab.secured.token("ci --role tenant --queue lab"));
    let of_ci = lab.token_of_work(&first, "nightly").await;
    revoke(&first).await;
    assert_eq!(status(&of_ci).await, 200);
    revoke(&second).await;
    assert_eq!(status(&of_ci).await, 401);
}

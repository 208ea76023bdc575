//! The life of tokens on real servers: bootstrap, revocation, expiry, rate limits, workers' tokens, audit,
//! and secrecy.

use std::path::Path;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::runbook::{Hands, steps};
use super::secured::{ADMIN, PROGRAM, Secured, environment};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::turn;

#[tokio::test(flavor = "multi_thread")]
async fn the_bootstrap_works_once_and_a_lost_admin_token_is_replaced() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(Path::new(PROGRAM), 1, &["--auth", "required"]).await;
    let mut hands = Hands::new(&cluster.api_addrs());
    let lost = hands.run("slotkeeper tokens bootstrap");
    let again = slotkeeper_testkit::http_client()
        .build()
        .unwrap()
        .post(format!("http://{}/v1/tokens/bootstrap", cluster.api_addrs()[0]))
        .send();
    assert_eq!(again.await.unwrap().json::<Value>().await.unwrap()["code"], "already_bootstrapped");

    let file = cluster.folder().join("rescue");
    std::fs::write(&file, ADMIN).unwrap();
    cluster.terminate(0);
    cluster.run_under(0, &["env".to_owned(), format!("SLOTKEEPER_ADMIN_TOKEN_FILE={}", file.display())]);
    cluster.start_server(0);
    cluster.wait_until_ready(SETTLE).await;
    hands.fill("RESCUE_FILE", file.display());
    hands.fill("LOST_ID", lost.parse::<slotkeeper::api::tokens::Secret>().unwrap().token_id());
    let printed: Vec<_> = steps("A lost admin token").iter().map(|step| hands.run(step)).collect();
    std::fs::write(&file, &printed[0]).unwrap();
    let left = hands.run("slotkeeper tokens list --token-file RESCUE_FILE");
    assert!(left.contains("new-admin") && !left.contains("bootstrap"), "{left}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_on_every_server_with_its_streams_and_keeps_to_its_rate() {
    let (secured, none) = (Secured::start().await, Value::Null);
    let token = secured.token("watcher --role viewer");
    let mut streams = Vec::new();
    for server in 0..3 {
        streams.push(secured.send(server, &token, "GET /v1/events", &none).await.error_for_status().unwrap());
    }
    let poll = secured.status(0, &token, "GET /v1/elections/a?term=0&wait=60s", &none);
    let id = secured.json(&token, "GET /v1/whoami", &none).await["token_id"].as_str().unwrap().to_owned();
    let revoke = format!("DELETE /v1/tokens/{id}");
    assert_eq!(tokio::join!(poll, secured.status(1, ADMIN, &revoke, &none)), (401, 200));
    for (server, stream) in streams.into_iter().enumerate() {
        tokio::time::timeout(SETTLE, stream.bytes()).await.expect("the stream ends").unwrap();
        eventually("it is refused", async || {
            secured.status(server, &token, "GET /metrics", &none).await == 401
        })
        .await;
    }
    assert_eq!(secured.json(ADMIN, &revoke, &none).await["code"], "unknown_token");

    let brief = secured.token("brief --role viewer --ttl 1s");
    eventually("it expires", async || secured.status(0, &brief, "GET /v1/jobs", &none).await == 401).await;
    let slow = secured.token("slow --role operator --rate-limit 1");
    for line in ["POST /v1/jobs/a/release", "POST /v1/jobs/a/heartbeat"] {
        eventually("it is limited", async || {
            secured.json(&slow, line, &json!({})).await["code"] == "rate_limited"
        })
        .await;
    }
    assert_eq!(secured.status(0, ADMIN, "GET /v1/jobs", &none).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_keeps_the_name_of_its_token_and_its_own_name_across_a_failover() {
    let mut secured = Secured::start().await;
    let token = secured.token("alice --role tenant --queue default");
    secured.run(&token, "jobs put first --name nightly");
    secured.run(ADMIN, "jobs put first --priority 3");
    let claimed = secured.json(&token, "PUT /v1/jobs/second", &json!({"owner": "bob"})).await;
    assert_eq!(claimed["code"], "invalid_request");
    let leader = secured.cluster.leader().await;
    secured.cluster.kill(leader);

    let printed = secured.run(&token, "jobs get first -o json");
    let job: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(
        (&job["owner"], &job["name"], &job["priority"]),
        (&json!("alice"), &json!("nightly"), &json!(3))
    );
    let csv = secured.run(&token, "jobs list -o csv");
    assert!(csv.starts_with("job_id,") && csv.contains(",alice,nightly,,"), "{csv}");
    let table = secured.run(&token, "jobs list");
    assert!(table.contains("OWNER  NAME\n") && table.ends_with("alice  nightly"), "{table}");

    assert!(!secured.run(&token, "jobs set first --no-name").contains("nightly"));
    let file = secured.cluster.folder().join("job.json");
    std::fs::write(&file, printed).unwrap();
    assert!(secured.run(&token, &format!("jobs put first --file {}", file.display())).contains("nightly"));
}

fn files_below(folder: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_has_one_audit_line_workers_get_tokens_and_no_secret_is_written_down() {
    let (mut secured, none) = (Secured::start().await, Value::Null);
    let (folder, config) = (secured.cluster.folder().to_owned(), secured.files.join("server.toml"));
    std::fs::write(
        &config,
        format!("[providers.local]\nkind = 'process'\nwork_dir = '{}/workers'", folder.display()),
    )
    .unwrap();
    for number in 0..3 {
        secured.cluster.terminate(number);
        secured.cluster.run_under(
            number,
            &environment(&secured.files, number, &[&format!("CONFIG={}", config.display())]),
        );
        secured.cluster.start_server(number);
        secured.cluster.wait_until_ready(SETTLE).await;
    }
    let (token, invalid) =
        (secured.token("ci --role tenant --queue default"), "sk_canary-that-is-no-token-0123456789abcdef");
    secured.run(ADMIN, "pools put local --provider local --min 1 --max 1 --slots 4");
    secured.run(&token, "alloc audited --create-job --wait 60s");
    assert!(secured.run(ADMIN, "tokens list").contains("worker-"));
    for server in 0..3 {
        assert_eq!(
            secured.status(server, &token, "POST /v1/jobs/audited/allocations", &json!({"slots": 1})).await,
            200
        );
        assert_eq!(secured.status(server, &token, "DELETE /v1/queues/denied", &none).await, 403);
    }
    let mut said = secured.run(ADMIN, "events")
        + &secured.run(ADMIN, "tokens list -o json")
        + &secured.run(ADMIN, "--help");
    for (token, line) in
        [(invalid, "DELETE /v1/jobs/audited"), (ADMIN, &format!("DELETE /v1/tokens/{token}"))]
    {
        said += &secured.json(token, line, &none).await.to_string();
    }
    said += &secured
        .json(ADMIN, "POST /v1/tokens", &json!({"name": "a", "role": "viewer", "token": "canary"}))
        .await
        .to_string();
    secured.run(ADMIN, &format!("backup {}/backup", folder.display()));
    secured.run(&token, "jobs delete audited --yes");
    secured.run(ADMIN, "pools delete local --yes");
    eventually("the worker's token ends", async || !secured.run(ADMIN, "tokens list").contains("worker-"))
        .await;
    (0..3).for_each(|number| assert_eq!(secured.cluster.terminate(number), Some(0)));

    assert_audit_lines(&secured);
    let written = files_below(&folder).into_iter().filter(|path| !path.starts_with(&secured.files));
    let texts = written.map(|path| {
        (
            path.display().to_string(),
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned(),
        )
    });
    for (name, text) in texts.chain([("the answers".to_owned(), said)]) {
        assert!(
            !text.contains("canary") && !text.contains(&token[3..]) && !text.contains("PRIVATE KEY"),
            "a secret is in {name}"
        );
    }
}

/// Checks the audit logs of the test above.
fn assert_audit_lines(secured: &Secured) {
    let audit: String = (0..3)
        .map(|number| std::fs::read_to_string(secured.cluster.data_dir(number).join("audit.log")).unwrap())
        .collect();
    let lines: Vec<Value> = audit.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let count = |actor: &str, path: &str, outcome: &str| {
        lines
            .iter()
            .filter(|line| {
                (&line["actor"], &line["path"], &line["outcome"])
                    == (&actor.into(), &path.into(), &outcome.into())
            })
            .count()
    };
    assert_eq!(
        (count("ci", "/v1/jobs/audited/allocations", "done"), count("ci", "/v1/queues/denied", "denied")),
        (4, 3),
        "{audit}"
    );
    assert_eq!(
        (count("anonymous", "/v1/jobs/audited", "denied"), count("admin-token-file", "/v1/backup", "done")),
        (1, 1),
        "{audit}"
    );
    let trace = "0af7651916cd43dd8448eb211c80319c";
    assert!(audit.contains(trace) && (0..3).all(|number| secured.cluster.log(number).contains(trace)));
}

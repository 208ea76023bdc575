//! TLS on real servers: the change-over under load, which certificates may act as a member, and reloading.

use std::path::Path;

use serde_json::Value;
use slotkeeper_testkit::wait::eventually;

use super::runbook::{Hands, steps};
use super::secured::{ADMIN, Secured, environment, host, let_callers_in, make_files};
use crate::cluster::SETTLE;
use crate::drill::{Drill, wait_for_member, wait_until_said};
use crate::http::Caller;

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_changes_over_to_tls_and_tokens_under_load() {
    let mut drill = Drill::begin(&[]).await;
    let files = make_files(&drill.cluster, "tls");
    for step in steps("Securing a running cluster") {
        let option = |name| step.split(' ').skip_while(|word| *word != name).nth(1).unwrap().to_owned();
        let variables = [format!("TLS_MODE={}", option("--tls-mode")), format!("AUTH={}", option("--auth"))];
        for number in 0..3 {
            assert_eq!(drill.cluster.terminate(number), Some(0));
            drill.cluster.run_under(number, &environment(&files, number, &[&variables[0], &variables[1]]));
            drill.cluster.start_server(number);
            drill.cluster.wait_until_ready(SETTLE).await;
            drill.wait_for_acknowledgements(20).await;
        }
        let_callers_in(&drill.cluster, &files);
    }
    let plain = slotkeeper_testkit::http_client()
        .build()
        .unwrap()
        .get(format!("http://{}/v1/jobs", drill.cluster.api_addrs()[0]))
        .send()
        .await
        .unwrap();
    assert!(plain.status() == 400 && plain.text().await.unwrap().contains("https://"));
    drill.end().await;
}

/// Restarts server 2 with `files`, and waits until it or a peer logs `words`.
async fn is_kept_out(secured: &mut Secured, environment: Vec<String>, words: &str) {
    let before: Vec<_> = (0..3).map(|number| secured.cluster.log(number).len()).collect();
    secured.cluster.terminate(2);
    let revision = secured.json(ADMIN, "PUT /v1/jobs/secret-job", &Value::Null).await;
    assert_eq!(revision["job_id"], "secret-job");
    secured.cluster.run_under(2, &environment);
    secured.cluster.start_server(2);
    eventually(words, async || {
        (0..3).any(|number| secured.cluster.log(number)[before[number]..].contains(words))
    })
    .await;
    let members = secured.json(ADMIN, "GET /v1/cluster", &Value::Null).await["members"].clone();
    assert_eq!(members[2]["state"], "unreachable", "{members}");
}

fn issue(folder: &Path, name: &str, host: &str) {
    Hands::new(&[]).run(&format!("slotkeeper tls cert {name} --dir {} --host {host}", folder.display()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_is_kept_out_without_tls_with_another_ca_or_of_another_cluster() {
    let mut secured = Secured::start().await;
    is_kept_out(&mut secured, vec!["env".to_owned()], "TLS between servers failed").await;
    let foreign = make_files(&secured.cluster, "foreign");
    is_kept_out(&mut secured, environment(&foreign, 2, &[]), "invalid peer certificate").await;

    // Both clusters trust both CAs, as under a company's CA.
    let other = secured.cluster.folder().join("other");
    Hands::new(&[]).run(&format!("slotkeeper tls ca --dir {} --cluster other", other.display()));
    issue(&other, "2", &host(&secured.cluster, 2));
    let both = [&secured.files, &other]
        .map(|folder| std::fs::read_to_string(folder.join("ca.pem")).unwrap())
        .concat();
    for (path, text) in [
        (other.join("ca.pem"), &*both),
        (secured.files.join("ca.pem"), &both),
        (other.join("admin.token"), ADMIN),
    ] {
        std::fs::write(path, text).unwrap();
    }
    wait_until_said(&secured.cluster, 0, "new TLS files are in use").await;
    is_kept_out(&mut secured, environment(&other, 2, &[]), "is of another cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_server_joins_and_only_a_usable_certificate_is_reloaded() {
    let mut secured = Secured::start().await;
    let (files, first) = (secured.files.clone(), secured.cluster.addresses(0).0);
    let new = secured.cluster.reserve();
    secured.cluster.run_under(new, &environment(&files, new, &[&format!("JOIN={first}")]));
    secured.cluster.start_server(new);
    wait_for_member(&mut Caller::new(&[first], 0), &secured.cluster.addresses(3).0, "learner").await;
    let install = |name: &str, number: usize| {
        for end in [".pem", "-key.pem"] {
            std::fs::copy(files.join(format!("{name}{end}")), files.join(format!("{number}{end}"))).unwrap();
        }
    };
    let metrics = async || secured.send(0, ADMIN, "GET /metrics", &Value::Null).await.text().await.unwrap();
    std::fs::write(files.join("0.pem"), "half a file").unwrap();
    wait_until_said(&secured.cluster, 0, "the former content stays in use").await;
    assert!(!metrics().await.contains("certificate_expires\"} 1"));
    issue(&files, "brief --days 2", &host(&secured.cluster, 0));
    install("brief", 0);
    eventually("the new certificate is in use", async || {
        metrics().await.contains("certificate_expires\"} 1")
    })
    .await;

    install("1", 2);
    wait_until_said(&secured.cluster, 2, "is not valid for the host of").await;
    assert_eq!(secured.status(2, ADMIN, "GET /v1/jobs", &Value::Null).await, 200);
}

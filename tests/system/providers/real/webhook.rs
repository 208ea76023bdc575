//! The provider `webhook` against `examples/webhook.py`, over TLS.

use std::fs;
use std::process::Stdio;

use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::output;
use crate::providers::bench::{Bench, assert_mentions};

const SECRET: &str = "a secret of more than sixteen bytes";

fn make_certificate(bench: &Bench, name: &str) -> String {
    let path = bench.path(name).to_str().unwrap().to_owned();
    let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=receiver \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout - -out -";
    fs::write(&path, output("openssl", &Vec::from_iter(options.split(' ')))).unwrap();
    path
}

async fn bench() -> (Bench, Child) {
    let mut bench = Bench::new("webhook", |folder, _| json!({"secret_file": folder.join("secret")}));
    fs::write(bench.path("secret"), format!("{SECRET}\n")).unwrap();
    let certificate = make_certificate(&bench, "receiver.pem");
    let mut receiver = Command::new("python3")
        .args([
            concat!(env!("CARGO_MANIFEST_DIR"), "/examples/webhook.py"),
            "--port=0",
            "--tls",
            &certificate,
        ])
        .args([bench.path("secret"), "sh".into(), bench.path("worker.sh")])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let line = BufReader::new(receiver.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    bench.keys["url"] = json!(format!("https://127.0.0.1:{}/", line.rsplit(' ').next().unwrap()));
    bench.keys["ca_file"] = json!(certificate);
    (bench, receiver)
}

crate::providers::contract::suite!(bench().await);

#[tokio::test]
async fn a_wrong_secret_and_an_unknown_certificate_start_nothing() {
    let (mut bench, _receiver) = bench().await;
    let (provider, worker) = (bench.provider(), bench.worker(1));
    fs::write(bench.path("secret"), "another secret, read at the next call").unwrap();
    assert_mentions(provider.start(&bench.cluster, &worker).await.unwrap_err(), &["401", "signature"]);
    fs::write(bench.path("secret"), SECRET).unwrap();

    bench.keys["ca_file"] = json!(make_certificate(&bench, "other.pem"));
    assert_mentions(bench.provider().start(&bench.cluster, &worker).await.unwrap_err(), &["certificate"]);
    assert!(provider.list(&bench.cluster).await.unwrap().is_empty());
}

#[tokio::test]
async fn the_receiver_refuses_an_old_timestamp() {
    let (bench, _receiver) = bench().await;
    let root = reqwest::Certificate::from_pem(&fs::read(bench.path("receiver.pem")).unwrap()).unwrap();
    let client = slotkeeper_testkit::http_client().add_root_certificate(root).build().unwrap();
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, SECRET.as_bytes());
    let body = r#"{"action":"list","cluster":"a"}"#;
    for (age_seconds, status) in [(0, 200), (3600, 401)] {
        let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - age_seconds;
        let signature = hex::encode(ring::hmac::sign(&key, format!("{timestamp}.{body}").as_bytes()));
        let request =
            client.post(bench.keys["url"].as_str().unwrap()).header("slotkeeper-timestamp", timestamp);
        let request = request.header("slotkeeper-signature", format!("sha256={signature}"));
        assert_eq!(request.body(body).send().await.unwrap().status(), status);
    }
}

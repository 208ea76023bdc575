//! What makes daily work short, on a development cluster: output formats, short ids, Flink's paths, metrics,
//! the example client.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use serde_json::Value;
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::process::{apart, run, slotkeeper};
use slotkeeper_testkit::wait::until;

use super::dev_failover::{expect, status_of};
use super::waiting::get;

#[test]
fn formats_aliases_and_short_ids_work() {
    let (dev, ready) = start(&[]);
    let servers = servers(&ready);
    ask(&servers, &["settings", "set", "heartbeat_timeout=10m"]);
    ask(&servers, &["jobs", "put", "etl-daily", "--priority=-1"]);
    ask(&servers, &["jobs", "put", "etl-hourly"]);
    ask(
        &servers,
        &["requirements", "put", "etl-hourly", "--name", "big", "--desired", "1", "--profile", "cpu=99"],
    );
    let granted = ask(&servers, &["alloc", "etl-daily", "--slots", "2", "--wait", "60s"]);
    let id = granted["allocations"][0]["allocation_id"].as_str().unwrap();
    let (_, csv) = status_of(&servers, "jobs ls -o csv");
    assert!(csv.starts_with("job_id,") && csv.lines().count() == 3 && csv.contains(",-1,"), "{csv}");
    for (line, status, text) in [
        ("tm ls -o wide", 0, "LABELS.RACK"),
        ("events -o csv", 0, "time,id,kind,job_id,"),
        ("queues describe default", 0, "holds"),
        ("jobs describe etl-h", 0, "REQUIREMENT"),
        ("jobs describe etl", 1, "fits 2 ids"),
        ("jobs get etl-h", 1, "unknown_job"),
        (&format!("allocations get {}", &id[30..]), 0, id),
        (&format!("release etl-daily {}", &id[..8]), 1, "fits 2 ids"),
        (&format!("release etl-daily {}", &id[30..]), 0, "released"),
        ("top", 2, "needs a terminal"),
        ("completion bash", 0, "task-managers"),
    ] {
        expect(&servers, line, status, text);
    }
    assert!(!status_of(&servers, "jobs get none").1.contains('\x1b'));

    let text = |path: &str| get(servers.split(',').next().unwrap(), path).unwrap();
    let json = |path: &str| {
        let answer = text(path);
        serde_json::from_str::<Value>(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    };
    assert_eq!(
        (&json("/overview")["slots-total"], &json("/overview")["slots-available"]),
        (&16.into(), &15.into())
    );
    assert_eq!(json("/taskmanagers")["taskmanagers"][0]["totalResource"]["taskHeapMemory"], 16_384);
    let holder = granted["allocations"][1]["task_manager_id"].as_str().unwrap();
    assert_eq!(json(&format!("/taskmanagers/{holder}"))["allocatedSlots"][0]["jobId"], "etl-daily");
    for series in [
        "slotkeeper_queue_used{queue=\"default\",resource=\"cpu_cores\"} 2.0",
        "flink_jobmanager_taskSlotsTotal 16",
    ] {
        until(series, || text("/metrics").contains(series));
    }
    expect(&servers, "jobs delete etl-daily -y", 0, "etl-daily");
    end(dev);
}

#[test]
fn the_effective_configuration_is_a_file_that_gives_the_same_again() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("server.toml");
    let check = |text: &[u8], more: &[&str]| {
        std::fs::write(&file, text).unwrap();
        run(&[&["config", "check", "--config", file.to_str().unwrap()], more].concat())
    };
    let first =
        check(b"data_dir = '/data'\nauth = 'required'\nqueue_length = 99", &["--queue-length", "100"]).stdout;
    let text = String::from_utf8_lossy(&first);
    assert!(
        text.contains("queue_length = 100\n") && text.contains("audit_log = \"/data/audit.log\"\n"),
        "{text}"
    );
    assert_eq!(check(&first, &[]).stdout, first);
    for (bad, words) in [
        ("auth = 'maybe'", "line 2: `auth`"),
        ("tls_cert = 'a'", "TLS needs all of"),
        ("tls_crt = 'a'", "tls_crt"),
    ] {
        let refused = check(format!("data_dir = '/data'\n{bad}").as_bytes(), &[]);
        assert!(
            refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains(words),
            "{refused:?}"
        );
    }
}

#[test]
fn the_example_client_goes_on_through_a_leader_kill() {
    let (dev, ready) = start(&[]);
    let servers = servers(&ready);
    ask(&servers, &["settings", "set", "heartbeat_timeout=10m"]);
    let example = Path::new(env!("CARGO_BIN_EXE_slotkeeper")).with_file_name("examples/client");
    let rounds = by_tier(25, 100);
    let mut client = apart(example.to_str().unwrap(), &[&servers, &rounds.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut tokens = Vec::new();
    for line in BufReader::new(client.stdout.take().unwrap()).lines() {
        tokens.push(line.unwrap().split_once(' ').unwrap().1.parse::<u64>().unwrap());
        if tokens.len() == 1 {
            ask(&servers, &["dev", "kill", "leader"]);
        }
    }
    assert!(client.wait().unwrap().success());
    assert_eq!(tokens, Vec::from_iter(1..=rounds));
    assert_eq!(ask(&servers, &["jobs", "get", "example"])["slots_allocated"], 0);
    end(dev);
}

#[test]
fn a_damaged_certificate_of_the_system_does_not_stop_an_https_webhook() {
    let folder = tempfile::tempdir().unwrap();
    let [bundle, secret, file] = ["bundle.pem", "secret", "server.toml"].map(|name| folder.path().join(name));
    let good = slotkeeper_base::tls::issue::authority("site", 1).unwrap().certificate;
    std::fs::write(&bundle, good + "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n")
        .unwrap();
    std::fs::write(&secret, "s".repeat(32)).unwrap();
    let keys =
        format!("data_dir = '/data'\nnotify_url = 'https://localhost:1/'\nnotify_secret_file = {secret:?}");
    std::fs::write(&file, keys).unwrap();

    let mut check = slotkeeper(&["config", "check", "--config", file.to_str().unwrap()]);
    let done = check.env("SSL_CERT_FILE", bundle).env("SSL_CERT_DIR", "").output().unwrap();
    assert!(done.status.success(), "{done:?}");
}

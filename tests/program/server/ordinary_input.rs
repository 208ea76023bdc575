//! Input that is easy to misread: labels with commas, amounts without a value, and the numbers of GPUs.

use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::process::{Running, slotkeeper};

use super::dev_failover::expect;

#[test]
fn a_label_keeps_its_comma_and_an_empty_amount_is_refused() {
    let ((dev, ready), folder) = (start(&["--task-managers", "0"]), tempfile::tempdir().unwrap());
    let (servers, file) = (servers(&ready), format!("{}/file", folder.path().display()));
    std::fs::write(&file, "labels = { os = 'a,b=c', zone = 'x' }").unwrap();
    for (id, option, value) in [("a", "--config", &*file), ("b", "--label", "os='a,b=c',zone=x")] {
        let _agent = Running::start(&["agent", "--servers", &servers, "--id", id, option, value]);
        ask(&servers, &["wait", "task-manager", id, "--timeout", "60s"]);
        let labels = ask(&servers, &["task-managers", "get", id])["labels"].take();
        assert_eq!(labels, serde_json::json!({"os": "a,b=c", "zone": "x"}));
    }
    std::fs::write(&file, "queues:\n  a:\n    maximum:\n      cpu_cores:\n").unwrap();
    expect(&servers, &format!("queues apply {file}"), 2, "`queues.a.maximum.cpu_cores` has no value");
    end(dev);
}

#[test]
fn an_agent_offers_no_gpu_that_it_was_not_given() {
    for (offered, status) in [("gpu=0,1", 2), ("gpu=3", 0), ("gpu=GPU-8f6b", 0)] {
        let mut check = slotkeeper(&["agent", "--check", "--id", "a", "--device", offered]);
        assert_eq!(check.env("CUDA_VISIBLE_DEVICES", "2,3").output().unwrap().status.code(), Some(status));
    }
}

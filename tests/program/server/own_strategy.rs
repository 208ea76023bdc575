//! `examples/keep_together.rs`: a strategy from outside the crate, in a real cluster and in the simulator.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use slotkeeper_testkit::dev::{DEV, ask, end, servers, until_ready};
use slotkeeper_testkit::process::{Running, apart};

/// `cargo test` builds the examples beside the program; `cargo test --test program` alone does not.
fn example(arguments: &[&str]) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_slotkeeper")).with_file_name("examples/keep_together");
    assert!(program.exists(), "run `cargo build --examples` first");
    apart(program.to_str().unwrap(), arguments)
}

#[test]
fn the_example_keeps_a_job_together_by_the_label_in_the_settings() {
    let (dev, ready) = until_ready(Running::start_heard(example(&DEV)));
    let servers = servers(&ready);
    let values_of = |job: &str, label: &str| {
        ask(&servers, &["alloc", job, "--create-job", "--slots", "3"]);
        ask(&servers, &["alloc", job, "--slots", "3"]);
        let held = ask(&servers, &["jobs", "get", job]);
        ask(&servers, &["jobs", "delete", job, "--yes"]);
        let value = |slot: &Value| {
            let id = slot["task_manager_id"].as_str().unwrap();
            ask(&servers, &["task-managers", "get", id])["labels"][label].as_str().unwrap().to_owned()
        };
        held["allocations"].as_array().unwrap().iter().map(value).collect::<BTreeSet<_>>().len()
    };
    assert!(values_of("spread", "rack") > 2);
    ask(&servers, &["settings", "set", "strategy=keep_together"]);
    assert_eq!(values_of("by-zone", "zone"), 1);
    ask(&servers, &["settings", "set", "strategy_parameters=label=rack"]);
    assert_eq!(values_of("by-rack", "rack"), 2);
    end(dev);
}

#[test]
fn the_simulator_compares_the_example_with_a_built_in_strategy() {
    let folder = tempfile::tempdir().unwrap();
    let trace = folder.path().join("trace.jsonl");
    // The second job can use zone b only, so it waits if the first one is spread over both zones.
    let lines = [
        r#"{"task_managers": 1, "slots": 2, "labels": {"zone": "a"}}"#,
        r#"{"task_managers": 1, "slots": 2, "labels": {"zone": "b"}}"#,
        r#"{"submit": "0s", "run": "100s", "slots": 2, "min": 1}"#,
        r#"{"submit": "10s", "run": "100s", "slots": 2, "constraints": ["zone=b"]}"#,
    ];
    std::fs::write(&trace, lines.join("\n")).unwrap();
    let compared = ["--strategy", "least_utilization,keep_together", "--output", "json"];
    let output = example(&["sim", trace.to_str().unwrap()]).args(compared).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let results: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!([0, 1].map(|index| results[index]["wait_max_s"].as_f64()), [Some(90.0), Some(0.0)]);
}

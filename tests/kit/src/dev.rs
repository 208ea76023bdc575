//! A cluster of `slotkeeper dev` on free ports.

use rustix::process::Signal;
use serde_json::Value;

use crate::process::{Running, run};

pub const DEV: [&str; 5] = ["--output", "json", "dev", "--port", "0"];

/// Returns the process, and the document that it prints when it serves.
pub fn start(arguments: &[&str]) -> (Running, Value) {
    until_ready(Running::start(&[DEV.as_slice(), arguments].concat()))
}

pub fn until_ready(mut dev: Running) -> (Running, Value) {
    let ready = dev.lines_until("}");
    (dev, serde_json::from_str(&ready).unwrap())
}

/// The value for `--servers`.
pub fn servers(ready: &Value) -> String {
    let servers = ready["servers"].as_array().unwrap().iter();
    servers.map(|server| server.as_str().unwrap()).collect::<Vec<_>>().join(",")
}

/// The JSON output of a command that must succeed.
pub fn ask(servers: &str, arguments: &[&str]) -> Value {
    let output = run(&[["--servers", servers, "--output", "json"].as_slice(), arguments].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Presses Ctrl-C, and asserts a clean exit.
pub fn end(mut dev: Running) {
    let said_before = dev.said().len();
    dev.signal(Signal::INT);
    assert_eq!(dev.status(), Some(0));
    assert!(!dev.said()[said_before..].contains("lost contact"), "{}", dev.said());
}

//! The providers that need Docker, Kubernetes or Python. `tests/run system/providers` sets these up and runs the
//! tests. `tests/run system/yarn` does that for YARN.

mod docker;
mod kubernetes;
#[path = "../../../services/providers"]
mod providers {
    pub mod bench;
    pub mod contract;
}
mod webhook;
mod yarn_master;

use std::process::Command;

/// An image with BusyBox.
fn image() -> String {
    std::env::var("TEST_IMAGE").expect("start these tests with tests/run system/providers")
}

/// The output of a command that must succeed.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

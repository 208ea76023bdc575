//! The wall clock of a leader jumps by years in a cluster from `--init`, whose certificates and tokens last
//! for months. After hashicorp/vault#11150 and hashicorp/nomad#27675.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::wait::until;

use super::clocks::WallClock;
use super::cluster::Cluster;
use super::{faketime, program};

const TWO_YEARS: i64 = 2 * 365 * 86_400;

fn command(home: &Path, line: &str) -> Command {
    let mut command = slotkeeper(&Vec::from_iter(line.split(' ')));
    command.current_dir(home).env("XDG_CONFIG_HOME", home);
    command
}

#[track_caller]
fn run(home: &Path, line: &str) -> String {
    let output = command(home, line).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn json(home: &Path, line: &str) -> Value {
    serde_json::from_str(&run(home, &format!("-o json {line}"))).unwrap()
}

/// Three servers and a logged-in admin. Returns the clock of node 1.
fn found(cluster: &mut Cluster, home: &Path) -> WallClock {
    cluster.add(&["--init"]);
    until("an invitation", || cluster.data_dir(0).join("admin.invite").exists());
    run(home, "login --invite-file data-0/admin.invite");
    let clock = WallClock::give_to(cluster, 0, &faketime::library().expect("libfaketime is installed"));

    let invitation = home.join("server.invite");
    fs::write(&invitation, run(home, "invite server")).unwrap();
    for _ in 0..2 {
        cluster.add(&["--invite-file", invitation.to_str().unwrap()]);
    }
    until("three voters", || run(home, "-o json members list").matches("\"voter\"").count() == 3);
    clock
}

#[test]
fn tokens_certificates_and_work_outlive_the_wrong_clock_of_a_leader() {
    let mut cluster = Cluster::empty(program::path(), &[]);
    let home = &cluster.folder().to_owned();
    let clock = found(&mut cluster, home);

    fs::write(home.join("worker.invite"), run(home, "invite worker")).unwrap();
    let agent = "agent --id w --work-dir w --allow-commands --isolation off --invite-file worker.invite";
    let _agent = Running::start_heard(command(home, agent));
    until("a worker", || run(home, "task-managers list").contains("active"));
    run(home, "submit long -- sleep 300");
    until("a task", || run(home, "allocations list").contains("active"));
    let allocations = json(home, "allocations list");

    fs::write(home.join("brief"), run(home, "tokens create brief --role admin --ttl 1h")).unwrap();
    let at_node_1 =
        format!("--servers {} --tls-ca data-0/tls/ca.pem --token-file brief", cluster.addresses(0).0);
    let certificate = || fs::read(home.join("data-0/tls/server.pem")).unwrap();
    let first_certificate = certificate();

    for (offset, direction) in [(TWO_YEARS, "ahead of"), (-TWO_YEARS, "behind")] {
        run(home, "transfer-leadership --to 1");
        clock.set(offset);
        until("a successor", || json(home, &format!("{at_node_1} members list"))["leader_id"] != 1);
        let status = || run(home, &format!("{at_node_1} status"));
        until("the alarm", || status().contains(&format!("its clock is {TWO_YEARS} s {direction}")));

        clock.set(0);
        until("no alarm", || !status().contains("server_unfit"));
    }

    assert_eq!(json(home, "allocations list"), allocations);
    assert!(certificate() == first_certificate, "the wrong clock has renewed the certificate");
    run(home, "jobs cancel long --yes");
}

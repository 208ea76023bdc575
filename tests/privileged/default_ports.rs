//! `slotkeeper dev` on its default ports, which need a network namespace of the test's own.

use slotkeeper_testkit::dev;
use slotkeeper_testkit::process::{Running, slotkeeper};

use super::private_network::PrivateNetwork;

#[test]
fn commands_without_an_address_find_every_server_of_dev() {
    let folder = tempfile::tempdir().unwrap();
    let command = |line: &str| {
        let mut command = slotkeeper(&Vec::from_iter(line.split(' ')));
        command.env("TMPDIR", folder.path());
        command
    };

    PrivateNetwork::new().among_clients(|| {
        let (running, _) = dev::until_ready(Running::start_heard(command("--output json dev")));
        for line in ["dev kill 1", "jobs put first", "dev restart", "dev kill leader", "jobs put second"] {
            let output = command(line).output().unwrap();
            assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        }
        dev::end(running);
    });
}

//! Network namespaces for one test: one for each server, and one for the clients with a bridge between them.
//!
//! No packet leaves them, so every run can use the same addresses. A removed server closes no connection.
//! Dropping the value deletes the namespaces. Needs root and iproute2, which `tests/run privileged` installs.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The prefix of all addresses.
pub const HOST: &str = "10.77.0.";
/// A second address of the clients, which can vanish.
pub const DOOMED_CLIENTS: &str = "10.77.0.253";

/// Creates the namespaces of three servers and the clients. `$0` is the prefix of their names.
const MAKE: &str = "
ip netns add $0-clients
ip -n $0-clients link set lo up
ip -n $0-clients link add bridge0 type bridge
ip -n $0-clients address add 10.77.0.254/24 dev bridge0
ip -n $0-clients address add 10.77.0.253/24 dev bridge0
ip -n $0-clients link set bridge0 up
for number in 1 2 3; do
  ip netns add $0-$number
  ip -n $0-$number link set lo up
  ip -n $0-clients link add server$number type veth peer name eth0 netns $0-$number
  ip -n $0-clients link set server$number master bridge0
  ip -n $0-clients link set server$number up
  ip -n $0-$number address add 10.77.0.$number/24 dev eth0
  ip -n $0-$number link set eth0 up
done";

/// The network of one test.
pub struct PrivateNetwork {
    /// The prefix of the namespaces' names.
    pub name: String,
}

impl PrivateNetwork {
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let network = Self { name: format!("slotkeeper-test-{}-{number}", std::process::id()) };
        network.run(MAKE);
        network
    }

    /// Runs `work` in the clients' namespace, which its threads and processes inherit.
    pub fn among_clients<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let there = File::open(format!("/run/netns/{}-clients", self.name)).unwrap();
        let enter = || {
            move_into_link_name_space(there.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        let done = std::thread::scope(|scope| scope.spawn(enter).join());
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Nothing comes from this server or to it any more, as if its machine had lost its power.
    pub fn unplug_server(&self, number: usize) {
        self.run(&format!("ip -n $0-clients link set server{} down", number + 1));
    }

    /// Undoes `unplug_server`.
    pub fn plug_in_server(&self, number: usize) {
        self.run(&format!("ip -n $0-clients link set server{} up", number + 1));
    }

    /// Nothing comes from [`DOOMED_CLIENTS`] or to them any more.
    pub fn lose_doomed_clients(&self) {
        self.run(&format!("ip -n $0-clients address delete {DOOMED_CLIENTS}/24 dev bridge0"));
    }

    fn run(&self, script: &str) {
        let output = Command::new("sh").args(["-e", "-c", script, &self.name]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for PrivateNetwork {
    fn drop(&mut self) {
        for end in ["1", "2", "3", "clients"] {
            // The namespace may never have been created.
            let _gone =
                Command::new("ip").args(["netns", "delete", &format!("{}-{end}", self.name)]).output();
        }
    }
}

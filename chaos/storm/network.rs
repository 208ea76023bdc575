//! The network of a run, with one namespace for each server and one for the clients, and its packet filters.
//!
//! Rules exist only in the servers' namespaces, and each counts its matches to prove its effect.

use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::cluster::Ground;

const TABLE: &str = "slotkeeper_chaos";
/// The prefix of the addresses in a network that the run has created.
const PREFIX: &str = "10.77.0.";
/// The address of the clients, and the name of their namespace, which is this process's own.
pub const CLIENTS: &str = "10.77.0.254";
pub const CLIENTS_NAMESPACE: &str = "clients";
/// It is fixed, because a bridge would otherwise change it with its ports.
pub const CLIENTS_MAC: [u8; 6] = [2, 0, 0, 0, 0, 254];
pub const ANY_ADDRESS: &str = "0.0.0.0/0";

/// The servers' places in the network, by their number, counted from 0.
#[derive(Debug, Clone)]
pub struct Network {
    pub hosts: Vec<Host>,
}

#[derive(Debug, Clone)]
pub struct Host {
    pub address: String,
    /// The file of its network namespace.
    pub namespace: String,
}

/// Which way packets are held up, as the server with the rule sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// Those that arrive.
    In,
    /// Those that leave.
    Out,
    Both,
}

/// What happens to a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Drops it silently.
    Drop,
    /// Rejects it with a TCP reset.
    Reset,
    /// Drops it with this probability, in percent.
    Lose(u32),
}

/// What a shaper slows down.
#[derive(Debug, Clone, Copy)]
pub enum Flow {
    /// What leaves this server.
    From(usize),
    /// What is on its way to this server.
    To(usize),
}

/// What the rules of one server have counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counted {
    /// Packets that were dropped or rejected.
    pub hit: u64,
    /// Packets of the same servers that were let through.
    pub passed: u64,
}

impl Network {
    /// Creates a bridge, and a namespace with a link to it for each of `count` servers. The process must have
    /// entered namespaces of its own, with which all of these end.
    pub async fn create(count: usize) -> Result<Self, String> {
        let pid = std::process::id();
        let mac = CLIENTS_MAC.map(|byte| format!("{byte:02x}")).join(":");
        batch_here(&format!(
            "netns attach {CLIENTS_NAMESPACE} {pid}\nlink set lo up\nlink add bridge0 address {mac} type bridge\n\
             address add {CLIENTS}/24 dev bridge0\nlink set bridge0 up\n"
        ))
        .await?;

        let mut network = Self { hosts: Vec::new() };
        for number in 0..count {
            let (name, port) = (format!("server-{}", number + 1), format!("server{}", number + 1));
            batch_here(&format!(
                "netns add {name}\nlink add {port} type veth peer name eth0 netns {name}\n\
                 link set {port} master bridge0 up\n"
            ))
            .await?;

            let address = Self::local_address(number);
            let script = format!("link set lo up\naddress add {address}/24 dev eth0\nlink set eth0 up\n");
            network.hosts.push(Host { address, namespace: format!("/run/netns/{name}") });
            network.run(number, &["ip", "-batch", "-"], &script).await?;
        }
        Ok(network)
    }

    /// Places a cluster's servers in the namespaces of `create`.
    pub fn ground() -> Ground {
        Ground { host: PREFIX.to_owned(), namespaces: Some("server".to_owned()) }
    }

    /// The address that `create` gives to server `number`.
    pub fn local_address(number: usize) -> String {
        format!("{PREFIX}{}", number + 1)
    }

    pub fn address(&self, number: usize) -> String {
        self.hosts[number].address.clone()
    }

    /// Puts a rule into the network of server `number`, about packets from and to `others`.
    pub async fn hold_up(
        &self,
        number: usize,
        others: &[String],
        way: Way,
        fate: Fate,
    ) -> Result<(), String> {
        let list = others.join(", ");
        let (matches, verdict) = match fate {
            Fate::Drop => ("", "drop".to_owned()),
            Fate::Reset => ("meta l4proto tcp", "reject with tcp reset".to_owned()),
            Fate::Lose(_) => ("", "drop".to_owned()),
        };
        let chance = match fate {
            Fate::Lose(percent) => format!("numgen random mod 100 < {percent}"),
            _ => String::new(),
        };
        let chain = |hook: &str, side: &str, is_hit: bool| {
            let hit = format!("ip {side} {{ {list} }} {matches} {chance} counter name hit {verdict}");
            let hit = if is_hit { hit } else { String::new() };
            format!(
                "chain {hook} {{ type filter hook {hook} priority -300;\n{hit}\n\
                 ip {side} {{ {list} }} counter name passed\n}}\n"
            )
        };
        let arriving = chain("input", "saddr", way != Way::Out);
        let leaving = chain("output", "daddr", way != Way::In);
        let rules =
            format!("table inet {TABLE} {{\ncounter hit {{}}\ncounter passed {{}}\n{arriving}{leaving}}}\n");
        self.run(number, &["nft", "-f", "-"], &rules).await.map(drop)
    }

    /// Drops the packets that come from the addresses `from` to these ports of server `number`, also on
    /// established connections. A container's health check, which uses loopback, still works.
    pub async fn block_ports(&self, number: usize, from: &str, ports: &[u16]) -> Result<(), String> {
        let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
        let rules = format!(
            "table inet {TABLE} {{\ncounter hit {{}}\ncounter passed {{}}\n\
             chain input {{ type filter hook input priority -300;\n\
             iifname != \"lo\" ip saddr {{ {from} }} tcp dport {{ {ports} }} counter name hit drop\n}}\n}}\n"
        );
        self.run(number, &["nft", "-f", "-"], &rules).await.map(drop)
    }

    /// What the rule of server `number` has counted so far.
    pub async fn counted(&self, number: usize) -> Result<Counted, String> {
        let hit = self.counter(number, "hit").await?;
        Ok(Counted { hit, passed: self.counter(number, "passed").await? })
    }

    async fn counter(&self, number: usize, name: &str) -> Result<u64, String> {
        let text = self.run(number, &["nft", "list", "counter", "inet", TABLE, name], "").await?;
        let mut words = text.split_whitespace().skip_while(|word| *word != "packets");
        words.nth(1).and_then(|word| word.parse().ok()).ok_or_else(|| format!("no counter in `{text}`"))
    }

    /// Takes the rule of server `number` away.
    pub async fn let_through(&self, number: usize) -> Result<(), String> {
        self.run(number, &["nft", "delete", "table", "inet", TABLE], "").await.map(drop)
    }

    /// Takes away whatever rules the servers have.
    pub async fn let_all_through(&self) {
        for number in 0..self.hosts.len() {
            let _has_no_rule = self.let_through(number).await;
        }
    }

    /// Limits `flow` to 256 kbit/s.
    pub async fn slow_down(&self, flow: Flow) -> Result<(), String> {
        let shaper = ["root", "tbf", "rate", "256kbit", "burst", "4kb", "latency", "100ms"];
        self.shape(flow, &["qdisc", "add"], &shaper).await.map(drop)
    }

    /// How many packets its shaper has held back.
    pub async fn held_back(&self, flow: Flow) -> Result<u64, String> {
        let text = self.shape(flow, &["-s", "qdisc", "show"], &[]).await?;
        let mut words = text.split_whitespace().skip_while(|word| *word != "overlimits");
        words.nth(1).and_then(|word| word.parse().ok()).ok_or_else(|| format!("no shaper in `{text}`"))
    }

    /// Takes its shaper away.
    pub async fn speed_up(&self, flow: Flow) -> Result<(), String> {
        self.shape(flow, &["qdisc", "delete"], &["root"]).await.map(drop)
    }

    /// Runs `tc` on the device that sends `flow`: the server's own, or its port on the bridge.
    async fn shape(&self, flow: Flow, what: &[&str], how: &[&str]) -> Result<String, String> {
        match flow {
            Flow::From(number) => {
                let command = [&["tc"][..], what, &["dev", "eth0"][..], how].concat();
                self.run(number, &command, "").await
            }
            Flow::To(number) => {
                let port = format!("server{}", number + 1);
                let command = [&["tc"][..], what, &["dev", &port][..], how].concat();
                run_here(&command, "").await
            }
        }
    }

    /// Runs a command in the network of server `number`.
    pub async fn run(&self, number: usize, command: &[&str], input: &str) -> Result<String, String> {
        let namespace = format!("--net={}", self.hosts[number].namespace);
        let within = [&["nsenter", &namespace][..], command].concat();
        run_here(&within, input).await.map_err(|why| format!("at server {}: {why}", number + 1))
    }
}

/// Runs `ip` with these commands in the clients' namespace.
pub(super) async fn batch_here(script: &str) -> Result<(), String> {
    run_here(&["ip", "-batch", "-"], script).await.map(drop)
}

/// Runs a command in the clients' namespace.
pub async fn run_here(command: &[&str], input: &str) -> Result<String, String> {
    let mut child = Command::new(command[0])
        .args(&command[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("`{}` does not start: {error}", command[0]))?;
    let mut stdin = child.stdin.take().expect("the input is a pipe");
    stdin.write_all(input.as_bytes()).await.map_err(|error| error.to_string())?;
    drop(stdin);
    let output = child.wait_with_output().await.map_err(|error| error.to_string())?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`{}`: {why}", command.join(" ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

//! The command line of `chaos/scenario`, and what each scenario needs.

use std::fmt;

use clap::ValueEnum;

use crate::runner::{parse_seconds, random_seed};

const AFTER_HELP: &str = "\
Variables:
  SLOTKEEPER_BIN, CHAOS_BIN   the programs; by default a release build, or else the debug build
  SLOTKEEPER_SERVER_ARGS      further options of the local servers
  SLOTKEEPER_AGENT_ARGS       further options of the local agents

The last line is the outcome. Exit status: 0 PASS, 1 VIOLATION, 2 INVALID or wrong usage.
chaos/methods.md lists the checks.";

#[derive(clap::Args)]
#[command(override_usage = "chaos/scenario NAME [OPTIONS]", after_help = AFTER_HELP)]
pub struct Options {
    /// The fault
    pub name: Scenario,
    /// The cluster
    #[arg(long, default_value = "local")]
    pub target: TargetKind,
    /// How long the load runs at least; it goes on until the cluster is whole after the fault
    #[arg(long, value_name = "SECONDS", default_value_t = 45, value_parser = parse_seconds)]
    pub duration: u64,
    /// How long the fault stays
    #[arg(long, value_name = "SECONDS", default_value_t = 8, value_parser = parse_seconds)]
    pub hold: u64,
    /// How long the remaining servers may take to serve again
    #[arg(long, value_name = "SECONDS", env = "CHAOS_RECOVERY_SECONDS", default_value_t = 20)]
    pub recovery: u64,
    /// Clients of the load
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub clients: usize,
    /// Agents of the target `local`
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub agents: usize,
    /// Seed of the load; drawn and printed when absent
    #[arg(long, value_name = "N", default_value_t = random_seed(), hide_default_value = true)]
    pub seed: u64,
    /// Keep the run's folder after a pass too
    #[arg(long)]
    pub keep: bool,
}

impl Options {
    /// The arguments that run the scenario `name` with these options.
    pub fn arguments(&self, name: Scenario) -> String {
        let Self { target, duration, hold, recovery, clients, agents, seed, .. } = self;
        let keep = if self.keep { " --keep" } else { "" };
        format!(
            "{name} --target {target} --duration {duration} --hold {hold} --recovery {recovery} \
             --clients {clients} --agents {agents} --seed {seed}{keep}"
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TargetKind {
    /// Three servers in network namespaces of this run
    Local,
    /// The cluster of docker/compose-up. It kills, partitions and replaces the servers of the project
    /// SLOTKEEPER_PROJECT, so never point it at a cluster in use
    Compose,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// kill -9 of the leader
    Kill,
    /// SIGSTOP of the leader until a successor is elected, then SIGCONT
    StopContinue,
    /// The leader is isolated
    PartitionLeader,
    /// A follower is isolated
    PartitionFollower,
    /// The leader can send but not receive
    PartitionOneWay,
    /// SIGTERM and restart of each server in turn; each must exit with status 0
    RollingRestart,
    /// kill -9 of all servers, then a restart in another order
    AllAtOnce,
    /// Nothing reaches the leader's two ports; prints the longest time without a write
    BlockedPorts,
    /// Nothing reaches the leader's API port
    BlockedApi,
    /// Nothing reaches the leader's peer port
    BlockedPeer,
    /// Only the leader loses the shared store
    LostStore,
    /// Only the leader's wall clock jumps two years ahead
    WrongClock,
    /// All servers lose the store and each other's API ports; prints how much the term grew
    SharedFault,
    /// SIGSTOP of all servers, under launched work (only local)
    PausedServers,
    /// Every sync takes 300 ms and the leader is killed, under launched work (only local)
    SlowDisks,
    /// A round trip takes 320 ms and the leader is killed, under launched work (only local)
    SlowLinks,
    /// Each of these on its own
    All,
}

impl Scenario {
    /// The probes of `chaos/doctor` that must work for the target `local`.
    pub fn probes(self) -> &'static str {
        match self {
            Self::Kill | Self::StopContinue | Self::RollingRestart | Self::AllAtOnce => "netns",
            Self::LostStore | Self::PausedServers => "netns",
            Self::PartitionLeader | Self::PartitionFollower | Self::PartitionOneWay => "netns,nft",
            Self::BlockedPorts | Self::BlockedApi | Self::BlockedPeer | Self::SharedFault => "netns,nft",
            Self::WrongClock => "netns,faketime",
            Self::SlowDisks => "netns,attach",
            Self::SlowLinks => "netns,tap",
            Self::All => "netns,nft,faketime,attach,tap",
        }
    }

    pub fn makes_leader_unfit(self) -> bool {
        let blocks_ports = matches!(self, Self::BlockedPorts | Self::BlockedApi | Self::BlockedPeer);
        blocks_ports || self.needs_shared_store() || self == Self::WrongClock
    }

    pub fn needs_shared_store(self) -> bool {
        matches!(self, Self::LostStore | Self::SharedFault)
    }

    pub fn slows_servers(self) -> bool {
        matches!(self, Self::PausedServers | Self::SlowDisks | Self::SlowLinks)
    }

    pub fn leaves_a_majority(self) -> bool {
        !matches!(self, Self::AllAtOnce | Self::PausedServers)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&crate::value_name(self))
    }
}

impl fmt::Display for TargetKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&crate::value_name(self))
    }
}

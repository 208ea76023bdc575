//! Command-line grammar: the subcommands. `help` groups them for `--help`.

pub(super) mod arguments;
pub(super) mod help;
pub(super) mod slurm;

use super::agent_options::AgentVerb;
use super::alloc::Alloc;
use super::allocation_queries::Allocations;
use super::autoscale::Autoscale;
use super::backup::{Backup, Inspect};
use super::batch::submit::Submit;
use super::bench::BenchOptions;
use super::context::GlobalOptions;
use super::cp::Cp;
use super::defrag::Defrag;
use super::elections::Elections;
use super::events::Events;
use super::finalize_upgrade::FinalizeUpgrade;
use super::flink::Flink;
use super::invitations::login::{ContextsVerb, Login, Logout};
use super::invitations::{Invitations, Invite};
use super::jobs::Jobs;
use super::logs::Logs;
use super::members::Members;
use super::pools::{Pools, Workers};
use super::queues::Queues;
use super::release::Release;
use super::requirements::Requirements;
use super::run::Run;
use super::server::{Config, DevVerb, ServerVerb};
use super::settings::Settings;
use super::sim::Sim;
use super::status::Status;
use super::supervisor::SupervisorVerb;
use super::task_managers::TaskManagers;
use super::tls::Tls;
use super::tokens::Tokens;
use super::top::Top;
use super::transfer_leadership::TransferLeadership;
use super::wait::Wait;
use crate::server::backup::RestoreOptions;
use crate::server::recover::RecoverOptions;

/// A highly available resource manager: TaskManagers offer slots, jobs hold them
#[derive(Debug, clap::Parser)]
#[command(
    name = "slotkeeper",
    version,
    arg_required_else_help = true,
    mut_args = arguments::argument_with_rules,
    mut_subcommands = arguments::with_rules,
    after_help = "Exit status: 0 done, 1 refused, 2 usage, 3 unavailable or outcome not known, 70 a bug."
)]
pub(super) struct Line {
    #[command(flatten)]
    pub(super) global: GlobalOptions,
    #[command(subcommand)]
    pub(super) verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Run a development cluster in this process
    Dev(Box<DevVerb>),
    /// Run one server of a cluster until SIGTERM or Ctrl-C
    Server(Box<ServerVerb>),
    Agent(Box<AgentVerb>),
    Supervisor(SupervisorVerb),
    Status(Status),
    Top(Top),
    Dashboard(super::dashboard::Dashboard),
    Usage(super::usage::Usage),
    /// Show TaskManagers and take them out of service
    #[command(alias = "tm")]
    TaskManagers {
        #[command(subcommand)]
        verb: TaskManagers,
    },
    Launchers(super::launchers::ListLaunchers),
    /// Create, show and end jobs
    Jobs {
        #[command(subcommand)]
        verb: Jobs,
    },
    Submit(Box<Submit>),
    Alloc(Box<Alloc>),
    Run(Box<Run>),
    Slurm(super::slurm::Slurm),
    Logs(Logs),
    Cp(Cp),
    Exec(super::streams::exec::Exec),
    Shell(Box<super::streams::shell::Shell>),
    PortForward(super::streams::port_forward::PortForward),
    /// Show current and ended allocations
    Allocations {
        #[command(subcommand)]
        verb: Allocations,
    },
    Release(Release),
    Defrag(Defrag),
    /// Declare and show a job's requirements
    Requirements {
        #[command(subcommand)]
        verb: Requirements,
    },
    /// Run and upgrade Apache Flink applications and clusters
    Flink {
        #[command(subcommand)]
        verb: Flink,
    },
    Events(Events),
    /// Wait until a job, an allocation or a TaskManager meets a condition, for at most --timeout
    Wait {
        #[command(subcommand)]
        object: Wait,
    },
    /// Create, show and delete queues
    Queues {
        #[command(subcommand)]
        verb: Queues,
    },
    /// Create, show and delete pools, which start and stop workers by demand
    Pools {
        #[command(subcommand)]
        verb: Pools,
    },
    /// Show and forget the workers of pools
    Workers {
        #[command(subcommand)]
        verb: Workers,
    },
    /// Elect one process among several, and keep records that only it can write
    Elections {
        #[command(subcommand)]
        verb: Elections,
    },
    /// Show and change the replicated settings
    Settings {
        #[command(subcommand)]
        verb: Settings,
    },
    /// Show and change the cluster's membership
    Members {
        #[command(subcommand)]
        verb: Members,
    },
    TransferLeadership(TransferLeadership),
    FinalizeUpgrade(FinalizeUpgrade),
    Invite(Invite),
    /// List and revoke invitations
    #[command(subcommand)]
    Invitations(Invitations),
    Login(Login),
    Logout(Logout),
    /// List the clusters that you have logged in to, and choose one
    #[command(subcommand)]
    Contexts(ContextsVerb),
    /// Create, list and revoke access tokens
    #[command(subcommand)]
    Tokens(Tokens),
    /// Make a CA and certificates for servers
    #[command(subcommand)]
    Tls(Tls),
    /// Check the configuration of a server
    #[command(subcommand)]
    Config(Config),
    Backup(Backup),
    Restore(Box<RestoreOptions>),
    Inspect(Inspect),
    Recover(Box<RecoverOptions>),
    Bench(Box<BenchOptions>),
    Sim(Box<Sim>),
    /// Propose thresholds for a pool, without a cluster
    #[command(subcommand)]
    Autoscale(Autoscale),
    /// Print a completion script for a shell, for example `source <(slotkeeper completion bash)`
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
}

//! Command-line grammar: the subcommands. `help` groups them for `--help`.

pub(super) mod arguments;
pub(super) mod help;
pub(super) mod short;
mod summaries;
pub(super) mod tips;

use slotkeeper_server::server::backup::RestoreOptions;
use slotkeeper_server::server::recover::RecoverOptions;

use super::bench::BenchOptions;
use super::context::GlobalOptions;
use super::flink::Flink;
use crate::cli::access::invitations::login::{ContextsVerb, Login, Logout};
use crate::cli::access::invitations::{Invitations, Invite};
use crate::cli::access::tls::Tls;
use crate::cli::access::tokens::Tokens;
use crate::cli::access::users::Users;
use crate::cli::agent::options::AgentVerb;
use crate::cli::agent::supervisor::SupervisorVerb;
use crate::cli::capacity::defrag::Defrag;
use crate::cli::capacity::pools::{Pools, Workers};
use crate::cli::capacity::queues::Queues;
use crate::cli::capacity::task_managers::TaskManagers;
use crate::cli::capacity::yarn::Yarn;
use crate::cli::cluster::backup::{Backup, Inspect};
use crate::cli::cluster::finalize_upgrade::FinalizeUpgrade;
use crate::cli::cluster::members::Members;
use crate::cli::cluster::server::{Config, DevVerb, ServerVerb};
use crate::cli::cluster::settings::Settings;
use crate::cli::cluster::store::Store;
use crate::cli::cluster::transfer_leadership::TransferLeadership;
use crate::cli::framework::alloc::Alloc;
use crate::cli::framework::allocation_queries::Allocations;
use crate::cli::framework::elections::Elections;
use crate::cli::framework::release::Release;
use crate::cli::framework::requirements::Requirements;
use crate::cli::monitoring::events::Events;
use crate::cli::monitoring::status::Status;
use crate::cli::monitoring::top::Top;
use crate::cli::planning::autoscale::Autoscale;
use crate::cli::planning::sim::Sim;
use crate::cli::workload::batch::submit::Submit;
use crate::cli::workload::cp::Cp;
use crate::cli::workload::jobs::Jobs;
use crate::cli::workload::logs::Logs;
use crate::cli::workload::run::Run;
use crate::cli::workload::wait::Wait;

/// Slotkeeper is a highly available ResourceManager, modelled on Apache Flink's, with an openraft log in sled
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
    Dashboard(crate::cli::monitoring::dashboard::Dashboard),
    Usage(crate::cli::monitoring::usage::Usage),
    /// Show TaskManagers and take them out of service
    #[command(alias = "tm")]
    TaskManagers {
        #[command(subcommand)]
        verb: TaskManagers,
    },
    Launchers(crate::cli::workload::launchers::ListLaunchers),
    /// Create, show, cancel and delete jobs
    Jobs {
        #[command(subcommand)]
        verb: Jobs,
    },
    Submit(Box<Submit>),
    /// Show, pause and delete the schedules of `submit --every`
    #[command(subcommand)]
    Schedules(crate::cli::workload::schedules::Schedules),
    Alloc(Box<Alloc>),
    Run(Box<Run>),
    Slurm(super::slurm::Slurm),
    Logs(Logs),
    Cp(Cp),
    Exec(crate::cli::workload::streams::exec::Exec),
    Shell(Box<crate::cli::workload::streams::shell::Shell>),
    PortForward(crate::cli::workload::streams::port_forward::PortForward),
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
    /// Start and stop the ApplicationMaster that runs the workers of pools on YARN
    #[command(subcommand)]
    Yarn(Yarn),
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
    /// Show the store of folders, results and history, and give up lost files
    Store {
        #[command(subcommand)]
        verb: Store,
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
    /// List, change and disable people
    #[command(subcommand)]
    Users(Users),
    /// Set up single sign-on with OpenID Connect
    #[command(subcommand)]
    Sso(crate::cli::access::sso::Sso),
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
    /// Resume the batches and schedules that `restore` has put on hold; those that users hold stay on hold
    ResumeRestored,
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

//! Command-line grammar: the subcommands. `help` groups them for `--help`.

pub(crate) mod arguments;
pub(crate) mod help;
pub(crate) mod short;
mod summaries;
pub(crate) mod tips;

use slotkeeper_server::backup::RestoreOptions;
use slotkeeper_server::recover::RecoverOptions;

use crate::access::invitations::login::{ContextsVerb, Login, Logout};
use crate::access::invitations::{Invitations, Invite};
use crate::access::tls::Tls;
use crate::access::tokens::Tokens;
use crate::access::users::Users;
use crate::agent::options::AgentVerb;
use crate::agent::supervisor::SupervisorVerb;
use crate::bench::BenchOptions;
use crate::capacity::defrag::Defrag;
use crate::capacity::pools::Pools;
use crate::capacity::queues::Queues;
use crate::capacity::workers::Workers;
use crate::capacity::yarn::Yarn;
use crate::cluster::backup::{Backup, Inspect};
use crate::cluster::finalize_upgrade::FinalizeUpgrade;
use crate::cluster::members::Members;
use crate::cluster::server::{Config, DevVerb, ServerVerb};
use crate::cluster::settings::Settings;
use crate::cluster::store::Store;
use crate::cluster::transfer_leadership::TransferLeadership;
use crate::context::GlobalOptions;
use crate::flink::Flink;
use crate::framework::alloc::Alloc;
use crate::framework::allocation_queries::Allocations;
use crate::framework::elections::Elections;
use crate::framework::release::Release;
use crate::framework::requirements::Requirements;
use crate::monitoring::events::Events;
use crate::monitoring::status::Status;
use crate::monitoring::top::Top;
use crate::planning::autoscale::Autoscale;
use crate::planning::sim::Sim;
use crate::workload::batch::submit::Submit;
use crate::workload::cp::Cp;
use crate::workload::jobs::Jobs;
use crate::workload::logs::Logs;
use crate::workload::run::Run;
use crate::workload::wait::Wait;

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
pub(crate) struct Line {
    #[command(flatten)]
    pub(crate) global: GlobalOptions,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Run a development cluster in this process
    Dev(Box<DevVerb>),
    /// Run one server of a cluster until SIGTERM or Ctrl-C
    Server(Box<ServerVerb>),
    Agent(Box<AgentVerb>),
    Supervisor(SupervisorVerb),
    Status(Status),
    Top(Top),
    Dashboard(crate::monitoring::dashboard::Dashboard),
    Usage(crate::monitoring::usage::Usage),
    /// Show workers and take them out of service; Flink's name `task-managers` also works
    #[command(visible_alias = "task-managers", alias = "tm")]
    Workers {
        #[command(subcommand)]
        verb: Workers,
    },
    Launchers(crate::workload::launchers::ListLaunchers),
    /// Create, show, cancel and delete jobs
    Jobs {
        #[command(subcommand)]
        verb: Jobs,
    },
    Submit(Box<Submit>),
    /// Show, pause and delete the schedules of `submit --every`
    #[command(subcommand)]
    Schedules(crate::workload::schedules::Schedules),
    Alloc(Box<Alloc>),
    Run(Box<Run>),
    Slurm(crate::slurm::Slurm),
    Logs(Logs),
    Cp(Cp),
    Exec(crate::workload::streams::exec::Exec),
    Shell(Box<crate::workload::streams::shell::Shell>),
    PortForward(crate::workload::streams::port_forward::PortForward),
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
    /// Wait until a job, an allocation or a worker meets a condition, for at most --timeout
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
    Sso(crate::access::sso::Sso),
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

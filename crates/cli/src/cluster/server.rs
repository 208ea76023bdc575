//! `slotkeeper server` and `slotkeeper dev`: thin wrappers around the `server` module.
//!
//! `server/exit.rs` documents their exit statuses. `dev` prints its addresses and some commands to try.

use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;
use slotkeeper_agent::Launcher;
use slotkeeper_api::ids::Name;
use slotkeeper_server::Extensions;
use slotkeeper_server::dev::control::{self, Request};
use slotkeeper_server::dev::{self, DevCluster, DevOptions};
use slotkeeper_server::{InvitationOptions, SecurityOptions, ServerError, ServerOptions, StoreOptions};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;

/// `slotkeeper dev`: starts a cluster, or controls one that runs.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevVerb {
    #[command(subcommand)]
    pub(crate) request: Option<Request>,
    #[command(flatten)]
    options: DevOptions,
    /// Flink installation that the TaskManagers offer to `flink apply` and `flink up`
    #[arg(long, env = "SLOTKEEPER_FLINK_HOME", value_name = "DIR")]
    flink_home: Option<PathBuf>,
    /// Add a launcher, as in `'sh=sh -c'`; may be repeated. On Linux, the cluster then serves only your Unix user
    #[arg(long = "launcher", value_name = "NAME=COMMAND", value_parser = launcher)]
    launchers: Vec<(Name, Launcher)>,
    /// Let jobs run any command. On Linux, the cluster then serves only your Unix user
    #[arg(long)]
    allow_commands: bool,
    #[command(flatten)]
    store: StoreOptions,
}

/// The command is split at spaces. A name alone is also the command.
fn launcher(text: &str) -> Result<(Name, Launcher), String> {
    let (name, command) = text.split_once('=').unwrap_or((text, text));
    let mut launcher = Launcher::new(command.split_whitespace());
    launcher.env_allowed.push("*".to_owned());
    if !launcher.is_usable() {
        return Err(format!("the program of `{command}` does not exist or is not executable"));
    }
    Ok((Name::new(name).map_err(|error| error.to_string())?, launcher))
}

/// Kills or restarts a server of the development cluster at `--servers`.
pub(crate) async fn control_dev(request: Request, context: &Context) -> Result<(), Failure> {
    let unavailable = |message: String| Failure::new(Exit::Unavailable, message);
    let sent = tokio::time::timeout(context.deadline, control::send(&context.servers, request)).await;
    let sent = sent.map_err(|_| unavailable("the development cluster did not answer in time".to_owned()))?;
    let answer = sent.map_err(|error| {
        unavailable(format!("no development cluster answers for {}: {error}", context.servers.join(",")))
            .with_hint("`slotkeeper dev` must run on this machine, and `--servers` must name its addresses")
    })?;
    let affected = answer.map_err(|refusal| Failure::new(Exit::Refused, refusal))?;
    let verb = if matches!(request, Request::Kill { .. }) { "killed" } else { "restarted" };
    let lines: Vec<String> = affected
        .iter()
        .map(|server| format!("{verb} node {} at {}", server.node_id, server.api_addr))
        .collect();
    let sentence = if lines.is_empty() { "all servers are running".to_owned() } else { lines.join("\n") };
    context.printer.done(&affected, &sentence);
    Ok(())
}

/// The options of `slotkeeper server`.
#[derive(Debug, clap::Args)]
pub(crate) struct ServerVerb {
    #[command(flatten)]
    options: ServerOptions,
    #[command(flatten)]
    invitations: InvitationOptions,
    #[command(flatten)]
    security: SecurityOptions,
    #[command(flatten)]
    store: StoreOptions,
    /// Start at new addresses; if other servers have moved too, --initial-cluster lists all new peer
    /// addresses
    #[arg(long, env = "SLOTKEEPER_MOVED")]
    moved: bool,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Config {
    /// Check the options of a server without starting it, and print the effective configuration
    Check(Box<ServerVerb>),
}

/// Runs one server.
pub(crate) fn run_server(verb: ServerVerb, mut extensions: Extensions, printer: &Printer) -> ExitCode {
    (extensions.security, extensions.has_moved) = (verb.security, verb.moved);
    extensions.store = verb.store;
    extensions.invitations = verb.invitations;
    ended(slotkeeper_server::run_with(verb.options, extensions), printer)
}

pub(crate) fn check_config(
    verb: ServerVerb,
    mut extensions: Extensions,
    printer: Printer,
) -> Result<(), Failure> {
    extensions.security = verb.security;
    extensions.store = verb.store;
    extensions.invitations = verb.invitations;
    let effective = slotkeeper_server::effective::configuration(verb.options, extensions)
        .map_err(|error| Failure::usage(error.to_string()))?;
    printer.data(&effective, |effective| {
        let line = |(key, value): (&String, _)| {
            format!("{}{key} = {value}\n", if key == "providers" { "# " } else { "" })
        };
        effective.as_object().into_iter().flatten().map(line).collect()
    });
    Ok(())
}

/// Runs a development cluster.
pub(crate) fn run_dev(mut verb: DevVerb, mut extensions: Extensions, printer: &Printer) -> ExitCode {
    extensions.store = verb.store;
    let first_command = match (&verb.flink_home, verb.allow_commands) {
        (Some(_), _) => Some("flink up demo"),
        (None, true) => Some("run -- echo hello"),
        (None, false) => None,
    };
    verb.launchers.extend(verb.allow_commands.then(crate::workload::launchers::for_any_command));
    let flink_home = verb.flink_home.as_deref();
    let port = verb.options.port;
    let ready = |cluster: &DevCluster| {
        warn_of_other_port(cluster, port, printer);
        announce(cluster, first_command, printer);
    };
    ended(dev::run_with(verb.options, flink_home, &verb.launchers, extensions, ready), printer)
}

fn ended(ended: Result<(), ServerError>, printer: &Printer) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::from(Exit::Done),
        Err(error) => {
            printer.failure(&Failure::new(Exit::Bug, error.to_string()));
            ExitCode::from(error.exit_status())
        }
    }
}

/// The machine-readable output of `dev`.
#[derive(Serialize)]
struct Ready<'a> {
    servers: Vec<&'a str>,
    task_managers: &'a [String],
    data_dir: String,
}

/// This program as it was called, which works again from the same folder.
fn own_name() -> String {
    let name = std::env::args_os().next();
    name.map_or_else(|| "slotkeeper".to_owned(), |name| name.to_string_lossy().into_owned())
}

/// Without the warning, a user's next command would silently reach an earlier `dev`.
fn warn_of_other_port(cluster: &DevCluster, port: u16, printer: &Printer) {
    let suffix = format!(":{port}");
    if port != 0 && !cluster.servers.iter().any(|server| server.api_addr.ends_with(&suffix)) {
        let advice = if commands_find(cluster) {
            "commands find it by themselves, but other programs need the addresses below"
        } else {
            "commands need `--servers` to reach it"
        };
        printer.talk(&format!(
            "warning: this cluster is not on port {port}, because a port is taken or the data directory \
             has other ports; {advice}"
        ));
    }
}

fn commands_find(cluster: &DevCluster) -> bool {
    let found = slotkeeper_client::dev::default_servers();
    found.iter().eq(cluster.servers.iter().map(|server| &server.api_addr))
}

fn announce(cluster: &DevCluster, first_command: Option<&str>, printer: &Printer) {
    let servers: Vec<&str> = cluster.servers.iter().map(|server| server.api_addr.as_str()).collect();
    let data_dir = cluster.data_dir.display().to_string();
    let ready = Ready { servers, task_managers: &cluster.task_managers, data_dir };
    let keep = if cluster.is_temporary { "removed at the end" } else { "kept" };
    printer.data(&ready, |ready| {
        let first = ready.servers.first().copied().unwrap_or_default();
        let slotkeeper = format!("{} --servers {}", own_name(), ready.servers.join(","));
        let work = first_command.map(|command| format!("{slotkeeper} {command}\n  ")).unwrap_or_default();
        format!(
            "servers        {servers}\n\
             TaskManagers   {task_managers}\n\
             data           {data_dir} ({keep})\n\
             dashboard      http://{first}/ui/\n\
             \n\
             Try, in another terminal and the same folder:\n  \
             {work}{slotkeeper} status\n  \
             {slotkeeper} jobs put demo && {slotkeeper} alloc demo --slots 3\n  \
             {slotkeeper} dev kill leader && {slotkeeper} dev restart\n  \
             curl -s http://{first}/v1/task-managers\n\
             \n\
             Ctrl-C ends it.\n",
            servers = ready.servers.join("  "),
            task_managers = ready.task_managers.join("  "),
            data_dir = ready.data_dir,
        )
    });
}

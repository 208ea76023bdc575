//! The command line, with one file per subcommand, in folders by subject.
//!
//! - Data goes to standard output and diagnostics to standard error, both only through `output::printer`.
//! - Exit statuses: 0 success, 1 refused, 2 usage, 3 unavailable or outcome unknown, 70 a bug.
//! - Destructive commands ask for confirmation.
//!
//! `line` defines the grammar, `context` what each subcommand receives, and `failure` its errors.
//! `docs/reference/cli.md` is the reference.
//!
//! This crate may use `agent`, `api`, `base`, `client`, `leader`, `provider`, `raft-log`, `scheduler`,
//! `server`, `simulator`, `slurm-daemon`, `state` and `telemetry`. It is internal, so any release may change
//! it.

mod access;
mod agent;
mod bench;
mod capacity;
mod cluster;
mod context;
mod exit;
mod failure;
mod flink;
mod framework;
#[cfg(fuzzing)]
pub mod fuzzing;
mod line;
mod monitoring;
mod output;
mod planning;
mod prefix;
mod slurm;
mod values;
mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use futures::FutureExt as _;
use slotkeeper_server::Extensions;
use slotkeeper_telemetry::log;

use self::cluster::server::Config;
use self::context::Context;
use self::exit::Exit;
use self::failure::Failure;
use self::line::{Line, Verb};
use self::output::printer::{Output, Printer};

/// Runs the program with the arguments and the environment of this process.
pub fn main() -> ExitCode {
    main_with(Extensions::default())
}

/// Like [`main`], with the caller's strategies (a `Registry`), or strategies and providers.
pub fn main_with(extensions: impl Into<Extensions>) -> ExitCode {
    if let Some(status) = slurm::run_if_named() {
        return status;
    }
    let line = match line::short::parse().map_or_else(parse_with_whole_grammar, Ok) {
        Ok(line) => line,
        Err(error) => {
            Printer::new(Output::Table).parsed(&error);
            // Help and version are what was asked for; everything else is a usage error.
            return ExitCode::from(if error.use_stderr() { Exit::Usage } else { Exit::Done });
        }
    };
    let printer = Printer::new(line.global.output);
    // The message of the panic is on standard error already.
    let outcome = catch_unwind(AssertUnwindSafe(|| run(line, extensions.into()))).unwrap_or_else(|_| {
        Err(Failure::new(Exit::Bug, "this is a bug of slotkeeper; please report the message above"))
    });
    let exit = outcome.unwrap_or_else(|failure| {
        printer.failure(&failure);
        ExitCode::from(failure.exit)
    });
    log::flush();
    exit
}

/// Runs the command of Slurm by whose name this process was started. It reaches no code of a server, so a
/// program with only this function is small.
pub fn slurm_main() -> ExitCode {
    slurm::run_if_named().unwrap_or_else(|| {
        let problem = "this program runs only through the links that `slotkeeper slurm install DIR` creates";
        Printer::new(Output::Table).failure(&Failure::usage(problem));
        Exit::Usage.into()
    })
}

fn parse_with_whole_grammar() -> Result<Line, clap::Error> {
    let mut grammar = Line::command();
    let parsed = grammar
        .try_get_matches_from_mut(std::env::args_os())
        .and_then(|matches| Line::from_arg_matches(&matches).map_err(|error| error.format(&mut grammar)));
    let line = parsed.map_err(line::help::with_groups).map_err(line::tips::with_tip)?;

    line::arguments::warn_of_misspelled_variables(&grammar, Printer::new(line.global.output));
    Ok(line)
}

fn runtime_for(verb: &Verb) -> tokio::runtime::Builder {
    match verb {
        // These commands mostly wait, and a thread for each core would only slow their start.
        Verb::Run(_) | Verb::Submit(_) | Verb::Wait { .. } | Verb::Logs(_) | Verb::Events(_) => {
            tokio::runtime::Builder::new_current_thread()
        }
        _ => tokio::runtime::Builder::new_multi_thread(),
    }
}

fn run(line: Line, extensions: Extensions) -> Result<ExitCode, Failure> {
    let printer = Printer::new(line.global.output);
    let done = |result: Result<(), Failure>| result.map(|()| Exit::Done.into());
    let line = match line.verb {
        // These commands set up their own runtime and logging.
        Verb::Server(options) => {
            // Huge pages cost a server memory, and save it no time.
            slotkeeper_agent::disable_huge_pages();
            return Ok(cluster::server::run_server(*options, extensions, &printer));
        }
        Verb::Dev(dev) if dev.request.is_none() => {
            return Ok(cluster::server::run_dev(*dev, extensions, &printer));
        }
        Verb::Sim(options) => return done(planning::sim::run(&options, &extensions.strategies, printer)),
        Verb::Autoscale(verb) => {
            return done(planning::autoscale::run(&verb, &extensions.strategies, printer));
        }
        Verb::Supervisor(verb) => return done(agent::supervisor::run(&verb, printer)),
        Verb::Slurm(verb) => return slurm::run(&verb, line.global),
        Verb::Tls(verb) => return done(access::tls::run(&verb, printer)),
        Verb::Config(Config::Check(verb)) => {
            return done(cluster::server::check_config(*verb, extensions, printer));
        }
        Verb::Restore(options) => return done(cluster::backup::restore(&options, printer)),
        Verb::Inspect(options) => return done(cluster::backup::inspect(&options, printer)),
        Verb::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Line::command(), "slotkeeper", &mut script);
            Printer::new(Output::Table).data(&(), |()| String::from_utf8_lossy(&script).into_owned());
            return done(Ok(()));
        }
        verb => Line { verb, ..line },
    };
    let runtime = runtime_for(&line.verb).enable_all().build().map_err(|error| {
        Failure::new(Exit::Unavailable, format!("the threads can not be started: {error}"))
    })?;
    runtime.block_on(async {
        // A person's token must not reach an agent, and a broken context must not prevent its own repair.
        let is_local = matches!(
            line.verb,
            Verb::Agent(_)
                | Verb::Dev(_)
                | Verb::Recover(_)
                | Verb::Login(_)
                | Verb::Logout(_)
                | Verb::Contexts(_)
        );
        let context = if is_local { Context::new(line.global) } else { Context::of_person(line.global) }?;
        let Some(saved) = context.saved.clone() else { return dispatch(&line.verb, &context).await };
        tokio::spawn(saved.clone().follow(context.client.clone()).boxed());
        let result = dispatch(&line.verb, &context).await.map_err(Failure::in_context);
        if result.as_ref().err().is_none_or(|failure| failure.exit == Exit::Refused) {
            let submits = matches!(line.verb, Verb::Submit(_) | Verb::Run(_));
            saved.follow_after_command(&context.client, submits).await;
        }
        result
    })
}

async fn dispatch(verb: &Verb, context: &Context) -> Result<ExitCode, Failure> {
    match run_verb(verb, context).await {
        Err(failure) => Err(prefix::suggest_job(failure, context).await),
        done => done,
    }
}

async fn run_verb(verb: &Verb, context: &Context) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Status(status) => monitoring::status::run(status, context).await?,
        Verb::Workers { verb } => capacity::workers::run(verb, context).await?,
        Verb::Launchers(verb) => workload::launchers::run(verb, context).await?,
        Verb::Jobs { verb } => workload::jobs::run(verb, context).await?,
        Verb::Submit(options) => workload::batch::submit::run(options, context).await?,
        Verb::Schedules(verb) => workload::schedules::run(verb, context).await?,
        Verb::Alloc(alloc) => framework::alloc::run(alloc, context).await?,
        Verb::Run(options) => return workload::run::run(options, context).await,
        Verb::Exec(verb) => return workload::streams::exec::run(verb, context).await,
        Verb::Shell(verb) => return workload::streams::shell::run(verb, context).await,
        Verb::PortForward(verb) => workload::streams::port_forward::run(verb, context).await?,
        Verb::Allocations { verb } => framework::allocation_queries::run(verb, context).await?,
        Verb::Logs(verb) => workload::logs::run(verb, context).await?,
        Verb::Cp(verb) => workload::cp::run(verb, context).await?,
        Verb::Release(release) => framework::release::run(release, context).await?,
        Verb::Requirements { verb } => framework::requirements::run(verb, context).await?,
        Verb::Defrag(options) => capacity::defrag::run(options, context).await?,
        Verb::Events(options) => monitoring::events::run(options, context).await?,
        Verb::Wait { object } => workload::wait::run(object, context).await?,
        Verb::Flink { verb } => flink::run(verb, context).await?,
        Verb::Queues { verb } => capacity::queues::run(verb, context).await?,
        Verb::Pools { verb } => capacity::pools::run(verb, context).await?,
        Verb::Yarn(verb) => capacity::yarn::run(verb, context)?,
        Verb::Elections { verb } => framework::elections::run(verb, context).await?,
        Verb::Settings { verb } => cluster::settings::run(verb, context).await?,
        Verb::Store { verb } => cluster::store::run(verb, context).await?,
        Verb::Members { verb } => cluster::members::run(verb, context).await?,
        Verb::TransferLeadership(transfer) => cluster::transfer_leadership::run(transfer, context).await?,
        Verb::FinalizeUpgrade(_) => cluster::finalize_upgrade::run(context).await?,
        Verb::Agent(agent) => return agent::run(agent, context).await,
        Verb::Users(verb) => access::users::run(verb, context).await?,
        Verb::Sso(verb) => access::sso::run(verb, context).await?,
        Verb::Tokens(verb) => access::tokens::run(verb, context).await?,
        Verb::Invite(verb) => access::invitations::invite(verb, context).await?,
        Verb::Invitations(verb) => access::invitations::run(verb, context).await?,
        Verb::Login(verb) => access::invitations::login::login(verb, context).await?,
        Verb::Logout(verb) => access::invitations::login::logout(verb, context).await?,
        Verb::Contexts(verb) => access::invitations::login::run(verb, context)?,
        Verb::Dashboard(verb) => monitoring::dashboard::run(verb, context).await?,
        Verb::Usage(verb) => monitoring::usage::run(verb, context).await?,
        Verb::Backup(options) => cluster::backup::run(options, context).await?,
        Verb::ResumeRestored => cluster::resume_restored::run(context).await?,
        Verb::Top(options) => monitoring::top::run(options, context).await?,
        Verb::Recover(options) => cluster::recover::run(options, context).await?,
        Verb::Bench(options) => bench::run(options, context).await?,
        Verb::Dev(dev) if let Some(request) = dev.request => {
            cluster::server::control_dev(request, context).await?
        }
        Verb::Server(_)
        | Verb::Dev(_)
        | Verb::Sim(_)
        | Verb::Autoscale(_)
        | Verb::Supervisor(_)
        | Verb::Slurm(_)
        | Verb::Tls(_)
        | Verb::Config(_)
        | Verb::Restore(_)
        | Verb::Inspect(_)
        | Verb::Completion { .. } => {
            unreachable!("these have run before there was a context")
        }
    }
    Ok(ExitCode::from(Exit::Done))
}

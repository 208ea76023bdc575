//! Slurm's commands, translated to batches. This module keeps no state.
//!
//! `submit` turns options into a batch, whose slots run `slotkeeper_slurm_daemon::node`. `step` is `srun`,
//! and `query` has the commands that list jobs.

mod control;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod getopt;
mod query;
mod step;
mod submit;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::{Args as _, FromArgMatches as _};
use futures::{FutureExt as _, TryFutureExt as _};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::Client;
use slotkeeper_slurm_daemon::{COMMANDS, Host, SlurmError, link, link_commands, node};

use crate::context::{Context, GlobalOptions};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::line::arguments::argument_with_rules;
use crate::output::printer::{Output, Printer};

/// What runs in a job's slots. Running jobs and stored batches use these names.
const SLOT_COMMANDS: [&str; 3] = ["node", "connect", "terminal"];
/// The release whose behaviour these commands follow. Tools choose their options by it.
const SLURM_VERSION: &str = "22.05.8";
const UNKNOWN_JOB: &str = "Invalid job id specified";

/// The name that begins each message.
static COMMAND: OnceLock<String> = OnceLock::new();

/// Run a command of Slurm, or install links with their names
#[derive(Debug, clap::Args)]
pub(crate) struct Slurm {
    /// `install DIR`, or one of sbatch, srun, salloc, squeue, scancel, sacct, scontrol and sinfo with its
    /// arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    words: Vec<String>,
}

/// Runs a command of Slurm if the process was started as one. That skips the large grammar of `slotkeeper`.
pub(crate) fn run_if_named() -> Option<ExitCode> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let is_known = |name: &&str| COMMANDS.contains(name) || SLOT_COMMANDS.contains(name);
    let program = Path::new(words.first()?).file_name()?.to_str()?;
    let (name, rest) = match words.get(2).and_then(|word| word.to_str()).filter(is_known) {
        _ if COMMANDS.contains(&program) => (program, &words[1..]),
        Some(name) if words[1] == "slurm" => (name, &words[3..]),
        _ => return None,
    };
    let arguments: Result<Vec<_>, _> = rest.iter().map(|word| word.clone().into_string()).collect();
    let arguments = arguments.map_err(|word| refused(format!("the argument {word:?} is not UTF-8")));
    Some(run_command(name, arguments, &Cluster::default()))
}

pub(crate) fn run(verb: &Slurm, global: GlobalOptions) -> Result<ExitCode, Failure> {
    match verb.words.as_slice() {
        [name, folder] if name == "install" => {
            let links = link_commands(Path::new(folder));
            links.map_err(|error| refused(format!("`{}`: {error}", printable(folder))))?;
            printer().talk(&format!("{} are in `{folder}`; put it on your PATH", COMMANDS.join(", ")));
            Ok(ExitCode::SUCCESS)
        }
        [name, arguments @ ..] if COMMANDS.contains(&name.as_str()) => {
            let cluster = Cluster { options: Some(global), ..Cluster::default() };
            Ok(run_command(name, Ok(arguments.to_vec()), &cluster))
        }
        _ => Err(Failure::usage(format!("the command is `install DIR`, or one of {}", COMMANDS.join(", ")))),
    }
}

fn run_command(name: &str, arguments: Result<Vec<String>, Failure>, cluster: &Cluster) -> ExitCode {
    COMMAND.get_or_init(|| if COMMANDS.contains(&name) { name } else { "slotkeeper" }.to_owned());
    let outcome = arguments.and_then(|arguments| {
        // One thread, because these processes count against the job's limits.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let outcome = tokio::task::LocalSet::new().block_on(&runtime, dispatch(name, &arguments, cluster));
        // A read of standard input may never end.
        runtime.shutdown_background();
        outcome
    });
    outcome.unwrap_or_else(|failure| {
        let causes: String = failure.causes.iter().map(|cause| format!(": {cause}")).collect();
        if let Some(line) = line_for_clients(name, &failure) {
            printer().talk(&line);
        }
        say(&format!("error: {}{causes}", failure.message));
        failure.hint.iter().for_each(|hint| say(&format!("hint: {hint}")));
        let is_submission = matches!(name, "sbatch" | "srun" | "salloc");
        ExitCode::from(if failure.exit == Exit::Usage && is_submission { 255 } else { 1 })
    })
}

/// By Slurm's first line, clients tell an outage from the end of a job.
fn line_for_clients(command: &str, failure: &Failure) -> Option<String> {
    let call = match command {
        "squeue" | "scontrol" | "scancel" => "slurm_load_jobs error",
        "sinfo" => "slurm_load_partitions",
        _ => return None,
    };
    if failure.exit == Exit::Unavailable {
        return Some(format!("{call}: Unable to contact slurm controller (connect failure)"));
    }
    (failure.message == UNKNOWN_JOB).then(|| format!("{call}: {UNKNOWN_JOB}"))
}

async fn dispatch(name: &str, arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    match arguments.first().map(String::as_str) {
        Some("--version" | "-V") => {
            return Ok(show(format!("slurm {SLURM_VERSION} (Slotkeeper {})\n", env!("CARGO_PKG_VERSION"))));
        }
        Some("--help" | "--usage") => return Ok(show(help(name))),
        _ => {}
    }
    let command = match name {
        "sbatch" => submit::sbatch::run(arguments, cluster).boxed_local(),
        "salloc" => submit::interactive::salloc(arguments, cluster).boxed_local(),
        "srun" => step::run(arguments, cluster).boxed_local(),
        "squeue" => query::squeue::run(arguments, cluster).boxed_local(),
        "sacct" => query::sacct::run(arguments, cluster).boxed_local(),
        "sinfo" => query::sinfo::run(arguments, cluster).boxed_local(),
        "scancel" => control::scancel(arguments, cluster).boxed_local(),
        "scontrol" => control::scontrol(arguments, cluster).boxed_local(),
        "node" => node::run(arguments, cluster).err_into().boxed_local(),
        "connect" => link::connect_standard_streams().err_into().boxed_local(),
        _ => return Err(node::tasks::become_terminal_task(arguments).into()),
    };
    let outcome = command.await;
    if outcome.is_ok()
        && let Some(context) = cluster.context.get()
        && let Some(saved) = &context.saved
    {
        saved.follow_after_command(&context.client, name == "sbatch").await;
    }
    outcome
}

fn grammar_of(name: &str) -> &'static getopt::Grammar {
    match name {
        "sbatch" => &submit::options::SBATCH,
        "salloc" => &submit::options::SALLOC,
        "srun" => &submit::options::SRUN,
        "squeue" => &query::squeue::GRAMMAR,
        "sacct" => &query::sacct::GRAMMAR,
        "sinfo" => &query::sinfo::GRAMMAR,
        "scancel" => &control::SCANCEL,
        _ => &control::SCONTROL,
    }
}

fn help(name: &str) -> String {
    let listed = grammar_of(name).describe();
    format!("{name}: Slurm's command, on Slotkeeper. docs/guides/slurm.md has the differences.\n\n{listed}")
}

/// The connection, made at its first use. Most steps need none.
#[derive(Default, Clone)]
struct Cluster {
    options: Option<GlobalOptions>,
    context: std::rc::Rc<std::cell::OnceCell<Context>>,
}

impl Cluster {
    fn context(&self) -> Result<&Context, Failure> {
        if let Some(context) = self.context.get() {
            return Ok(context);
        }
        let from_variables = || {
            let command = GlobalOptions::augment_args(clap::Command::new("slotkeeper"));
            let matches = command.mut_args(argument_with_rules).try_get_matches_from(["slotkeeper"])?;
            GlobalOptions::from_arg_matches(&matches)
        };
        let options = self.options.clone().map_or_else(from_variables, Ok);
        let context = Context::of_person(options.map_err(|error| refused(error.to_string()))?)?;
        if let Some(saved) = context.saved.clone() {
            tokio::spawn(saved.follow(context.client.clone()).boxed());
        }
        Ok(self.context.get_or_init(|| context))
    }
}

impl Host for Cluster {
    fn client(&self) -> Result<&Client, SlurmError> {
        self.context().map(|context| &context.client).map_err(|failure| SlurmError::Host(failure.into()))
    }

    fn warn(text: &str) {
        say(text);
    }
}

impl From<SlurmError> for Failure {
    fn from(error: SlurmError) -> Self {
        match error {
            SlurmError::Refused(message) => refused(message),
            SlurmError::Io(error) => error.into(),
            SlurmError::Client(error) => error.into(),
            SlurmError::Host(error) => match error.downcast() {
                Ok(failure) => *failure,
                Err(other) => refused(other.to_string()),
            },
        }
    }
}

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Refused, message)
}

fn printer() -> Printer {
    Printer::new(Output::Table)
}

fn say(text: &str) {
    printer().talk(&format!("{}: {text}", COMMAND.get().map_or("slotkeeper", String::as_str)));
}

fn show(text: String) -> ExitCode {
    printer().data(&(), |()| text);
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_names_every_option() {
        let manual = include_str!("../../../../docs/guides/slurm.md");
        let words: Vec<_> =
            manual.split(|letter: char| !(letter.is_alphanumeric() || letter == '-')).collect();
        let options = COMMANDS.iter().flat_map(|name| grammar_of(name).names());
        let missing: Vec<_> = options.filter(|name| !words.contains(&format!("--{name}").as_str())).collect();
        assert_eq!(missing, [""; 0]);
    }

    #[test]
    fn installing_twice_works_and_never_replaces_another_program() {
        let folder = tempfile::tempdir().unwrap();
        link_commands(folder.path()).unwrap();
        link_commands(folder.path()).unwrap();
        std::fs::remove_file(folder.path().join("srun")).unwrap();
        std::fs::write(folder.path().join("srun"), "real").unwrap();
        assert!(link_commands(folder.path()).unwrap_err().to_string().contains("srun` is another program"));
        assert_eq!(std::fs::read(folder.path().join("srun")).unwrap(), b"real");
    }
}

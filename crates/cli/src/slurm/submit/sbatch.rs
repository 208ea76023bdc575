//! `sbatch`.

use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;

use slotkeeper_api::workload::batches::{INPUT_BYTES_MAX, InputFile};
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::COMMANDS;
use slotkeeper_slurm_daemon::description::SCRIPT_FILE;

use super::super::getopt::unsupported;
use super::super::query::jobs::State;
use super::super::query::selection::Selection;
use super::super::{Cluster, refused, say, show};
use super::options::{SBATCH, SBATCH_VARIABLES, VARIABLES, directives, unsupported_steps};
use super::{Script, submit};
use crate::context::Context;
use crate::failure::Failure;

pub(in crate::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let command_line = SBATCH.parse(arguments)?;
    let (name, path, bytes) = match (command_line.get("wrap"), command_line.words.first()) {
        (_, Some(word)) if word == ":" => return Err(unsupported("heterogeneous jobs")),
        (Some(_), Some(_)) => return Err(refused("--wrap takes its command as one word, and no script")),
        (Some(command), None) => ("wrap", String::new(), format!("#!/bin/sh\n{command}\n").into_bytes()),
        (None, None) => ("sbatch", String::new(), read(std::io::stdin())?),
        (None, Some(path)) => {
            let unreadable = |error| refused(format!("Unable to open file {}: {error}", printable(path)));
            let bytes = std::fs::File::open(path).and_then(read).map_err(unreadable)?;
            let name = path.rsplit('/').next().unwrap_or(path);
            (name, std::path::absolute(Path::new(path))?.display().to_string(), bytes)
        }
    };
    let variables = SBATCH.parse_variables("SBATCH", &format!("{VARIABLES} {SBATCH_VARIABLES}"))?;
    let overrides = variables.then(command_line.clone());
    let given = directives(&bytes, &overrides)?.then(overrides);
    for step in unsupported_steps(&bytes) {
        say(&format!("warning: a step of this script may fail the job: {}", step.message));
    }

    let arguments = given.words.iter().skip(1).cloned().collect();
    let text = String::from_utf8_lossy(&bytes);
    let calls_cluster =
        COMMANDS.iter().chain(&["slotkeeper"]).any(|name| *name != "srun" && text.contains(name));
    let script = Script { path, arguments, calls_cluster, files: vec![InputFile::new(SCRIPT_FILE, bytes)] };

    let context = cluster.context()?;
    let id = submit(&given, name, Some(&script), context).await?;
    let status = if given.has("parsable") {
        show(format!("{id}\n"))
    } else if given.has("quiet") {
        ExitCode::SUCCESS
    } else {
        show(format!("Submitted batch job {id}\n"))
    };
    if given.has("wait") { wait(id.as_str(), context).await } else { Ok(status) }
}

fn read(source: impl std::io::Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > INPUT_BYTES_MAX {
        return Err(std::io::Error::other("a batch script has at most 1 MiB"));
    }
    Ok(bytes)
}

/// The highest status of the tasks. A task that has not completed gives at least 1.
async fn wait(id: &str, context: &Context) -> Result<ExitCode, Failure> {
    let batch = context.client.wait_for_batch(id, |_| {}).await?;
    if batch.progress.succeeded == batch.progress.tasks {
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(other) = batch.blocked_by {
        say(&format!("error: job {id} depends on {}", other.describe()));
    }
    let rows = Selection::of_job(id).rows(context).await?;
    let statuses = rows.iter().filter(|row| row.state == State::Failed).map(|row| row.exit().0);
    Ok(ExitCode::from(statuses.max().and_then(|status| u8::try_from(status).ok()).unwrap_or(1).max(1)))
}

//! Tips for the usual mistakes in a command line, most of them habits from Slurm. clap would suggest an option
//! that is spelled alike and means something else.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const SLURM_OPTIONS: [(&[&str], &str); 11] = [
    (&["--time-limit", "-t"], "`--time 1:30:00` limits the time of each process"),
    (&["--gres", "--gpu", "--gpus-per-task", "-G"], "`--gpus 1` gives each process a GPU"),
    (&["--memory", "--mem-per-cpu"], "`--mem 8G` gives each process its memory"),
    (&["--cpus-per-task", "-c"], "`--cpus 4` gives each process its cores"),
    (&["--array", "-a"], "`submit --array 0-19%4` runs an array"),
    (
        &["--dependency", "-d"],
        "`submit --after JOB` waits for another job, as do `--after-any` and `--after-failure`",
    ),
    (
        &["--ntasks", "--nodes", "-n", "-N"],
        "`submit --gang --tasks 8` and `run --slots 8` start processes together",
    ),
    (
        &["--partition", "--account", "-p", "-A"],
        "`--queue` names the queue, and `--constraint` chooses machines",
    ),
    (&["--job-name", "-J"], "`--name` gives the job a name"),
    (&["--error", "-e"], "`submit --stderr FILE` writes a task's standard error to a file"),
    (&["--wrap"], COMMAND_TIP),
];

/// Options of `submit` that `alloc` and `requirements put` lack.
const SUBMIT_OPTIONS: [(&[&str], &str); 3] = [
    (&["--cpus", "--mem", "--memory"], "`--profile cpu=4,mem=8G` gives each slot its cores and memory"),
    (&["--gpus", "--gpu"], "`--device gpu=1` gives each slot a GPU"),
    (&["--env-file", "--dir"], "`submit` and `run` take `--env-file` and `--dir`, but this command does not"),
];

const OTHER_COMMANDS: [(&[&str], &str); 4] = [
    (&["cancel", "kill", "stop"], "`slotkeeper jobs cancel JOB` stops a job"),
    (&["retry", "resubmit"], "`slotkeeper jobs retry JOB` runs failed tasks again"),
    (&["nodes", "node", "machines"], "`slotkeeper workers list` shows the machines"),
    (&["list", "ls", "ps"], "`slotkeeper jobs list` shows the jobs"),
];

const OUTPUT_TIP: &str = "`--output` is the format; `submit --stdout FILE` writes a task's output to a file";
const COMMAND_TIP: &str = "the command follows `--`, as in `-- sh -c 'echo hello'`";
const WAIT_TIP: &str = "`slotkeeper wait job JOB` waits for a job";

fn look_up(tips: &[(&[&str], &'static str)], given: &str) -> Option<&'static str> {
    tips.iter().find(|(words, _)| words.contains(&given)).map(|(_, tip)| *tip)
}

fn tip_for(error: &clap::Error) -> Option<&'static str> {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let usage = text(ContextKind::Usage);
    let given = text(ContextKind::InvalidArg);
    let names_output_file =
        given.starts_with("--output ") && text(ContextKind::InvalidValue).contains(['.', '/', '%']);
    match (error.kind(), usage.split_whitespace().nth(2)) {
        (ErrorKind::InvalidValue, _) if names_output_file => Some(OUTPUT_TIP),
        (ErrorKind::UnknownArgument, Some("submit" | "run" | "exec")) if !given.starts_with('-') => {
            Some(COMMAND_TIP)
        }
        (ErrorKind::UnknownArgument, Some("submit" | "run")) => look_up(&SLURM_OPTIONS, &given),
        (ErrorKind::UnknownArgument, Some("alloc" | "requirements")) => look_up(&SUBMIT_OPTIONS, &given),
        (ErrorKind::InvalidSubcommand, Some("wait")) => Some(WAIT_TIP),
        (ErrorKind::InvalidSubcommand, Some("[OPTIONS]" | "<COMMAND>")) => {
            look_up(&OTHER_COMMANDS, &text(ContextKind::InvalidSubcommand))
        }
        _ => None,
    }
}

pub(crate) fn with_tip(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = tip_for(&error) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedValue);
        error.remove(ContextKind::SuggestedSubcommand);
        // It has the suggested option in it.
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::line::Line;

    #[test]
    fn a_usual_mistake_leads_to_what_was_meant() {
        let said = |line: &str| with_tip(Line::try_parse_from(line.split(' ')).unwrap_err()).to_string();
        for (line, meant, alike) in [
            ("slotkeeper submit a --time-limit 1:00:00", "`--time 1:30:00`", "--timeout"),
            ("slotkeeper run a --gres=gpu:1", "--gpus 1", "--yes"),
            ("slotkeeper submit a --output=run-%j.json", "--stdout FILE", "similar value"),
            ("slotkeeper submit a --error=log", "--stderr FILE", "similar argument"),
            ("slotkeeper run echo hello", "follows `--`", "Usage"),
            ("slotkeeper exec job ls", "follows `--`", "Usage"),
            ("slotkeeper wait squares", "wait job JOB", "Usage"),
            ("slotkeeper cancel 7", "jobs cancel JOB", "launchers"),
            ("slotkeeper nodes", "workers list", "tokens"),
        ] {
            assert!(said(line).contains(meant) && !said(line).contains(alike), "{}", said(line));
        }
        assert!(said("slotkeeper status --time 1s").contains("--timeout"));
    }
}

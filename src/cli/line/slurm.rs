//! Tips for the options of Slurm. clap would suggest one that is spelled alike and means something else.

use clap::error::{ContextKind, ContextValue, ErrorKind};

const TIPS: [(&[&str], &str); 10] = [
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
    (&["--wrap"], "the command follows `--`, as in `-- sh -c 'echo hello'`"),
];

/// Replaces the tips if `submit` or `run` has refused an option of Slurm.
pub(in crate::cli) fn with_tip(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let usage = text(ContextKind::Usage);
    let starts_work = matches!(usage.split_whitespace().nth(2), Some("submit" | "run"));
    let given = text(ContextKind::InvalidArg);
    let tip = TIPS.iter().find(|(options, _)| options.contains(&given.as_str()));
    if let Some((_, tip)) = tip.filter(|_| starts_work && error.kind() == ErrorKind::UnknownArgument) {
        error.remove(ContextKind::SuggestedArg);
        // It has the suggested option in it.
        error.remove(ContextKind::Usage);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::line::Line;

    #[test]
    fn an_option_of_slurm_leads_to_the_one_with_its_meaning() {
        let said = |line: &str| with_tip(Line::try_parse_from(line.split(' ')).unwrap_err()).to_string();
        for (line, meant, alike) in [
            ("slotkeeper submit a --time-limit 1:00:00", "`--time 1:30:00`", "--timeout"),
            ("slotkeeper run a --gres=gpu:1", "--gpus 1", "--yes"),
        ] {
            assert!(said(line).contains(meant) && !said(line).contains(alike), "{}", said(line));
        }
        assert!(said("slotkeeper status --time 1s").contains("--timeout"));
    }
}

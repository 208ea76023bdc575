//! The `-h` of the main commands: their usual options and some examples, on one screen.

use clap::Command;

struct Summary {
    command: &'static str,
    /// The long names of the options that `-h` shows.
    options: &'static str,
    examples: &'static [&'static str],
}

const SUMMARIES: [Summary; 10] = [
    Summary {
        command: "submit",
        options: "spec array each-row retries queue cpus mem gpus time dir result",
        examples: &[
            "--cpus 4 --mem 8G --dir . --result model.pt -- python3 train.py",
            "sweep --array 1-100 --retries 2 --dir . -- ./task.sh",
        ],
    },
    Summary {
        command: "run",
        options: "slots queue follow cpus mem gpus time dir image",
        examples: &["-- hostname", "--gpus 1 --time 30m --dir . -- python3 evaluate.py"],
    },
    Summary { command: "jobs", options: "", examples: &["list --state running", "explain sweep"] },
    Summary {
        command: "logs",
        options: "task attempt stderr all-streams tail follow",
        examples: &["sweep --follow", "sweep --task 7 --stderr --tail 20"],
    },
    Summary { command: "cp", options: "task all-tasks", examples: &["12:model.pt .", "sweep: results"] },
    Summary { command: "flink", options: "", examples: &["apply alerts.yaml", "rollback alerts"] },
    Summary {
        command: "alloc",
        options: "slots profile wait create-job queue constraint plan",
        examples: &[
            "demo --create-job --slots 2",
            "demo --profile cpu=2,mem=4GiB --constraint zone=a --wait 30s",
        ],
    },
    Summary {
        command: "dev",
        options: "data-dir port task-managers slots flink-home allow-commands",
        examples: &["--allow-commands", "kill leader"],
    },
    Summary {
        command: "server",
        options: "config data-dir api-addr peer-addr init invite-file store",
        examples: &[
            "--config server.toml",
            "--init --data-dir data --api-addr 10.0.0.1:7400 --peer-addr 10.0.0.1:7401",
        ],
    },
    Summary {
        command: "agent",
        options: "config invite-file id slots label allow-commands work-dir work-user",
        examples: &[
            "--config agent.toml",
            "--invite-file worker.invite --work-dir work --allow-commands --work-user jobs",
        ],
    },
];

/// Shortens the `-h` of a main command. It must be built, so that it has the global options.
pub(super) fn summarize(command: Command) -> Command {
    let Some(summary) = SUMMARIES.iter().find(|summary| summary.command == command.get_name()) else {
        return command;
    };

    let name = summary.command;
    let style = command.get_styles().get_header();
    let lines: String =
        summary.examples.iter().map(|words| format!("\n  slotkeeper {name} {words}")).collect();
    let examples = format!("{style}Examples:{style:#}{lines}");

    command
        .after_help(format!("{examples}\n\n`slotkeeper {name} --help` lists all options."))
        .after_long_help(examples)
        .mut_args(|argument| {
            let Some(long) = argument.get_long() else { return argument.help_heading(None) };
            let is_usual = summary.options.split(' ').any(|usual| usual == long);
            if is_usual { argument.help_heading(None) } else { argument.hide_short_help(true) }
        })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::super::Line;
    use super::*;

    #[test]
    fn each_summary_fits_a_screen_and_has_valid_options_and_examples() {
        let mut program = Line::command();
        program.build();

        for Summary { command, options, examples } in SUMMARIES {
            let whole = program.find_subcommand(command).unwrap().clone();
            let help = summarize(whole).term_width(100).render_help().to_string();
            assert!(help.lines().count() <= 40, "{help}");
            for option in options.split_whitespace() {
                assert!(help.contains(&format!(" --{option} ")), "no --{option} in {help}");
            }
            for words in examples {
                let line = format!("slotkeeper {command} {words}");
                assert_eq!(Line::try_parse_from(line.split(' ')).err().map(|error| error.to_string()), None);
            }
        }
    }
}

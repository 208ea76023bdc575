//! The program's help, with the commands grouped by who needs them. clap itself has one heading for all commands.

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _};

use super::Line;

const GROUPS: [(&str, &[&str]); 10] = [
    ("Commands for users who log in", &["login", "logout", "contexts"]),
    ("Commands for users who start jobs", &["submit", "run", "flink", "slurm", "schedules", "launchers"]),
    (
        "Commands for users with running or finished jobs",
        &["jobs", "wait", "logs", "cp", "shell", "exec", "port-forward"],
    ),
    ("Commands for anyone who monitors the cluster", &["status", "top", "events", "dashboard", "usage"]),
    (
        "Commands for operators who set up a cluster",
        &["dev", "server", "agent", "supervisor", "config", "tls"],
    ),
    ("Commands for operators who manage access", &["invite", "invitations", "users", "sso", "tokens"]),
    ("Commands for operators who manage capacity", &["workers", "queues", "pools", "yarn", "defrag"]),
    (
        "Commands for operators who maintain or recover a cluster",
        &[
            "settings",
            "store",
            "members",
            "transfer-leadership",
            "finalize-upgrade",
            "backup",
            "inspect",
            "restore",
            "resume-restored",
            "recover",
        ],
    ),
    ("Commands for authors of frameworks", &["alloc", "release", "allocations", "requirements", "elections"]),
    ("Commands for planning, and other tools", &["sim", "autoscale", "bench", "completion", "help"]),
];

/// Replaces clap's help with the grouped one, and leaves every other error as it is.
pub(crate) fn with_groups(error: clap::Error) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            grouped().try_get_matches().err().unwrap_or(error)
        }
        _ => error,
    }
}

/// The grammar with its commands hidden from clap's own list. Completions need the plain grammar.
fn grouped() -> Command {
    let mut plain = Line::command();
    // Building adds the command `help`.
    plain.build();
    let sections = GROUPS.map(|(heading, names)| section(&plain, heading, names)).join("\n");
    let usage = plain.render_usage();
    plain
        .mut_subcommands(|command| super::summaries::summarize(command).hide(true))
        .help_template(format!("{{about}}\n\n{}\n\n{sections}\n{{all-args}}{{after-help}}", usage.ansi()))
}

fn section(program: &Command, heading: &str, names: &[&'static str]) -> String {
    let commands = names.iter().filter_map(|&name| {
        Some(Command::new(name).about(program.find_subcommand(name)?.get_about()?.clone()))
    });
    let style = program.get_styles().get_header();
    let mut list = Command::new("group")
        .disable_help_subcommand(true)
        .subcommands(commands)
        .help_template(format!("{style}{heading}:{style:#}\n{{subcommands}}"));
    list.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_command_once() {
        let help = grouped().render_help().to_string();
        let mut plain = Line::command();
        plain.build();
        for name in plain.get_subcommands().map(Command::get_name) {
            let start = format!("  {name} ");
            let rows = help.lines().filter(|row| format!("{row} ").starts_with(&start));
            assert_eq!(rows.count(), 1, "`{name}` in {help}");
        }
        let names: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(names, plain.get_subcommands().count(), "a group names an unknown command");
    }
}

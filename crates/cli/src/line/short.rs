//! Parses the commands that scripts call in loops with only their own part of the grammar.
//!
//! Building the whole grammar takes longer than the rest of the program's start. Help, errors and warnings
//! still come from the whole grammar.

use std::ffi::OsString;

use clap::{Args as _, Command, FromArgMatches as _, Subcommand as _};

use super::arguments::{argument_with_rules, knows_all_variables, with_rules};
use super::{GlobalOptions, Jobs, Line, Logs, Run, Submit, Wait};

/// The command line of this process, or `None` if it needs the whole grammar.
pub(crate) fn parse() -> Option<Line> {
    let words: Vec<OsString> = std::env::args_os().collect();
    parse_with(grammar_for(&words).filter(knows_all_variables)?, &words)
}

fn parse_with(grammar: Command, words: &[OsString]) -> Option<Line> {
    Line::from_arg_matches(&grammar.try_get_matches_from(words).ok()?).ok()
}

/// Guesses the verb. After a wrong guess, as for `flink logs`, the grammar refuses the words.
fn grammar_for(words: &[OsString]) -> Option<Command> {
    let verb = words.iter().skip(1).find_map(|word| match word.to_str()? {
        "run" => Some(Run::augment_args(Command::new("run"))),
        "submit" => Some(Submit::augment_args(Command::new("submit"))),
        "logs" => Some(Logs::augment_args(Command::new("logs"))),
        "wait" => Some(Wait::augment_subcommands(Command::new("wait"))),
        "jobs" => Some(Jobs::augment_subcommands(Command::new("jobs"))),
        _ => None,
    })?;

    let program = GlobalOptions::augment_args(Command::new("slotkeeper"));
    Some(program.mut_args(argument_with_rules).subcommand(with_rules(verb)))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn words(text: &str) -> Vec<OsString> {
        format!("slotkeeper {text}").split(' ').map(OsString::from).collect()
    }

    fn short(text: &str) -> Option<Line> {
        parse_with(grammar_for(&words(text))?, &words(text))
    }

    #[test]
    fn a_part_of_the_grammar_reads_what_the_whole_reads() {
        for text in [
            "--servers a,b run --slots 2 -- true",
            "submit -o JSON -- make run",
            "logs 7 -f",
            "wait job 7 --timeout 1m",
            "jobs ls",
        ] {
            let whole = Line::try_parse_from(words(text)).unwrap();
            assert_eq!(format!("{:?}", short(text).expect(text)), format!("{whole:?}"));
        }
    }

    #[test]
    fn help_errors_and_other_verbs_are_left_to_the_whole_grammar() {
        for text in ["run --help", "help run", "wait", "flink logs a", "--servers run status", "status"] {
            assert!(short(text).is_none(), "{text}");
        }
    }
}

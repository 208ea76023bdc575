//! The arguments of a launched process: those of its launcher, and then those of its job.
//!
//! `sh -c` runs only one argument. After `-- sh job.sh` it would run `sh` without a script, and succeed. So a
//! command that comes as several words is joined for such a launcher.

use std::path::Path;

use slotkeeper_api::workload::launch::{Launch, SHELLS};
use slotkeeper_base::shell::quoted;

/// A word of its own that is one of these could be meant for the shell or for the program.
const OPERATORS: [&str; 11] = ["&&", "||", "|", ";", "&", ">", ">>", "<", "2>", "2>&1", "&>"];

/// The arguments of the process. `command` is the launcher's, and its first word, the program, is left out.
pub(crate) fn process_arguments(command: &[String], launch: &Launch) -> Vec<String> {
    let job_arguments = match launch.script_that_ignores_arguments() {
        Some(program) if is_one_word(program) && awaits_script(command) => {
            vec![joined_script(program, &launch.args[1..])]
        }
        _ => launch.args.clone(),
    };
    command.iter().skip(1).cloned().chain(job_arguments).collect()
}

/// Whether `command` ends with a shell and its options, of which the last has `c`.
pub(crate) fn awaits_script(command: &[String]) -> bool {
    let Some(shell) = command.iter().rposition(|word| is_shell(word)) else { return false };

    // Each word after the shell is an option, or the value of `-o`, as in `-euo pipefail`.
    let has_only_options =
        command[shell..].windows(2).all(|pair| pair[1].starts_with('-') || has_short_option(&pair[0], 'o'));
    has_only_options && command.last().is_some_and(|last| has_short_option(last, 'c'))
}

fn is_one_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_whitespace)
}

fn is_shell(program: &str) -> bool {
    Path::new(program).file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
}

/// Whether `word` is a group of short options, such as `-lc`, that has `letter`.
fn has_short_option(word: &str, letter: char) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.contains(letter)
}

/// A script that passes each word on as it is.
fn joined_script(program: &str, words: &[String]) -> String {
    // The script reports the mistake, because a failed start would count against the machine.
    if let Some(operator) = words.iter().find(|word| OPERATORS.contains(&word.as_str())) {
        let problem =
            format!("`{operator}` is a word of its own; put the whole command in one pair of quotes");
        return format!("echo 'slotkeeper: {problem}' >&2; exit 2");
    }
    words.iter().fold(program.to_owned(), |script, word| format!("{script} {}", quoted(word)))
}

#[cfg(test)]
mod tests {
    use slotkeeper_api::ids::Name;

    use super::*;

    fn arguments(command: &str, words: &[&str]) -> Vec<String> {
        let command: Vec<_> = command.split(' ').map(str::to_owned).collect();
        let args = words.iter().map(|word| (*word).to_owned()).collect();
        process_arguments(
            &command,
            &Launch { launcher: Name::new("any").unwrap(), args, env: Default::default() },
        )
    }

    fn run(words: &[&str]) -> (Option<i32>, String) {
        let output = std::process::Command::new("sh").args(arguments("sh -c", words)).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[test]
    fn the_words_of_an_unquoted_command_reach_its_program_unchanged() {
        let words = ["printf", "<%s>", "a b", "", "it's", "$HOME", "*", "--x=y z", "#"];
        assert_eq!(run(&words), (Some(0), "<a b><><it's><$HOME><*><--x=y z><#>".to_owned()));
        assert_eq!(run(&["A=1", "B=2 3", "sh", "-c", "echo $A $B"]), (Some(0), "1 2 3\n".to_owned()));
        let (status, said) = run(&["cd", "/", "&&", "false"]);
        assert!(status == Some(2) && said.contains("one pair of quotes"), "{said}");
    }

    #[test]
    fn only_a_shell_that_awaits_its_script_gets_joined_words() {
        let is_joined = |command, words: &[&str]| arguments(command, words).last().unwrap().contains(" last");
        for command in ["/bin/sh -c", "bash -lc", "nice bash -euo pipefail -c", "bash --login -c"] {
            assert!(is_joined(command, &["first", "last"]), "{command}");
        }
        for command in ["sh", "bash --norc", "python3 -c", "sh wrapper.sh -c", "sh -c script name"] {
            assert!(!is_joined(command, &["first", "last"]), "{command}");
        }
        for script in ["\"$@\"", "$0", "${1}", "echo done", "-e", ""] {
            assert!(!is_joined("sh -c", &[script, "last"]), "{script}");
        }
    }
}

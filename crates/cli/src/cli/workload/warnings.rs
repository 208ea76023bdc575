//! Warns of work that is valid, and probably does not do what was meant.

use std::path::Path;

use slotkeeper_api::batches::InputFile;
use slotkeeper_api::launch::{Launch, SHELLS};
use slotkeeper_base::terminal::printable;

use crate::cli::output::printer::Printer;

const SCRIPT_EXTENSIONS: [&str; 4] = ["sh", "bash", "sbatch", "slurm"];
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub(crate) fn warn(launch: &Launch, files: &[InputFile], printer: Printer) {
    if let Some(warning) = command_warning(launch) {
        printer.talk(&format!("warning: {}", printable(&warning)));
    }
    warn_of_files(launch, files, printer);
}

/// Without a shell, the program would get the name of the variable in place of its value.
pub(crate) fn warn_of_unexpanded_values(launch: &Launch, printer: Printer) {
    let is_variable = |word: &&String| word.contains("$SLOTKEEPER_") || word.contains("${SLOTKEEPER_");
    let has_shell = is_shell(launch)
        || launch.args.iter().any(|word| word.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name)));
    if let Some(word) = launch.args.iter().find(is_variable).filter(|_| !has_shell) {
        printer.talk(&format!(
            "warning: only a shell expands `{}`; write `-- sh -c 'COMMAND'`",
            printable(word)
        ));
    }
}

pub(crate) fn warn_of_files(launch: &Launch, files: &[InputFile], printer: Printer) {
    for warning in files.iter().filter_map(|file| file_warning(file, launch)) {
        printer.talk(&format!("warning: {}", printable(&warning)));
    }
}

/// Guesses from the launcher's name, because only the agent knows its command.
fn is_shell(launch: &Launch) -> bool {
    launch.launcher.as_str().split(['-', '_', '.']).any(|part| part == "shell" || SHELLS.contains(&part))
}

fn command_warning(launch: &Launch) -> Option<String> {
    if launch.args.iter().any(|word| word.ends_with('\r') || (is_shell(launch) && word.contains("\r\n"))) {
        return Some(
            "the command has a carriage return, as from a file with Windows line ends (CR LF)".to_owned(),
        );
    }

    // If the first argument is a single word, the agent joins all arguments, and none is lost.
    let script = launch.script_that_ignores_arguments()?;
    if !is_shell(launch) || !script.contains(char::is_whitespace) {
        return None;
    }
    Some(format!(
        "`sh -c` runs only the first argument, which does not read `{}`; \
         put the whole command in one pair of quotes",
        launch.args[1..].join(" ")
    ))
}

fn file_warning(file: &InputFile, launch: &Launch) -> Option<String> {
    let path = &file.path;
    let text = file.content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&file.content);
    let words: Vec<&str> = launch.args.iter().flat_map(|argument| argument.split_whitespace()).collect();
    let names_file = |word: &str| word.trim_start_matches("./") == path;

    let is_script = text.starts_with(b"#!")
        || Path::new(path)
            .extension()
            .is_some_and(|found| SCRIPT_EXTENSIONS.iter().any(|known| found == *known))
        || words.first().is_some_and(|word| is_shell(launch) && names_file(word))
        || words.windows(2).any(|pair| SHELLS.contains(&pair[0]) && names_file(pair[1]));

    // A script can have an archive after its text.
    let mut lines = text.split_inclusive(|byte| *byte == b'\n').take_while(|line| !line.contains(&0));
    let has_directives = lines.clone().any(|line| line.starts_with(b"#SBATCH"));
    if !is_script {
        None
    } else if has_directives && words.iter().any(|word| names_file(word)) {
        Some(format!(
            "the `#SBATCH` lines of `{path}` have no effect here; `slotkeeper slurm sbatch` reads them"
        ))
    } else if lines.any(|line| line.ends_with(b"\r\n")) {
        Some(format!(
            "the script `{path}` has Windows line ends (CR LF), which a shell and `#!` misread; \
             `dos2unix` converts it"
        ))
    } else if text.len() < file.content.len() {
        Some(format!("the script `{path}` starts with a byte-order mark; `dos2unix` removes it"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_api::ids::Name;

    use super::*;

    fn launch(launcher: &str, words: &[&str]) -> Launch {
        let args = words.iter().map(|word| (*word).to_owned()).collect();
        Launch { launcher: Name::new(launcher).unwrap(), args, env: Default::default() }
    }

    #[test]
    fn windows_line_ends_and_directives_matter_in_scripts_and_not_in_data() {
        for (path, content, has_warning) in [
            ("train.py", "#!/usr/bin/env python3\r\n", true),
            ("lib/job.sh", "echo\n\r\n", true),
            ("job", "echo\r\n", true),
            ("job.sh", "\u{feff}#!/bin/sh\n", true),
            ("job.sh", "#!/bin/sh\n\0\r\n", false),
            ("job", "#!/bin/sh\n#SBATCH --array=1-3\n", true),
            ("later.sh", "#!/bin/sh\n#SBATCH --array=1-3\n", false),
            ("data.csv", "a,b\r\n", false),
        ] {
            let warning = file_warning(&InputFile::new(path, content), &launch("sh", &["bash job data.csv"]));
            assert_eq!(warning.is_some(), has_warning, "{path}: {content:?}");
        }
    }

    #[test]
    fn words_that_a_shell_would_drop_are_named() {
        assert!(
            command_warning(&launch("sh", &["python3 t.py", "--epochs", "3"]))
                .unwrap()
                .contains("`--epochs 3`")
        );
        assert!(command_warning(&launch("python", &["t.py", "3\r"])).unwrap().contains("CR LF"));
        for meant in
            [launch("sh", &["ls $0", "a"]), launch("sh", &["ls", "a"]), launch("echo", &["a b", "c"])]
        {
            assert_eq!(command_warning(&meant), None);
        }
    }
}

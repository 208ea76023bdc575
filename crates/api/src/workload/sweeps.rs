//! Finds the mistakes with which the tasks of a sweep would run on wrong values.
//!
//! The servers apply these rules to each submission, and the command line applies them before it uploads. The
//! rules only search the text of a command and its scripts, so the user can overrule them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use slotkeeper_state::limits::{LAUNCH_BYTES_MAX, LAUNCH_ITEMS_MAX};

use crate::workload::launch::{Launch, is_shell, slurm_description};
use crate::workload::tables::RowDoubt;

pub const SCRIPTS_MAX: usize = 256;
/// Of its text, and of its path.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;

const ROW_PREFIX: &str = "SLOTKEEPER_ROW_";
const LINE_VARIABLE: &str = "SLOTKEEPER_TASK_INPUT";

#[derive(Debug, PartialEq, Eq)]
enum Use {
    Reads,
    /// As in `${NAME:-1}` and `environ.get("NAME", 1)`.
    ReadsWithDefault,
    /// As in `"NAME" in environ`.
    Tests,
    Sets,
}

/// The texts of the files that a command names, by their paths.
pub type Scripts = BTreeMap<String, String>;

/// A table without its values.
#[derive(Debug, Clone, Default)]
pub struct TableOutline {
    pub variables: Vec<String>,
    pub(crate) doubt: Option<RowDoubt>,
    pub(crate) may_lack_header: bool,
}

impl TableOutline {
    /// For a table that the cluster has accepted before.
    pub fn accepted(variables: Vec<String>) -> Self {
        Self { variables, ..Self::default() }
    }
}

/// Why a sweep is refused, unless its user confirms it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mistake {
    #[error(transparent)]
    Row(#[from] RowDoubt),
    #[error("the first row of the table looks like values, but it must name the columns, and gets no task")]
    NoHeader,
    #[error("{reader} reads {name}, but the job has no table from `--each-row` or `--each-line`")]
    NoTable { reader: String, name: String },
    #[error(
        "{reader} reads {name}, which the table does not give; check its spelling, that the first row has \
         the names of the columns, and that commas, semicolons or tabs separate them"
    )]
    NoColumn { reader: String, name: String },
    #[error(
        "{reader} reads {name}, which the table does not give, so it would use its default; {unread} is unused"
    )]
    Default { reader: String, name: String, unread: String },
    #[error("only a shell expands the variable in word {0} of the command; run it as `sh -c 'COMMAND'`")]
    NoShell(usize),
    #[error(
        "the command reads no value of the table, and word {0} seems to lack one; write a variable such as \
         `${1}` in a script with single quotes around it"
    )]
    NoValue(usize, String),
    #[error(
        "`sh -c` runs only the first argument, which reads no other; put the whole command in one pair of quotes"
    )]
    DroppedWords,
    #[error("the command has a carriage return, as from a file with Windows line ends (CR LF)")]
    CarriageReturn,
    #[error(
        "the script `{0}` has Windows line ends (CR LF), which a shell and `#!` misread; `dos2unix` converts it"
    )]
    LineEnds(String),
    #[error("the script `{0}` starts with a byte-order mark; `dos2unix` removes it")]
    ByteOrderMark(String),
    #[error("the `#SBATCH` lines of `{0}` have no effect here; `slotkeeper slurm sbatch` reads them")]
    Directives(String),
}

/// `is_array` says whether a batch without a table has several tasks.
pub fn check(
    launch: &Launch,
    scripts: &Scripts,
    table: Option<&TableOutline>,
    is_array: bool,
) -> Result<(), Mistake> {
    // Such a launch has the variables of the submitter's shell in its arguments.
    if slurm_description(&launch.args).is_some() {
        return Ok(());
    }
    // The limits refuse a longer command, which would take long to search.
    if launch.args.iter().map(|word| word.len() + 1).sum::<usize>() > LAUNCH_BYTES_MAX + LAUNCH_ITEMS_MAX {
        return Ok(());
    }
    if let Some(doubt) = table.and_then(|table| table.doubt) {
        return Err(doubt.into());
    }

    check_variables(launch, scripts, table)?;
    if table.is_some() {
        check_command(launch, scripts)?;
    }
    match unexpanded_word(launch) {
        Some(position) if table.is_some() || is_array => Err(Mistake::NoShell(position + 1)),
        _ => Ok(()),
    }
}

fn check_variables(launch: &Launch, scripts: &Scripts, table: Option<&TableOutline>) -> Result<(), Mistake> {
    let command = launch.args.join("\n");
    let of_scripts = scripts.iter().map(|(path, text)| (format!("`{path}`"), text));
    let texts: Vec<_> = [("the command".to_owned(), &command)].into_iter().chain(of_scripts).collect();
    let uses: Vec<_> = texts
        .iter()
        .flat_map(|(reader, text)| uses_in(text).map(move |(name, kind)| (reader, name, kind)))
        .collect();

    let variables = table.map_or(&[][..], |table| &table.variables);
    let mut given: BTreeSet<&str> = variables.iter().chain(launch.env.keys()).map(String::as_str).collect();
    given.extend(uses.iter().filter(|(_, _, kind)| *kind == Use::Sets).map(|(_, name, _)| *name));
    let missing = uses.iter().filter(|(_, name, _)| !given.contains(name));
    // A script that tests for a variable may read it afterwards.
    let is_optional = |name: &&str| uses.iter().any(|(_, own, kind)| own == name && *kind == Use::Tests);
    let missing = missing.min_by_key(|(_, name, kind)| *kind != Use::Reads || is_optional(name));
    let used: BTreeSet<&str> = uses.iter().map(|(_, name, _)| *name).collect();
    let unread: Vec<_> = variables.iter().filter(|name| !used.contains(name.as_str())).collect();

    let reads_nothing = unread.len() == variables.len();
    if reads_nothing && table.is_some_and(|table| table.may_lack_header) {
        return Err(Mistake::NoHeader);
    }
    let Some((reader, name, kind)) = missing else {
        let has_own_names = texts.iter().any(|(_, text)| text.contains(ROW_PREFIX));
        return if reads_nothing && !has_own_names { check_placeholders(launch, variables) } else { Ok(()) };
    };

    // A job can submit a sweep of its own.
    let submits =
        |text: &str| ["each-row", "each_row", "each-line", "each_line"].iter().any(|own| text.contains(own));
    let kind = if is_optional(name) { &Use::Tests } else { kind };
    let reader = (*reader).clone();
    let name = (*name).to_owned();
    match (table, kind, unread.first()) {
        (None, Use::Reads, _) if !texts.iter().any(|(_, text)| submits(text)) => {
            Err(Mistake::NoTable { reader, name })
        }
        (Some(_), Use::Reads, _) => Err(Mistake::NoColumn { reader, name }),
        (Some(_), _, Some(unread)) => Err(Mistake::Default { reader, name, unread: (*unread).clone() }),
        _ => Ok(()),
    }
}

/// Finds `{rate}`, and the gap that remains if the submitter's own shell has expanded a variable.
fn check_placeholders(launch: &Launch, variables: &[String]) -> Result<(), Mistake> {
    for (position, word) in launch.args.iter().enumerate() {
        let upper = word.to_ascii_uppercase().replace("${", "");
        let has_gap = word.is_empty() || word.ends_with([' ', '=']);
        let is_meant = |variable: &&String| match variable.strip_prefix(ROW_PREFIX) {
            Some(column) => has_gap || upper.contains(&format!("{{{column}}}")),
            None => {
                has_gap || (word == "{}" && !launch.args.iter().any(|own| own == "-exec" || own == "xargs"))
            }
        };
        if let Some(variable) = variables.iter().find(is_meant) {
            return Err(Mistake::NoValue(position + 1, variable.clone()));
        }
    }
    Ok(())
}

/// The position of a word whose program would get the name of a variable in place of its value.
fn unexpanded_word(launch: &Launch) -> Option<usize> {
    let mut follows_shell = launch.has_shell_launcher();
    for (position, word) in launch.args.iter().enumerate() {
        // The launcher, or a short option such as `-c` or `-e`, can introduce a script of any language.
        let option = position.checked_sub(1).map(|before| launch.args[before].as_str());
        let may_be_script = option.is_none_or(|option| option.starts_with('-') && !option.starts_with("--"));
        let is_shell_script = follows_shell && option.is_none_or(|option| option.contains('c'));
        let is_script = may_be_script && (is_shell_script || word.contains(char::is_whitespace));

        if !is_script
            && ["$SLOTKEEPER_", "${SLOTKEEPER_", "$(SLOTKEEPER_"].iter().any(|start| word.contains(start))
        {
            return Some(position);
        }
        follows_shell = follows_shell || is_shell(word);
    }
    None
}

/// Finds what a shell would drop or misread. It applies to any work, not only to a sweep.
pub fn check_command(launch: &Launch, scripts: &Scripts) -> Result<(), Mistake> {
    let has_shell = launch.has_shell_launcher();
    if launch.args.iter().any(|word| word.ends_with('\r') || (has_shell && word.contains("\r\n"))) {
        return Err(Mistake::CarriageReturn);
    }
    // If the first argument is a single word, the agent joins all arguments, and none is lost.
    if has_shell
        && launch.script_that_ignores_arguments().is_some_and(|script| script.contains(char::is_whitespace))
    {
        return Err(Mistake::DroppedWords);
    }

    for (path, text) in scripts {
        let is_run = is_run_as_script(launch, path);
        if is_run && text.lines().any(|line| line.starts_with("#SBATCH")) {
            return Err(Mistake::Directives(path.clone()));
        }
        if !is_run && Path::new(path).extension().is_none_or(|extension| extension != "sh") {
            continue;
        }
        if text.contains("\r\n") {
            return Err(Mistake::LineEnds(path.clone()));
        }
        if text.starts_with('\u{feff}') {
            return Err(Mistake::ByteOrderMark(path.clone()));
        }
    }
    Ok(())
}

/// Whether a shell or `#!` reads the file. `python3 train.py` accepts any line ends.
fn is_run_as_script(launch: &Launch, path: &str) -> bool {
    let words = launch.args.iter().flat_map(|argument| argument.split_whitespace());
    let mut starts_command = launch.has_shell_launcher();
    for (position, word) in words.enumerate() {
        let word = word.trim_end_matches(';');
        let is_program = starts_command || (position == 0 && word.starts_with("./"));
        if is_program && word.trim_start_matches("./") == path {
            return true;
        }
        let is_option = starts_command && word.starts_with('-');
        starts_command = is_option || is_shell(word) || matches!(word, "source" | "exec" | "&&");
    }
    false
}

fn uses_in(text: &str) -> impl Iterator<Item = (&str, Use)> {
    let is_comment = |line: &&str| ["#", "//"].iter().any(|start| line.trim_start().starts_with(start));
    let lines = text.lines().filter(move |line| !is_comment(line));
    let lines = lines.map(|line| line.split_once(" # ").map_or(line, |(code, _)| code));
    lines.flat_map(|line| line.match_indices("SLOTKEEPER_").filter_map(move |(start, _)| use_at(line, start)))
}

fn use_at(line: &str, start: usize) -> Option<(&str, Use)> {
    let (before, rest) = line.split_at(start);
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    if before.ends_with(is_in_name) {
        return None;
    }
    let (name, after) = rest.split_at(rest.find(|letter| !is_in_name(letter)).unwrap_or(rest.len()));

    // A program can build a name, as in `f"SLOTKEEPER_ROW_{column}"`.
    let is_start_of_name =
        name.ends_with('_') || (!before.ends_with('$') && after.starts_with(['$', '{', '%', '*']));
    if !(name.starts_with(ROW_PREFIX) || name == LINE_VARIABLE) || is_start_of_name {
        return None;
    }

    let has_shell_default =
        before.ends_with("${") && after.trim_start_matches(':').starts_with(['-', '=', '+']);
    let has_further_argument = after.starts_with(['"', '\'']) && after[1..].trim_start().starts_with(',');
    let is_followed_by = |text: &str| after.get(1..).is_some_and(|rest| rest.starts_with(text));
    let kind = if is_followed_by(" in ") {
        Use::Tests
    } else if has_shell_default
        || is_followed_by(") or ")
        || (has_further_argument && before.trim_end_matches(['"', '\'']).ends_with('('))
    {
        Use::ReadsWithDefault
    } else if after.starts_with('=') && !before.ends_with('$') {
        Use::Sets
    } else {
        Use::Reads
    };
    Some((name, kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Name;
    use crate::workload::tables::{Table, TableFormat};

    fn launch(launcher: &str, words: &[&str]) -> Launch {
        let args = words.iter().map(|word| (*word).to_owned()).collect();
        Launch { launcher: Name::new(launcher).unwrap(), args, env: BTreeMap::new() }
    }

    /// The message, or an empty text for a sweep that may run.
    fn refusal(table: &str, words: &[&str]) -> String {
        let table = Table::parse(table.as_bytes(), TableFormat::Csv).ok().map(|table| table.outline());
        let checked = check(&launch("command", words), &Scripts::new(), table.as_ref(), true);
        checked.err().map(|mistake| mistake.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_sweep_on_wrong_values_is_refused() {
        for (table, words, cause) in [
            ("lr\n1", &["sh", "-c", "echo ${SLOTKEEPER_ROW_RATE:-1}"][..], "SLOTKEEPER_ROW_LR is unused"),
            ("small,0.1\nlarge,0.2", &["./train"], "must name the columns"),
            ("small,adam\nlarge,adam", &["./train"], "must name the columns"),
            ("name,rate\na,1\nb,#DIV/0!", &["./train"], "error of a spreadsheet"),
            ("name,rate\na,1\nb,3\nAverage,2", &["./train"], "totals"),
            ("name,kind\n---,---\na,b", &["./train"], "comment or a note"),
            ("rate\n1", &["echo", "$SLOTKEEPER_ROW_RATE"], "only a shell"),
            ("rate\n1", &["sh", "run.sh", "$SLOTKEEPER_ROW_RATE"], "only a shell"),
            ("rate\n1", &["sh", "-c", "train --rate "], "seems to lack one"),
            ("rate\n1", &["train", "--rate={rate}"], "seems to lack one"),
            ("", &["train", "--seed", "$SLOTKEEPER_TASK_INDEX"], "only a shell"),
            ("", &["sh", "-c", "echo $SLOTKEEPER_ROW_RATE"], "has no table"),
        ] {
            assert!(refusal(table, words).contains(cause), "{words:?}: {}", refusal(table, words));
        }
    }

    #[test]
    fn a_correct_sweep_is_accepted() {
        for (table, words) in [
            ("rate\n1", &["sh", "-c", "echo $SLOTKEEPER_ROW_RATE ${SLOTKEEPER_ROW_SEED:-1}"][..]),
            ("rate\n1", &["env", "/bin/bash", "-euo", "pipefail", "-c", "$SLOTKEEPER_ROW_RATE"]),
            ("rate\n1", &["fish", "-c", "echo $SLOTKEEPER_ROW_RATE"]),
            ("rate,name\n1,a", &["./train"]),
            ("", &["python3", "-c", "if 'SLOTKEEPER_ROW_RATE' in env: print(env['SLOTKEEPER_ROW_RATE'])"]),
            ("name,a,b\na,1,8\nb,1,8\nc,2,16\nd,4,32", &["./train"]),
            ("region,2025\nnorth,1", &["printenv", "SLOTKEEPER_ROW_REGION"]),
            ("", &["sh", "-c", "echo ${SLOTKEEPER_ROW_RATE:-1}"]),
            ("", &["sh", "-c", "slotkeeper submit --each-row t.csv -- printenv SLOTKEEPER_ROW_RATE"]),
        ] {
            assert_eq!(refusal(table, words), "", "{words:?}");
        }
    }

    #[test]
    fn line_ends_and_directives_matter_only_in_what_a_shell_runs() {
        for (words, text, is_refused) in [
            (&["bash", "-e", "job"][..], "echo\r\n", true),
            (&["./job"], "\u{feff}#!/bin/sh\n", true),
            (&["sh", "-c", "./job 1"], "#!/bin/sh\n#SBATCH --array=1-3\n", true),
            (&["python3", "job"], "#!/usr/bin/env python3\r\n", false),
            (&["sh", "-c", "wc job"], "a,b\r\n", false),
        ] {
            let scripts = Scripts::from([("job".to_owned(), text.to_owned())]);
            assert_eq!(check_command(&launch("command", words), &scripts).is_err(), is_refused, "{words:?}");
        }
    }

    #[test]
    fn words_that_a_shell_would_drop_are_refused() {
        let checked = |launcher, words| check_command(&launch(launcher, words), &Scripts::new());
        assert_eq!(checked("sh", &["python3 t.py", "--epochs", "3"]), Err(Mistake::DroppedWords));
        assert_eq!(checked("python", &["t.py", "3\r"]), Err(Mistake::CarriageReturn));
        assert_eq!(checked("sh", &["ls $0", "a"]), Ok(()));
        assert_eq!(checked("sh", &["ls", "a"]), Ok(()));
        assert_eq!(checked("echo", &["a b", "c"]), Ok(()));
    }

    #[test]
    fn a_read_is_told_from_a_default_an_assignment_and_a_comment() {
        for (text, meant) in [
            ("train --rate=$SLOTKEEPER_ROW_RATE", Some(Use::Reads)),
            ("echo ${SLOTKEEPER_ROW_RATE}x ", Some(Use::Reads)),
            ("echo $SLOTKEEPER_ROW_RATE=1", Some(Use::Reads)),
            ("echo $SLOTKEEPER_ROW_RATE$OTHER", Some(Use::Reads)),
            ("f(os.environ['SLOTKEEPER_ROW_RATE'], 1)", Some(Use::Reads)),
            ("os.getenv(\"SLOTKEEPER_ROW_RATE\")", Some(Use::Reads)),
            ("os.getenv(\"SLOTKEEPER_ROW_RATE\", 1)", Some(Use::ReadsWithDefault)),
            ("echo ${SLOTKEEPER_ROW_RATE:-1}", Some(Use::ReadsWithDefault)),
            ("export SLOTKEEPER_ROW_RATE=1", Some(Use::Sets)),
            ("  # reads SLOTKEEPER_ROW_RATE", None),
            ("x = 1  # not SLOTKEEPER_ROW_RATE", None),
            ("environ[f'SLOTKEEPER_ROW_{name}'], 'SLOTKEEPER_ROW_RATE%d' % 1", None),
            ("echo $SLOTKEEPER_TASK_INDEX", None),
        ] {
            let meant = Vec::from_iter(meant.map(|kind| ("SLOTKEEPER_ROW_RATE", kind)));
            assert_eq!(uses_in(text).collect::<Vec<_>>(), meant, "{text}");
        }
    }
}

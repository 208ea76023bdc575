//! Reads options as GNU's `getopt_long` does. Scripts rely on its abbreviations and on later options
//! replacing earlier ones, also across directives, variables and the command line.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::str::FromStr;

use slotkeeper_base::terminal::printable;

use super::say;
use crate::failure::{Failure, FailureKind};
use slotkeeper_slurm_daemon::{hostlist, variable};

/// The options of a command. Each text lists words such as `time,t=`: the name, a letter, and `=` for a value
/// or `?` for an optional one. Further names follow `/`.
pub(super) struct Grammar {
    pub(super) supported: &'static [&'static str],
    /// They do not change the result, and get a warning.
    pub(super) ignored: &'static [&'static str],
    pub(super) refused: &'static [&'static str],
    /// Whether the first word that is no option begins a command.
    pub(super) ends_at_command: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Support {
    Supported,
    Ignored,
    Refused,
}

/// One option of a `Grammar`.
#[derive(Clone, Copy)]
struct Known {
    names: &'static str,
    letter: Option<char>,
    needs_value: bool,
    takes_value: bool,
    support: Support,
}

impl Known {
    /// Reads one word of a `Grammar`.
    fn parse(word: &'static str, support: Support) -> Self {
        let bare = word.trim_end_matches(['=', '?']);
        let (names, letter) = bare.split_once(',').unwrap_or((bare, ""));
        let letter = letter.chars().next();
        Self { names, letter, needs_value: word.ends_with('='), takes_value: bare != word, support }
    }

    fn name(self) -> &'static str {
        self.names.split('/').next().unwrap_or_default()
    }
}

/// The options in the order of their precedence, lowest first, and the other words.
#[derive(Debug, Clone, Default)]
pub(super) struct ParsedOptions {
    values: Vec<(&'static str, String)>,
    ignored: BTreeSet<&'static str>,
    /// The flags that a variable such as `SBATCH_WAIT=0` turns off.
    turned_off: Vec<&'static str>,
    has_single_values: bool,
    pub(super) words: Vec<String>,
}

impl Grammar {
    fn known(&self) -> impl Iterator<Item = Known> {
        let lists = [
            (self.supported, Support::Supported),
            (self.ignored, Support::Ignored),
            (self.refused, Support::Refused),
        ];
        lists.into_iter().flat_map(|(lists, support)| {
            lists.iter().flat_map(|list| list.split_whitespace()).map(move |word| Known::parse(word, support))
        })
    }

    #[cfg(test)]
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.known().map(Known::name)
    }

    pub(super) fn describe(&self) -> String {
        let section = |(title, support): (&str, Support)| {
            let shown = |known: Known| {
                let letter = known.letter.map(|letter| format!(", -{letter}")).unwrap_or_default();
                format!("  --{}{letter}\n", known.name())
            };
            let lines: String = self.known().filter(|known| known.support == support).map(shown).collect();
            if lines.is_empty() { lines } else { format!("{title}:\n{lines}") }
        };
        [("Options", Support::Supported), ("Ignored", Support::Ignored)].map(section).concat()
    }

    /// Finds an option by its full name, or by an abbreviation that fits only this option.
    fn by_name(&self, name: &str) -> Result<Known, Failure> {
        let exact = self.known().find(|known| known.names.split('/').any(|own| own == name));
        let mut abbreviated =
            self.known().filter(|known| known.names.split('/').any(|own| own.starts_with(name)));
        match (exact, abbreviated.next(), abbreviated.next()) {
            (Some(known), ..) | (None, Some(known), None) => Ok(known),
            (None, Some(_), Some(_)) => Err(Failure::usage(format!("option '--{name}' is ambiguous"))),
            (None, None, _) => Err(Failure::usage(format!("unrecognized option '--{}'", printable(name)))),
        }
    }

    fn by_letter(&self, letter: char) -> Result<Known, Failure> {
        let unknown = || Failure::usage(format!("unrecognized option '-{}'", letter.escape_debug()));
        self.known().find(|known| known.letter == Some(letter)).ok_or_else(unknown)
    }

    pub(super) fn parse(&self, arguments: &[String]) -> Result<ParsedOptions, Failure> {
        let mut given = ParsedOptions::default();
        let mut rest = arguments.iter();
        while let Some(word) = rest.next() {
            if word == "--" {
                break;
            } else if let Some(long) = word.strip_prefix("--") {
                let (name, value) = match long.split_once('=') {
                    Some((name, value)) => (name, Some(value)),
                    None => (long, None),
                };
                given.add(self.by_name(name)?, value, &mut rest)?;
            } else if word.len() > 1 && word.starts_with('-') {
                self.parse_letters(&word[1..], &mut given, &mut rest)?;
            } else {
                given.words.push(word.clone());
                if self.ends_at_command {
                    break;
                }
            }
        }
        given.words.extend(rest.cloned());
        Ok(given)
    }

    /// Reads a group of short options, such as `Hlt5`. A letter that takes a value ends the group.
    fn parse_letters(
        &self,
        letters: &str,
        given: &mut ParsedOptions,
        rest: &mut std::slice::Iter<'_, String>,
    ) -> Result<(), Failure> {
        for (at, letter) in letters.char_indices() {
            let known = self.by_letter(letter)?;
            if known.takes_value {
                let attached = &letters[at + letter.len_utf8()..];
                let value = if attached.is_empty() { None } else { Some(attached) };
                return given.add(known, value, rest);
            }
            given.add(known, None, rest)?;
        }
        Ok(())
    }

    /// Reads the variables `PREFIX_NAME`. `names` has words such as `TIMELIMIT=time`, or only the option.
    pub(super) fn parse_variables(&self, prefix: &str, names: &str) -> Result<ParsedOptions, Failure> {
        let mut given = ParsedOptions::default();
        for word in names.split_whitespace() {
            let (suffix, name) = word.split_once('=').unwrap_or((word, word));
            let Some(value) = variable(&format!("{prefix}_{}", suffix.to_uppercase().replace('-', "_")))
            else {
                continue;
            };
            let known = self.by_name(name)?;

            // As in Slurm, only `yes` and a number other than 0 set a flag.
            let is_on =
                value.eq_ignore_ascii_case("yes") || value.parse().is_ok_and(|number: i64| number != 0);
            if !known.takes_value && !is_on {
                given.turned_off.push(known.name());
                continue;
            }
            given.add(known, known.takes_value.then_some(value.as_str()), &mut [].iter())?;
        }
        Ok(given)
    }
}

impl ParsedOptions {
    /// Records one option. If it needs a value and has none, it takes the next word of `rest`.
    fn add(
        &mut self,
        known: Known,
        value: Option<&str>,
        rest: &mut std::slice::Iter<'_, String>,
    ) -> Result<(), Failure> {
        let name = known.name();
        if known.support == Support::Refused {
            return Err(unsupported(&format!("--{name}{}", substitute_for(name))));
        }

        let value = match value {
            Some(_) if !known.takes_value => {
                return Err(Failure::usage(format!("option '--{name}' takes no value")));
            }
            None if known.needs_value => rest
                .next()
                .ok_or_else(|| Failure::usage(format!("option '--{name}' requires a value")))?
                .as_str(),
            value => value.unwrap_or_default(),
        };
        if name == "clusters" {
            check_clusters(value)?;
        }

        // Snakemake and Open MPI pass these on every call, and they ask for what happens anyway.
        let is_quiet = name == "cpu-bind" && matches!(value, "q" | "quiet" | "no" | "none");
        if known.support == Support::Ignored && !is_quiet {
            self.ignored.insert(name);
        }
        self.values.push((name, value.to_owned()));
        Ok(())
    }

    /// The options of both, with `later` taking precedence, and the words of `later`.
    pub(super) fn then(mut self, later: Self) -> Self {
        self.values.retain(|(name, _)| !later.turned_off.contains(name));
        self.values.extend(later.values);
        self.ignored.extend(later.ignored);
        Self { words: later.words, ..self }
    }

    /// Warns only on a terminal, because some clients read the job's id from both streams together.
    pub(super) fn warn_of_ignored(&self) {
        if !self.ignored.is_empty() && std::io::stderr().is_terminal() {
            let names: Vec<_> = self.ignored.iter().map(|name| format!("--{name}")).collect();
            say(&format!("warning: Slotkeeper ignores {}", names.join(", ")));
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether a list is given, and has no item.
    pub(super) fn is_empty(&self, name: &str) -> bool {
        self.get(name).is_some_and(|list| list.chars().all(|letter| letter == ',' || letter.is_whitespace()))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.last_of(&[name]).map(|(_, value)| value)
    }

    /// Of options that exclude each other, the one that counts.
    pub(super) fn last_of(&self, names: &[&str]) -> Option<(&'static str, &str)> {
        self.values
            .iter()
            .rev()
            .find(|(name, _)| names.contains(name))
            .map(|(name, value)| (*name, value.as_str()))
    }

    /// Makes the last value of an option its only item, commas included, as `scancel` does.
    pub(super) fn with_single_values(self) -> Self {
        Self { has_single_values: true, ..self }
    }

    /// The items of every occurrence of a list with commas.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        if self.has_single_values {
            return self.get(name).map(str::to_owned).into_iter().collect();
        }

        let lists = self.values.iter().filter(|(own, _)| *own == name);
        lists.flat_map(|(_, list)| hostlist::split(list)).map(str::to_owned).collect()
    }

    pub(super) fn read<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        self.get(name).map(|text| parse(text).ok_or_else(|| invalid(name, text))).transpose()
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        self.read(name, |text| text.parse().ok())
    }

    /// A number from 1 to a million, so that products of two cannot overflow unnoticed.
    pub(super) fn count(&self, name: &str) -> Result<Option<u32>, Failure> {
        self.read(name, count)
    }
}

/// The list of `--clusters` must include this cluster.
fn check_clusters(list: &str) -> Result<(), Failure> {
    if list.split(',').any(|cluster| ["slotkeeper", "all", "-1"].contains(&cluster)) {
        return Ok(());
    }
    Err(super::refused(format!("--clusters: there is no cluster '{}'", printable(list)))
        .with_hint("leave it out; `slotkeeper contexts use` chooses the cluster"))
}

fn substitute_for(option: &str) -> &'static str {
    match option {
        "multi-prog" => "; run a script that chooses its program by $SLURM_PROCID",
        "bcast" => "; put the program on the shared file system",
        "prolog" | "epilog" | "task-prolog" | "task-epilog" => "; call it from the script, or from a wrapper",
        "het-group" => "; start one step for each group, with --nodelist",
        "core-spec" | "thread-spec" => "; give --exclusive",
        "gpus-per-socket" => "; give --gpus-per-node",
        _ => "",
    }
}

pub(super) fn count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| (1..=1_000_000).contains(count))
}

pub(super) fn invalid(name: &str, value: &str) -> Failure {
    Failure::usage(format!("invalid value \"{}\" for --{name}", printable(value)))
}

pub(super) fn unsupported(what: &str) -> Failure {
    let refusal = super::refused(format!("Slotkeeper does not support {}", printable(what)));
    Failure { kind: FailureKind::Unsupported, ..refusal }.with_hint("docs/guides/slurm.md lists what works")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRAMMAR: Grammar = Grammar {
        supported: &["time,t= time-min= jobs/job,j= hold,H label,l kill,K?"],
        ignored: &["mail-type="],
        refused: &["begin,b="],
        ends_at_command: true,
    };

    fn parse(line: &str) -> Result<ParsedOptions, Failure> {
        GRAMMAR.parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn letters_combine_names_abbreviate_and_the_command_keeps_its_options() {
        let given = parse("-Hlt5 --time 7 --jo=1,2_[3,4] -j 9 -K --mail-t=END cmd -t 1").unwrap();
        assert_eq!((given.get("time"), given.has("hold"), given.get("kill")), (Some("7"), true, Some("")));
        assert_eq!(given.list("jobs"), ["1", "2_[3,4]", "9"]);
        assert_eq!((given.words.join(" "), given.ignored.len()), ("cmd -t 1".to_owned(), 1));
    }

    #[test]
    fn each_mistake_names_its_option() {
        for (line, said) in [
            ("--tim=1", "'--tim' is ambiguous"),
            ("--nope", "unrecognized option '--nope'"),
            ("-é", "unrecognized option '-é'"),
            ("-t", "'--time' requires a value"),
            ("--hold=1", "takes no value"),
            ("-b now", "does not support --begin"),
        ] {
            assert!(parse(line).unwrap_err().message.contains(said), "{line}");
        }
    }

    #[test]
    fn only_a_refused_option_is_unsupported() {
        assert!(parse("-b now").unwrap_err().is_unsupported());
        assert!(!parse("--nope").unwrap_err().is_unsupported());
    }
}

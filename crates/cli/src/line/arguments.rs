//! Rules for all flags and environment variables, applied to the whole command tree before it parses.
//!
//! - A path may begin with `~`.
//! - `ls` stands for `list`, and `describe` for `get` where it is no verb of its own.
//! - A choice such as `json` may be in any case.
//! - An empty variable counts as unset, so it does not hide the value in a configuration file.
//! - A variable that is one edit away from a known one gets a warning.

use std::any::TypeId;
use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, Resettable, TypedValueParser as _};
use clap::{Arg, Command};
use slotkeeper_server::values;

use crate::output::printer::Printer;
use crate::values::is_one_edit_apart;

const PREFIX: &str = "SLOTKEEPER_";
/// Variables that the client reads, and that no flag stands for.
const CLIENT_VARIABLES: [&str; 3] = ["SLOTKEEPER_TOKEN", "SLOTKEEPER_TLS_CA_PEM", "SLOTKEEPER_CONTEXT"];

/// Warns of variables in the environment that were probably meant for this program.
pub(crate) fn warn_of_misspelled_variables(grammar: &Command, printer: Printer) {
    let known = variables(grammar);
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if let Some(meant) = misspelled(&name, &known) {
            printer.talk(&format!("warning: {name} is not read; did you mean {meant}?"));
        }
    }
}

/// Whether `grammar` is enough to tell that no variable in the environment is misspelled.
pub(super) fn knows_all_variables(grammar: &Command) -> bool {
    let known = variables(grammar);
    let mut names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.all(|name| {
        !name.starts_with(PREFIX) || known.contains(&name) || CLIENT_VARIABLES.contains(&name.as_str())
    })
}

pub(super) fn with_rules(command: Command) -> Command {
    let command = if command.get_name() == "list" { command.visible_alias("ls") } else { command };
    let has_describe = command.find_subcommand("describe").is_some();
    let describing = |verb: Command| {
        if verb.get_name() == "get" && !has_describe { verb.visible_alias("describe") } else { verb }
    };
    command.mut_args(argument_with_rules).mut_subcommands(|verb| with_rules(describing(verb)))
}

pub(crate) fn argument_with_rules(mut argument: Arg) -> Arg {
    if !argument.get_action().takes_values() {
        return argument;
    }
    if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        argument = argument.value_parser(PathBufValueParser::new().try_map(values::path));
    }
    let value = argument.get_env().and_then(std::env::var_os);
    if value.is_some_and(|value| value.to_string_lossy().trim().is_empty()) {
        argument = argument.env(Resettable::Reset);
    }
    argument.ignore_case(true)
}

fn variables(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(|argument| Some(argument.get_env()?.to_str()?.to_owned()));
    own.chain(command.get_subcommands().flat_map(variables)).collect()
}

/// The known variable that `name` nearly is. Other names with the prefix are set by hooks and by Kubernetes.
fn misspelled<'a>(name: &str, known: &'a BTreeSet<String>) -> Option<&'a String> {
    if !name.starts_with(PREFIX) || known.contains(name) {
        return None;
    }
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_uppercase();
    known.iter().find(|known| plain(known) == plain(name) || is_one_edit_apart(&plain(known), &plain(name)))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::Line;
    use super::*;

    #[test]
    fn only_a_near_miss_of_a_variable_is_reported() {
        let known = variables(&Line::command());
        let meant = |name| misspelled(name, &known).map(String::as_str);
        assert_eq!(meant("SLOTKEEPER_SERVER"), Some("SLOTKEEPER_SERVERS"));
        assert_eq!(meant("SLOTKEEPER_DATADIR"), Some("SLOTKEEPER_DATA_DIR"));
        for name in
            ["SLOTKEEPER_SERVERS", "SLOTKEEPER_JOB_ID", "SLOTKEEPER_PORT", "SLOTKEEPER_SERVICE_HOST", "HOME"]
        {
            assert_eq!(meant(name), None, "{name}");
        }
    }
}

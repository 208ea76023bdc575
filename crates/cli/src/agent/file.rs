//! The configuration file of `slotkeeper agent`.
//!
//! Each top-level key stands for the flag of the same name and goes through that flag's parser, so the two
//! cannot differ. Flags override the environment, which overrides the file. `[launchers]` exists only here.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command, CommandFactory as _, FromArgMatches as _};
use serde::Deserialize;
use slotkeeper_agent::Launcher;
use slotkeeper_api::ids::Name;
use slotkeeper_api::units::DurationText;
use slotkeeper_server::{text_file, values};
use toml::{Spanned, Table, Value};

use crate::failure::Failure;
use crate::line::Line;
use crate::output::printer::{Output, Printer};
use crate::values::is_one_edit_apart;

/// An empty list reads like "no queue", and would mean "every queue".
const NO_QUEUES: &str = "`queues` is empty; name a queue, or leave the key out to serve all";
const LAUNCHERS: &str = "launchers";
/// The options of all verbs that matter to an agent.
const GLOBAL_KEYS: [&str; 4] = ["servers", "timeout", "token_file", "tls_ca"];

#[derive(Deserialize)]
struct Tables {
    #[serde(default)]
    launchers: BTreeMap<Name, LauncherKeys>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LauncherKeys {
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    any_command: bool,
    /// Whether it runs [Flink](../flink/clusters.md), from `flink_home` or from `images`.
    #[serde(default)]
    flink: bool,
    queues: Option<Vec<slotkeeper_api::ids::QueueName>>,
    #[serde(default)]
    token: bool,
    #[serde(default)]
    env_allowed: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, Value>,
    stop_grace: Option<DurationText>,
    stop_grace_max: Option<DurationText>,
    #[serde(default)]
    stop_first: bool,
    /// The Unix user that all its processes share, as a name or `UID:GID`. By default, the agent's options
    /// [choose the user](../operating/workers.md#users).
    user: Option<String>,
    #[serde(default)]
    as_owner: bool,
    #[serde(default)]
    env_files: BTreeMap<String, std::path::PathBuf>,
    pids_max: Option<std::num::NonZeroU32>,
    #[serde(default)]
    exec: bool,
    #[serde(default)]
    images: Vec<String>,
    #[serde(default)]
    images_only: bool,
    #[serde(default)]
    use_entrypoint: bool,
    #[serde(default)]
    mounts: Vec<String>,
    registry_auth_file: Option<std::path::PathBuf>,
    registry_ca_file: Option<std::path::PathBuf>,
    #[serde(default)]
    insecure_registries: Vec<String>,
}

/// The content of a file.
#[derive(Debug)]
struct File {
    /// By the id of their option.
    flags: BTreeMap<String, Vec<String>>,
    launchers: BTreeMap<Name, Launcher>,
}

/// This process's command line, completed by the file at `path`, and the launchers of that file.
pub(crate) fn read(path: &Path) -> Result<(Line, BTreeMap<Name, Launcher>), Failure> {
    let invalid = |problem: String| Failure::usage(format!("the file `{}`: {problem}", path.display()));
    let text = text_file::read(path).map_err(invalid)?;
    let file = parse(&text).map_err(invalid)?;
    for (name, launcher) in &file.launchers {
        for variable in launcher.env.iter().filter_map(|(variable, value)| unexpanded(variable, value)) {
            Printer::new(Output::Table).talk(&format!(
                "warning: launcher `{name}`: `${variable}` in `env` is not expanded; \
                 write out its whole value"
            ));
        }
    }
    let line = complete(std::env::args_os().collect(), file.flags).map_err(|error| invalid(cause(&error)))?;
    Ok((line, file.launchers))
}

/// The variable that `value` names as a shell would: `name` itself, or `HOME`.
fn unexpanded<'a>(name: &'a str, value: &str) -> Option<&'a str> {
    [name, "HOME"]
        .into_iter()
        .find(|name| value.contains(&format!("${name}")) || value.contains(&format!("${{{name}}}")))
}

fn complete(mut given: Vec<OsString>, flags: BTreeMap<String, Vec<String>>) -> Result<Line, clap::Error> {
    let matches = Line::command().try_get_matches_from(&given)?;
    let agent = matches.subcommand().map_or(&matches, |(_, agent)| agent);
    let unset = flags
        .into_iter()
        .filter(|(id, _)| agent.value_source(id).is_none_or(|source| source == ValueSource::DefaultValue));
    given.extend(unset.flat_map(|(_, flags)| flags).map(OsString::from));
    Line::from_arg_matches(&Line::command().try_get_matches_from(given)?)
}

fn parse(text: &str) -> Result<File, String> {
    let command = Line::command();
    let global = command.get_arguments().filter(|option| GLOBAL_KEYS.contains(&option.get_id().as_str()));
    let own = command.find_subcommand("agent").into_iter().flat_map(Command::get_arguments);
    let options: Vec<&Arg> =
        own.filter(|option| !["config", "check"].contains(&option.get_id().as_str())).chain(global).collect();
    let keys: BTreeMap<Spanned<String>, Value> = text_file::from_toml(text)?;
    let mut flags = BTreeMap::new();
    for (key, value) in keys.iter().filter(|(key, _)| key.get_ref() != LAUNCHERS) {
        let line = text[..key.span().start].matches('\n').count() + 1;
        let at_key =
            |problem: String| text_file::printable(&format!("line {line}: `{}`: {problem}", key.get_ref()));
        let option = option_of(key.get_ref(), &options).map_err(at_key)?;
        // TOML puts every key below `[labels]` into that table.
        let mut inner =
            value.as_table().filter(|_| option.get_id() == "labels").into_iter().flat_map(Table::keys);
        if let Some(misplaced) = inner.find(|key| *key != "id" && option_of(key, &options).is_ok()) {
            return Err(at_key(format!(
                "`{misplaced}` is an option; move it above `[labels]`, or write the labels as a list"
            )));
        }
        if flags.insert(option.get_id().to_string(), flags_of(option, value).map_err(at_key)?).is_some() {
            return Err(at_key("this option is given twice".to_owned()));
        }
    }
    let tables: Tables = text_file::from_toml(text)?;
    let launchers = tables.launchers.into_iter().map(|(name, keys)| {
        let launcher = launcher(keys).map_err(|problem| format!("launcher `{name}`: {problem}"))?;
        Ok((name, launcher))
    });
    Ok(File { flags, launchers: launchers.collect::<Result<_, String>>()? })
}

fn option_of<'a>(key: &str, options: &[&'a Arg]) -> Result<&'a Arg, String> {
    let is_named =
        |option: &&Arg| option.get_id() == key || option.get_long() == Some(&key.replace('_', "-"));
    options.iter().copied().find(is_named).ok_or_else(|| {
        let known: Vec<&str> =
            options.iter().map(|option| option.get_id().as_str()).chain([LAUNCHERS]).collect();
        match known.iter().find(|known| {
            is_one_edit_apart(known, &key.to_ascii_lowercase()) || known.eq_ignore_ascii_case(key)
        }) {
            Some(meant) => format!("unknown key; did you mean `{meant}`?"),
            None => format!("unknown key; the keys are {}", known.join(", ")),
        }
    })
}

/// The flags that say what `value` says, checked by the option's own parser.
fn flags_of(option: &Arg, value: &Value) -> Result<Vec<String>, String> {
    let takes_several = matches!(option.get_action(), ArgAction::Append);
    let is_profile = option.get_id().as_str().ends_with("_profile");
    let texts = match value {
        Value::Array(items) if items.is_empty() && option.get_id() == "queues" => {
            return Err(NO_QUEUES.to_owned());
        }
        Value::Array(items) if takes_several => items.iter().map(text_of).collect::<Result<_, _>>()?,
        Value::Table(table) if option.get_id() == "labels" => pairs(table)?,
        Value::Table(table) if option.get_id() == "devices" => {
            table.iter().map(device_ids).collect::<Result<_, _>>()?
        }
        Value::Table(table) if is_profile => vec![pairs(table)?.join(",")],
        value => vec![text_of(value)?],
    };
    if !option.get_action().takes_values() {
        let is_set = value.as_bool().ok_or("it is `true` or `false`")?;
        return Ok(Vec::from_iter(is_set.then(|| format!("--{}", option.get_long().unwrap_or_default()))));
    }
    let alone = Arg::new("value").long("value").value_parser(option.get_value_parser().clone());
    let alone = alone.value_delimiter(option.get_value_delimiter()).ignore_case(true);
    let mut check = Command::new("agent").no_binary_name(true).arg(alone);
    for text in &texts {
        check.try_get_matches_from_mut([format!("--value={text}")]).map_err(|error| cause(&error))?;
    }
    Ok(texts.iter().map(|text| format!("--{}={text}", option.get_long().unwrap_or_default())).collect())
}

fn text_of(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        Value::Boolean(truth) => Ok(truth.to_string()),
        other => Err(format!("expected a text or a number, found the {} `{other}`", other.type_str())),
    }
}

/// `KIND=ID,ID` for an entry of the table of devices.
fn device_ids((kind, ids): (&String, &Value)) -> Result<String, String> {
    let ids = ids.as_array().ok_or_else(|| format!("`{kind}` is a list of ids, for example `[0, 1]`"))?;
    Ok(format!("{kind}={}", ids.iter().map(text_of).collect::<Result<Vec<_>, _>>()?.join(",")))
}

/// `KEY=VALUE` for each entry of a table of labels or amounts.
fn pairs(table: &Table) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for (key, value) in table {
        match value {
            Value::Table(extended) if key == "extended_resources" => all.extend(pairs(extended)?),
            Value::Table(_) => return Err(format!("`{key}` is a table; put a key with a dot in quotes")),
            // As a number, the label 1.10 would become 1.1.
            Value::Float(_) if !key.to_ascii_lowercase().starts_with("cpu") => {
                return Err(format!("put the value of `{key}` in quotes"));
            }
            value => match text_of(value)? {
                _ if key.contains([',', '=']) => {
                    return Err(format!("`{key}`: a key cannot contain a comma or `=`"));
                }
                text if text.contains(',') => {
                    let quote = ['"', '\''].into_iter().find(|quote| !text.contains(*quote));
                    let quote =
                        quote.ok_or_else(|| format!("`{key}` has a comma and both kinds of quotes"))?;
                    all.push(format!("{key}={quote}{text}{quote}"));
                }
                text => all.push(format!("{key}={text}")),
            },
        }
    }
    Ok(all)
}

/// What is wrong with a value, without clap's words about flags.
fn cause(error: &clap::Error) -> String {
    error.source().map_or_else(
        || {
            let text = error.render().to_string();
            let lines: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
            lines.join(" ").trim_start_matches("error: ").replace(" for '--value <value>'", "")
        },
        ToString::to_string,
    )
}

fn launcher(mut keys: LauncherKeys) -> Result<Launcher, String> {
    if [!keys.command.is_empty(), keys.flink, keys.any_command].iter().filter(|is_set| **is_set).count() != 1
    {
        return Err("it needs either a `command` or `flink = true` or `any_command = true`".to_owned());
    }
    if keys.any_command && !keys.env_allowed.is_empty() {
        return Err("`any_command` allows every variable, so it takes no `env_allowed`".to_owned());
    }
    if keys.queues.as_ref().is_some_and(Vec::is_empty) {
        return Err(NO_QUEUES.to_owned());
    }
    if let Some(program) = keys.command.first_mut() {
        *program = values::path(program.as_str().into())?.to_string_lossy().into_owned();
    }
    let mut launcher = Launcher::new(keys.command);
    (launcher.queues, launcher.token, launcher.is_flink) =
        (keys.queues.unwrap_or_default(), keys.token, keys.flink);
    launcher.any_command = keys.any_command;
    launcher.env_allowed = keys.env_allowed;
    for (name, value) in keys.env {
        // As a number, 1.10 would become 1.1.
        let text = text_of(&value).ok().filter(|_| !value.is_float());
        let quoted = || text_file::printable(&format!("put the value of `{name}` in `env` in quotes"));
        let text = text.ok_or_else(quoted)?;
        launcher.env.insert(name, text);
    }
    (launcher.user, launcher.pids_max) = (keys.user, keys.pids_max);
    for (name, path) in keys.env_files {
        launcher.env_files.insert(name, values::path(path)?);
    }
    launcher.stop_grace =
        keys.stop_grace.map_or(launcher.stop_grace, |grace| Duration::from_millis(grace.ms));
    launcher.stop_grace_max =
        keys.stop_grace_max.map_or(launcher.stop_grace_max, |grace| Duration::from_millis(grace.ms));
    launcher.stop_first = keys.stop_first;
    launcher.as_owner = keys.as_owner;
    launcher.exec = keys.exec;
    launcher.images = keys.images;
    launcher.use_entrypoint = keys.use_entrypoint;
    launcher.images_only = keys.images_only;
    launcher.mounts = keys.mounts;
    launcher.registry_auth_file = keys.registry_auth_file.map(values::path).transpose()?;
    launcher.registry_ca_file = keys.registry_ca_file.map(values::path).transpose()?;
    launcher.insecure_registries = keys.insecure_registries;
    Ok(launcher)
}

#[cfg(fuzzing)]
pub(crate) fn is_valid(text: &str) -> bool {
    parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(flags: &[&str], file: &str) -> String {
        let given = ["slotkeeper", "agent"].iter().chain(flags).map(OsString::from).collect();
        format!("{:?}", complete(given, parse(file).unwrap().flags).unwrap())
    }

    #[test]
    fn keys_mean_what_their_flags_mean_and_a_flag_wins() {
        let file = "servers = ['a:1', 'b:2']\nslots = 4\nid = 'from-file'\nhook-timeout = '1 min'\non_stop = 'true'\n\
                    total_profile = { cpu = 1.5, heap = '1g', extended_resources = { gpu = 2 } }\n[labels]\nzone = 'a'";
        // The developer may have exported this variable, which wins over the file.
        let exported = std::env::var("SLOTKEEPER_SERVERS").ok().filter(|servers| !servers.is_empty());
        let servers = format!("--servers={}", exported.as_deref().unwrap_or("a:1,b:2"));
        let flags = [
            "--id=given",
            "--on-start=true",
            &servers,
            "--slots=4",
            "--hook-timeout=60s",
            "--on-stop=true",
            "--total-profile=cpu=1.5,heap=1GiB,gpu=2",
            "--label=zone=a",
        ];
        assert_eq!(line(&flags[..2], file), line(&flags, ""));
    }

    #[test]
    fn a_launcher_has_its_keys() {
        let file =
            "[launchers.nap]\ncommand = ['sleep']\nenv_allowed = ['A*']\nstop_grace = '2 s'\nenv.TZ = 'UTC'";
        let (name, launcher) = parse(file).unwrap().launchers.pop_first().unwrap();
        assert_eq!((name.as_str(), launcher.stop_grace), ("nap", Duration::from_secs(2)));
        assert_eq!(
            [&launcher.command[0], &launcher.env_allowed[0], &launcher.env["TZ"]],
            ["sleep", "A*", "UTC"]
        );
    }

    #[test]
    fn a_variable_may_be_a_whole_number_and_is_not_expanded() {
        let of = |env: &str| parse(&format!("[launchers.a]\ncommand = ['x']\nenv = {{ {env} }}"));
        let (_, launcher) = of("THREADS = 4, DEBUG = true").unwrap().launchers.pop_first().unwrap();
        assert_eq!([&launcher.env["THREADS"], &launcher.env["DEBUG"]], ["4", "true"]);
        assert!(of("VERSION = 1.10").unwrap_err().contains("in quotes"));
        let found = ["/opt/bin:$PATH", "${HOME}/bin", "/opt/$1"].map(|value| unexpanded("PATH", value));
        assert_eq!(found, [Some("PATH"), Some("HOME"), None]);
    }

    #[test]
    fn a_mistake_is_refused_with_its_line_and_key() {
        for (file, start, cause) in [
            ("id = 'a'\nslot = 4", "line 2: `slot`", "did you mean `slots`"),
            ("\n\nslots = 0", "line 3: `slots`", "1..=1024"),
            ("hook_timeout = 'soon'", "line 1: `hook_timeout`", "soon"),
            ("isolation = 'strong'", "line 1: `isolation`", "auto"),
            ("on_start = ['a', 'b']", "line 1: `on_start`", "array"),
            ("labels = { version = 1.10 }", "line 1: `labels`", "quotes"),
            ("[labels]\nzone = 'a'\nslots = 4", "line 1: `labels`", "move it above"),
            ("labels = { 'a,b' = 'c' }", "line 1: `labels`", "comma"),
            ("[launcher.a]\ncommand = ['x']", "line 1: `launcher`", "`launchers`"),
            ("[launchers.a]\ncommand = ['x']\nslots = 1", "line 3: `launchers.a", "slots"),
            ("[launchers.a]\ncommand = 'sleep 1'", "line 2: `launchers.a.command`", "expected"),
        ] {
            let problem = parse(file).unwrap_err();
            assert!(problem.starts_with(start) && problem.contains(cause), "{file}: {problem}");
        }
    }
}

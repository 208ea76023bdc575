//! `docs/reference/configuration.md` lists every option of the server. `tests/regenerate` rewrites it.

use clap::{Arg, Args as _, Command};
use slotkeeper_server::{SecurityOptions, ServerOptions, text_file};

const INTRODUCTION: &str = "# Server configuration

`tests/regenerate` generates this page from the options of `slotkeeper server`.

Each option is a flag, an environment variable and a key of the TOML file that `--config` or `SLOTKEEPER_CONFIG` names.
A flag overrides the variable, which overrides the file. An empty variable counts as unset, and an unknown key is an error.
[cli.md](cli.md#input) has the syntax of sizes, durations, paths and log filters. `slotkeeper config check` takes the same options, checks them and prints the result. Settings that change while the cluster runs are
in [settings.md](settings.md).

The file can also have a table `[providers.NAME]` for each provider of pools. These tables have no flags or variables, and
[files.md](files.md#providers) lists their keys. [store.md](../operating/store.md#set-up) has the options `store`, `store_size` and `store_retention`.
The keys `notify_url`, `notify_secret_file` and `notify_command` name the [receiver of notifications](../guides/notifications.md#setting-up-a-receiver). They have no flags or variables either.

```toml
data_dir = \"/var/lib/slotkeeper\"
api_addr = \"10.0.0.1:7400\"
peer_addr = \"10.0.0.1:7401\"
initial_cluster = [\"10.0.0.1:7401\", \"10.0.0.2:7401\", \"10.0.0.3:7401\"]
free_space_floor = \"1GiB\"
```

| Key | Flag and variable | Value | Default | Meaning |
|---|---|---|---|---|
";

fn row(option: &Arg) -> String {
    let key = option.get_id();
    let file = format!("{key} = {{}}");
    let unknown = text_file::from_toml::<SecurityOptions>(&file)
        .and_then(|_| text_file::from_toml::<ServerOptions>(&file))
        .unwrap_err();
    assert!(!unknown.contains("unknown field"), "`{key}` is a flag but no key of the file");
    let help = option.get_help().unwrap().to_string();
    let (meaning, default) = help.split_once(" [default: ").unwrap_or((&help, "none]"));
    let choices: Vec<_> =
        option.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    let value = if choices.is_empty() {
        option.get_value_names().unwrap()[0].to_string()
    } else {
        choices.join("`, `")
    };
    let (flag, variable) = (option.get_long().unwrap(), option.get_env().unwrap().display());
    format!(
        "| `{key}` | `--{flag}`, `{variable}` | `{value}` | {} | {meaning} |\n",
        default.trim_end_matches(']')
    )
}

#[test]
fn the_configuration_reference_lists_every_option() {
    let example = INTRODUCTION.split("```").nth(1).unwrap().trim_start_matches("toml");
    text_file::from_toml::<ServerOptions>(example).unwrap();
    let command = SecurityOptions::augment_args(ServerOptions::augment_args(Command::new("server")));
    let rows: String =
        command.get_arguments().filter(|option| option.get_id() != "config").map(row).collect();
    let reference = format!("{INTRODUCTION}{rows}");

    slotkeeper_testkit::tutorial::assert_generated("docs/reference/configuration.md", &reference);
}

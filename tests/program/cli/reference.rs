//! `docs/reference/commands.md` is the help of every verb. `tests/regenerate` rewrites it.

use super::run::{program, run_command};

const INTRODUCTION: &str = "# Command-line reference\n\n\
    `tests/regenerate` generates this page from the program's help. [cli.md](cli.md) explains output, retries and exit statuses.\n";
const GLOBAL_OPTIONS: &str = "\nGlobal options:\n";

/// The `-h` of a main command leaves options out.
async fn help(verb: &str) -> String {
    let short = help_with(verb, "-h").await;
    if short.contains("lists all options") { help_with(verb, "--help").await } else { short }
}

async fn help_with(verb: &str, flag: &str) -> String {
    let mut command = program(&verb.split_whitespace().chain([flag]).collect::<Vec<_>>());
    command.env("COLUMNS", "120");
    run_command(command).await.assert_status(0).out.clone()
}

fn verbs_in(help: &str) -> Vec<&str> {
    let is_heading = |line: &str| line.starts_with("Commands") && line.ends_with(':');
    let lists = help.split("\n\n").filter(|section| section.lines().next().is_some_and(is_heading));
    let listed = lists.flat_map(str::lines);
    // A wrapped description is indented further.
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty() && *name != "help").collect()
}

/// The options of all verbs are shown once, with the program itself.
fn without_global_options(help: &str) -> String {
    let Some((before, options)) = help.split_once(GLOBAL_OPTIONS) else { return help.to_owned() };
    let after: Vec<_> = options.split("\n\n").skip_while(|block| block.starts_with(' ')).collect();
    if after.is_empty() { before.to_owned() } else { format!("{before}\n{}", after.join("\n\n")) }
}

#[tokio::test]
async fn the_reference_is_the_help_of_every_verb() {
    let mut reference = INTRODUCTION.to_owned();
    let mut verbs = vec![String::new()];
    while let Some(verb) = verbs.pop() {
        let help = help(&verb).await;
        verbs.extend(verbs_in(&help).iter().rev().map(|below| format!("{verb} {below}")));
        let shown = if verb.is_empty() { help } else { without_global_options(&help) };
        let lines: Vec<_> = shown.lines().map(str::trim_end).collect();
        reference += &format!("\n## slotkeeper{verb}\n\n```text\n{}\n```\n", lines.join("\n"));
    }
    assert!(reference.contains("## slotkeeper jobs put\n"), "the verbs were not found");

    slotkeeper_testkit::tutorial::assert_generated("docs/reference/commands.md", &reference);
}

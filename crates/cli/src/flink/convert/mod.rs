//! `slotkeeper flink convert`: the file of `flink apply` for a resource of Flink's Kubernetes operator.

mod deployment;
mod options;
mod placement;

use std::path::Path;

use serde_json::{Map, Value, json};
use slotkeeper_base::terminal::printable;
use slotkeeper_server::text_file;

use super::tree::Tree;
use crate::context::Context;
use crate::failure::Failure;
use crate::values::definition::DefinitionFile;
use crate::values::document;

/// The keys that come first in the printed file. The others follow by name, and the sections last.
const FIRST_KEYS: [&str; 5] = ["name", "jar", "class", "args", "storage_dir"];

const FILE_HELP: &str = "A manifest of Flink's Kubernetes operator, as YAML or JSON; `-` is standard input";

/// Print the file of `flink apply` for a FlinkDeployment, and name each field that has no counterpart
#[derive(Debug, clap::Args)]
#[command(mut_arg("definition", |file| file.help(FILE_HELP)))]
pub(crate) struct Convert {
    #[command(flatten)]
    file: DefinitionFile,
}

/// The new file, and what its reader must know.
#[derive(Default)]
struct Converted {
    keys: Map<String, Value>,
    notes: Vec<String>,
}

impl Converted {
    /// `section.key` is a key within a section. A later value wins.
    fn set(&mut self, key: &str, value: Value) {
        match key.split_once('.') {
            Some((section, inner)) => self.keys.entry(section).or_insert_with(|| json!({}))[inner] = value,
            None => drop(self.keys.insert(key.to_owned(), value)),
        }
    }

    fn lacks(&mut self, field: &str, advice: &str) {
        let separator = if advice.is_empty() { "" } else { ": " };
        self.notes.push(format!("`{field}` has no counterpart{separator}{advice}"));
    }
}

pub(super) fn run(convert: &Convert, context: &Context) -> Result<(), Failure> {
    let file = convert.file.path();
    let refused = |problem: String| Failure::usage(format!("`{}`: {}", file.display(), printable(&problem)));
    let text =
        if file == Path::new("-") { text_file::read_from(std::io::stdin()) } else { text_file::read(file) };
    let mut resources = resources(&text.map_err(refused)?).map_err(refused)?;
    let Some(index) = resources.iter().position(|resource| deployment::spec_path(resource).is_some()) else {
        let found: Vec<_> = resources.iter().map(title).collect();
        let problem = format!("it has no FlinkDeployment with a `job`, only {}", found.join(", "));
        return Err(refused(problem).with_hint(
            "`slotkeeper flink up` starts a session cluster, and Flink's client submits its jobs",
        ));
    };
    let mut converted = deployment::convert(resources.remove(index)).map_err(refused)?;
    let others = resources.iter().map(|other| format!("{} is not converted", title(other)));
    converted.notes.extend(others);
    for note in &converted.notes {
        context.printer.talk(&format!("warning: {}", printable(note)));
    }
    context.printer.data(&converted.keys, yaml);
    Ok(())
}

/// The documents of a manifest, and the items of a `List`.
fn resources(text: &str) -> Result<Vec<Tree>, String> {
    let mut documents = vec![(0, String::new())];
    for (index, line) in text.lines().enumerate() {
        let is_separator = line.split('#').next().is_some_and(|start| start.trim_end() == "---");
        match documents.last_mut().filter(|_| !is_separator) {
            Some((_, document)) => document.extend([line, "\n"]),
            None => documents.push((index + 1, String::new())),
        }
    }
    let mut resources = Vec::new();
    for (lines_before, document) in documents {
        if document.lines().all(|line| line.trim().is_empty() || line.trim().starts_with('#')) {
            continue;
        }
        // With these line breaks, an error names the line of the file.
        let document = "\n".repeat(lines_before) + &document;
        let mut resource = document::parse::<Tree>(&document)?.with_written_text(&document);
        match resource.take("items") {
            Tree::List(items) => resources.extend(items),
            _ => resources.push(resource),
        }
    }
    if resources.is_empty() { Err("it is empty".to_owned()) } else { Ok(resources) }
}

fn title(resource: &Tree) -> String {
    let text = |path| resource.get(path).and_then(Tree::text);
    match (text("kind"), text("metadata.name")) {
        (Some(kind), Some(name)) => format!("the {kind} `{name}`"),
        (Some(kind), None) => format!("a {kind}"),
        (None, _) => "a document without `kind`".to_owned(),
    }
}

fn yaml(keys: &Map<String, Value>) -> String {
    let mut entries: Vec<_> = keys.iter().collect();
    entries.sort_by_key(|(key, value)| {
        (FIRST_KEYS.iter().position(|first| first == key).unwrap_or(FIRST_KEYS.len()), value.is_object())
    });
    let mut text = String::new();
    for (key, value) in entries {
        let Value::Object(section) = value else {
            text += &format!("{key}: {}\n", scalar(value));
            continue;
        };
        text += &format!("{key}:\n");
        text.extend(
            section.iter().map(|(key, value)| format!("  {}: {}\n", scalar(&json!(key)), scalar(value))),
        );
    }
    text
}

/// JSON is YAML too. A word that YAML reads as the same text needs no quotes.
fn scalar(value: &Value) -> String {
    const SPECIAL: [&str; 9] = ["true", "false", "null", "on", "off", "yes", "no", "y", "n"];
    let is_word = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.chars().all(|character| character.is_ascii_alphanumeric() || "._-/:".contains(character))
            && !text.ends_with(':')
            && !SPECIAL.contains(&text.to_lowercase().as_str())
    };
    value.as_str().filter(is_word).map_or_else(|| value.to_string(), str::to_owned)
}

//! Reads a user's JSON, YAML or TOML file into a request. Every error names the file, the line and the field.

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use slotkeeper_api::capacity::resources::Ceiling;
use slotkeeper_base::erased;
use slotkeeper_server::text_file;
use slotkeeper_state::runs::STAGES_MAX;

use super::source::Source;
use super::{TypedAmounts, bare_memory};
use crate::failure::Failure;

/// Reads a file as TOML if its name ends in `.toml`, otherwise as JSON or YAML. `-` is standard input.
pub(crate) fn read<T: DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    read_with_source(file).map(|(value, _)| value)
}

/// As [`read`], and also the source, to locate what the server refuses later.
pub(crate) fn read_with_source<T: DeserializeOwned>(file: &Path) -> Result<(T, Source), Failure> {
    from_text(file, read_text(file)?)
}

/// As [`read_with_source`], for a file that can have a YAML document for each stage of a pipeline.
pub(crate) fn read_stages<T: DeserializeOwned>(file: &Path) -> Result<Vec<(T, Source)>, Failure> {
    let text = read_text(file)?;
    let documents: Vec<_> = documents(&text).take(STAGES_MAX + 1).collect();
    if documents.len() > STAGES_MAX {
        let problem = format!("a pipeline has at most {STAGES_MAX} stages");
        return Err(Failure::usage(format!("`{}`: {problem}", file.display())));
    }
    if documents.is_empty() || is_toml(file) {
        return Ok(vec![from_text(file, text)?]);
    }

    let read = |(lines_above, document): (usize, &str)| match from_text(file, document.to_owned()) {
        Ok((value, source)) => Ok((value, source.below(lines_above))),
        // After empty lines, the document fails with the line numbers of the whole file.
        Err(_) => from_text(file, "\n".repeat(lines_above) + document),
    };
    documents.into_iter().map(read).collect()
}

/// The documents that are not empty, each with the number of lines above it.
///
/// In YAML, `---` at the start of a line begins a document, even inside a text of several lines.
fn documents(text: &str) -> impl Iterator<Item = (usize, &str)> {
    const MARKER: &str = "---";
    let is_marker = |offset: &usize| {
        let starts_line = *offset == 0 || text[..*offset].ends_with('\n');
        starts_line && text[offset + MARKER.len()..].chars().next().is_none_or(char::is_whitespace)
    };
    let ends = text.match_indices(MARKER).map(|(offset, _)| offset).filter(is_marker).chain([text.len()]);

    let (mut start, mut lines_above) = (0, 0);
    let all = ends.map(move |end| {
        let whole = &text[start..end];
        let document = whole.trim_start_matches('\n');
        let first_line = lines_above + whole.len() - document.len();
        (start, lines_above) =
            (text.len().min(end + MARKER.len()), first_line + document.matches('\n').count());
        (first_line, document)
    });

    let has_content = |line: &str| !matches!(line.trim(), "" | "...") && !line.trim().starts_with(['#', '%']);
    all.filter(move |(_, document)| document.lines().any(has_content))
}

fn is_toml(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "toml")
}

fn read_text(file: &Path) -> Result<String, Failure> {
    let text =
        if file == Path::new("-") { text_file::read_from(std::io::stdin()) } else { text_file::read(file) };
    text.map_err(|problem| Failure::usage(format!("`{}`: {problem}", file.display())))
}

fn from_text<T: DeserializeOwned>(file: &Path, text: String) -> Result<(T, Source), Failure> {
    let refused = |problem: String| Failure::usage(format!("`{}`: {problem}", file.display()));
    let is_toml = is_toml(file);
    let value = if is_toml { text_file::from_toml(&text) } else { parse(&text) };
    let value = value.map_err(|problem| match text.lines().next() {
        Some(first) if first.contains("  ") && !first.contains([':', '#', '=', '{', '[']) => {
            Failure::usage(format!("`{}` is a table, which is only for reading", file.display()))
                .with_hint("`get --output yaml` and `get --output json` print what can be put back")
        }
        _ if is_toml => refused(problem),
        _ => refused(text_file::with_odd_space(problem, &text)),
    })?;
    if text.contains("mem") {
        let whole = if is_toml { text_file::from_toml(&text) } else { parse(&text) };
        bare_memory::warn(&whole.unwrap_or_default());
    }
    Ok((value, Source::new(file, text)))
}

/// Reads JSON or YAML.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let is_blank = |line: &str| matches!(line.trim(), "" | "---") || line.trim().starts_with('#');
    if text.lines().all(is_blank) {
        return Err("it is empty".to_owned());
    }
    // YAML would read broken JSON too, and take a `//` comment for part of a value.
    let opening = text.trim_start();
    let inside =
        opening.trim_start_matches(|character: char| character.is_whitespace() || "[{".contains(character));
    let is_json =
        inside.starts_with('/') || (inside.len() < opening.len() && inside.starts_with(['"', ']', '}']));
    if is_json { from_json(text) } else { from_yaml(text) }
}

fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let described = |path: &str, error: &serde_json::Error| {
        let cause = if error.is_data() { "" } else { "not valid JSON: " };
        located(Some(error.line() as u64), path, &format!("{cause}{error}"))
    };
    let mut deserializer = serde_json::Deserializer::from_slice(text.as_bytes());
    let value = erased::deserialize(&mut deserializer)
        .map_err(|error| described(&error.path().to_string(), error.inner()))?;
    deserializer.end().map_err(|error| described("", &error))?;
    Ok(value)
}

/// Any number of aliases may share an anchor. The other budgets bound what they expand to.
pub(crate) fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        with_snippet: false,
        strict_booleans: true,
        // Templates put quotes around every value.
        coerce_quoted_scalars: true,
        // `!gpu` without quotes is a tag in YAML, and would otherwise be dropped.
        reject_unsupported_tags: true,
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
    }
}

fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let (mut path, options) = (String::new(), yaml_options());
    let value = serde_saphyr::with_deserializer_from_str_with_options(text, options, |deserializer| {
        erased::deserialize(deserializer).map_err(|error| {
            path = error.path().to_string();
            error.into_inner()
        })
    });
    value.map_err(|error| {
        let message = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
        let message = message.replacen("expected mapping start", "expected an object (`key: value`)", 1);
        let message =
            message.replacen("expected sequence start", "expected a list (`- item` or `[a, b]`)", 1);
        let message = message.replacen(
            "reference to unknown value",
            "reference to unknown value; a text that begins with `*` needs quotes",
            1,
        );
        let message = match message.split(' ').collect::<Vec<_>>().as_slice() {
            ["invalid", number @ ("u16" | "u32" | "u64" | "i32"), ..] => {
                format!("invalid number, expected {number}")
            }
            _ => message,
        };
        located(error.location().map(|location| location.line()), &path, &message)
    })
}

pub(super) fn located(line: Option<u64>, path: &str, message: &str) -> String {
    let message =
        text_file::problem(message.rsplit_once(" at line ").map_or(message, |(message, _)| message));
    let line = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    match path.trim_end_matches(['.', '?']) {
        "" => format!("{line}{message}"),
        path => format!("{line}`{}`: {message}", text_file::printable(path)),
    }
}

/// A request that can be read from what `get` prints.
pub(crate) trait PutBack {
    /// The members of the answer that only report, and are skipped. Other unknown members stay errors.
    const REPORTED: &[&str];
    /// The members that hold a queue's amounts, which may be written as on the command line.
    const AMOUNTS: &[&str] = &[];
}

/// A `T` that is read from an object without its [`PutBack::REPORTED`] members.
#[derive(Debug)]
pub(crate) struct Printed<T>(pub(crate) T);

impl<'de, T: PutBack + Deserialize<'de>> Deserialize<'de> for Printed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(PrintedVisitor(PhantomData))
    }
}

struct PrintedVisitor<T>(PhantomData<T>);

impl<'de, T: PutBack + Deserialize<'de>> Visitor<'de> for PrintedVisitor<T> {
    type Value = Printed<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<Printed<T>, A::Error> {
        let members = Members { access, skipped: T::REPORTED, amounts: T::AMOUNTS, is_at_amounts: false };
        T::deserialize(MapAccessDeserializer::new(members)).map(Printed)
    }
}

/// The members of an object without the skipped ones, and with amounts in the API's form.
struct Members<A> {
    access: A,
    skipped: &'static [&'static str],
    amounts: &'static [&'static str],
    is_at_amounts: bool,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Members<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, mut seed: K) -> Result<Option<K::Value>, A::Error> {
        loop {
            match self.access.next_key_seed(Key { seed, skipped: self.skipped })? {
                None => return Ok(None),
                Some(Ok((key, name))) => {
                    self.is_at_amounts = self.amounts.contains(&name.as_str());
                    return Ok(Some(key));
                }
                Some(Err(unused)) => seed = unused,
            }
            self.access.next_value::<IgnoredAny>()?;
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        if !self.is_at_amounts {
            return self.access.next_value_seed(seed);
        }
        let amounts = self.access.next_value::<Option<TypedAmounts<Ceiling>>>()?.map(|typed| typed.0);
        serde_json::to_value(amounts).and_then(|json| seed.deserialize(json)).map_err(A::Error::custom)
    }
}

/// Reads a key with `seed`, or gives the seed back if the key is skipped. An unknown key fails while the
/// parser is still at it, so the error has its line.
struct Key<K> {
    seed: K,
    skipped: &'static [&'static str],
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for Key<K> {
    type Value = Result<(K::Value, String), K>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        let key = String::deserialize(deserializer)?;
        if self.skipped.contains(&key.as_str()) {
            return Ok(Err(self.seed));
        }
        let read = self.seed.deserialize(StrDeserializer::<D::Error>::new(&key))?;
        Ok(Ok((read, key)))
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_api::framework::requirements::RequirementSpec as Requirement;

    use super::*;

    fn lines(text: &str) -> Result<Vec<Requirement>, String> {
        parse::<Vec<Printed<Requirement>>>(text).map(|lines| lines.into_iter().map(|line| line.0).collect())
    }

    #[test]
    fn json_and_yaml_are_read_alike_and_labels_stay_text() {
        let json = r#"[{"name": "no", "desired": 2, "granted": 1, "profile": {"cpu_cores": 0.5, "managed_memory": 1024},
            "constraints": [{"label": "os", "op": "in", "values": ["1.10", "true", "007"]}]}]"#;
        let yaml = "# workers\n- name: no\n  desired: '2'\n  reasons: [a]\n  profile: {cpu_cores: 500m, managed_memory: 1 kb}\n  \
                    constraints:\n  - {label: os, op: in, values: [1.10, true, 007]}\n";
        assert_eq!(lines(yaml).unwrap(), lines(json).unwrap());
    }

    #[test]
    fn a_document_keeps_its_place_in_the_file() {
        let found: Vec<_> =
            documents("\n\na: ---\n---\n# empty\n--- {b: 1}\n----\n---\n\nc: 1\n---").collect();
        assert_eq!(found, [(2, "a: ---\n"), (5, " {b: 1}\n----\n"), (9, "c: 1\n")]);
    }

    #[test]
    fn an_error_names_the_line_and_the_field() {
        for (text, start) in [
            ("[{\"name\": \"w\",\n\"mim\": 1}]", "line 2: `[0].mim`: unknown field"),
            ("[{\"name\": \"w\",\n\"desired\": -1}]", "line 2: `[0].desired`: "),
            ("[{\"name\": \"w\", // all\n\"desired\": 1}]", "line 1: `[0]`: not valid JSON"),
            ("- name: w\n  desired: 2\n  mim: 1\n  min: 1\n", "line 3: `[0].mim`: unknown field"),
            ("- name: w\n  desired: two\n", "line 2: `[0].desired`: invalid number, expected a whole"),
            (
                "- name: w\n  profile:\n    cpu_cores: 1\n    managed_memory: 1,5g\n",
                "line 4: `[0].profile.managed_memory`: `1,5g`",
            ),
            ("- name: w\n  desired: 1\n  desired: 2\n", "line 3: "),
            ("- name: w\n  desired: 1\n---\n- name: x\n", "line "),
            ("# nothing\n", "it is empty"),
        ] {
            let problem = lines(text).expect_err(text);
            assert!(problem.starts_with(start), "{text}: {problem}");
        }
    }
}

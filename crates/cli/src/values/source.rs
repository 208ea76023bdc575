//! Finds the line of a field that the server refused, in the JSON or YAML file that the request came from.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;
use slotkeeper_client::ClientError;

use super::document::{located, parse, yaml_options};
use crate::failure::Failure;

/// The file that a request came from. The default is a request from flags.
#[derive(Debug, Default)]
pub(crate) struct Source {
    file: PathBuf,
    text: String,
    /// The lines of the file's earlier documents.
    lines_above: u64,
}

impl Source {
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    pub(super) fn new(file: &Path, text: String) -> Self {
        Self { file: file.to_owned(), text, lines_above: 0 }
    }

    pub(super) fn below(self, lines: usize) -> Self {
        Self { lines_above: lines as u64, ..self }
    }

    /// The failure that `convert` makes of `error`, with the line of the refused field.
    pub(crate) fn failure(&self, error: ClientError, convert: fn(ClientError) -> Failure) -> Failure {
        let place = refused_field(&error).and_then(|field| self.place_of(field));
        let mut failure = convert(error);
        failure.causes.extend(place);
        failure
    }

    /// The file and the line of a field.
    pub(crate) fn place_of(&self, field: &str) -> Option<String> {
        Some(format!("`{}`, line {}", self.file.display(), self.line_of(field)?))
    }

    /// Refuses the file because of one field.
    pub(crate) fn invalid(&self, field: &str, problem: &str) -> Failure {
        Failure::usage(format!("`{}`: {}", self.file.display(), located(self.line_of(field), field, problem)))
    }

    /// The whole file as a value; `null` if it is neither JSON nor YAML.
    pub(crate) fn value(&self) -> serde_json::Value {
        parse(&self.text).unwrap_or_default()
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    fn line_of(&self, field: &str) -> Option<u64> {
        serde_saphyr::with_deserializer_from_str_with_options(&self.text, yaml_options(), |document| {
            Finder(field).deserialize(document)
        })
        .ok()?
        .map(|line| line + self.lines_above)
    }
}

pub(crate) fn refused_field(error: &ClientError) -> Option<&str> {
    if let ClientError::Refused(problem) = error { problem.field.as_deref() } else { None }
}

/// Follows a path such as `requirements[1].min` to its line.
struct Finder<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Finder<'_> {
    type Value = Option<u64>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<u64>, D::Error> {
        if self.0.is_empty() {
            return Spanned::<IgnoredAny>::deserialize(deserializer)
                .map(|found| Some(found.referenced.line()));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Finder<'_> {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Option<u64>, A::Error> {
        let mut line = None;
        while let Some(key) = access.next_key::<String>()? {
            // The server reports the member `queues` of a queue file by its other name.
            let key = if key == "queues" && self.0.starts_with("put.") { "put".to_owned() } else { key };
            match self.0.strip_prefix(&key).filter(|rest| rest.is_empty() || rest.starts_with(['.', '['])) {
                Some(rest) => line = access.next_value_seed(Finder(rest.trim_start_matches('.')))?,
                None => access.next_value::<IgnoredAny>().map(|_| ())?,
            }
        }
        Ok(line)
    }

    /// A name before the index is skipped, because a file may be the bare list.
    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Option<u64>, A::Error> {
        let indexed = self.0.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
        let mut line = None;
        if let Some((Ok(index), rest)) = indexed.map(|(index, rest)| (index.parse::<usize>(), rest)) {
            for _ in 0..index {
                if access.next_element::<IgnoredAny>()?.is_none() {
                    return Ok(None);
                }
            }
            line = access.next_element_seed(Finder(rest.trim_start_matches('.')))?.flatten();
        }
        while access.next_element::<IgnoredAny>()?.is_some() {}
        Ok(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_in_both_forms_and_both_formats() {
        let line = |text: &str| Source::new(Path::new("-"), text.to_owned()).line_of("requirements[1].min");
        assert_eq!(line("requirements:\n- min: 1\n- name: b\n  min: 2\n- min: 3\nversion: 1\n"), Some(4));
        assert_eq!(line("[{\"min\": 1},\n{\"min\": 2}]"), Some(2));
        assert_eq!((line("- min: 1\n"), line("")), (None, None));
    }

    #[test]
    fn the_search_for_an_index_stops_at_the_end_of_the_list() {
        let source = Source::new(Path::new("-"), "[1]".to_owned());
        assert_eq!(source.line_of(&format!("config.a[{}]", usize::MAX)), None);
    }
}

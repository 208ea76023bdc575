//! The options `--format` and `--Format` of `squeue` and `sinfo`.

use std::fmt::Write as _;

use super::super::getopt::{ParsedOptions, unsupported};
use crate::failure::Failure;

const WIDTH_MAX: usize = 4096;

/// A field that a format can name.
pub(super) struct Entry<F> {
    /// For `--format`. It is a space if the field has none.
    pub(super) letter: char,
    /// For `--Format`, separated by spaces.
    names: &'static str,
    title: &'static str,
    pub(super) field: F,
}

pub(super) const fn entry<F>(letter: char, names: &'static str, title: &'static str, field: F) -> Entry<F> {
    Entry { letter, names, title, field }
}

/// The `.18` in `%.18i`.
struct Layout {
    /// 0 is as wide as the value.
    width: usize,
    is_right: bool,
}

struct Column<F> {
    title: &'static str,
    field: F,
    layout: Layout,
    /// Whether a longer value is cut at the width.
    cuts: bool,
    suffix: String,
}

pub(super) struct Format<F> {
    prefix: String,
    columns: Vec<Column<F>>,
}

/// Reads `.18` at the start of `text`, and returns the rest.
fn read_layout(text: &str) -> (Layout, &str) {
    let digits = text.trim_start_matches(['.', '-']);
    let rest = digits.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let width = digits[..digits.len() - rest.len()].parse().unwrap_or(0).min(WIDTH_MAX);
    (Layout { width, is_right: text.starts_with('.') }, rest)
}

impl<F: Copy> Entry<F> {
    fn column(&self, layout: Layout, suffix: &str) -> Column<F> {
        Column { title: self.title, field: self.field, layout, cuts: true, suffix: suffix.to_owned() }
    }
}

impl<F: Copy> Format<F> {
    pub(super) fn of(given: &ParsedOptions, default: &str, entries: &[Entry<F>]) -> Result<Self, Failure> {
        match given.last_of(&["format", "Format"]) {
            Some((_, all)) if all == "%all" || all.eq_ignore_ascii_case("all") => {
                let letters = ('a'..='z')
                    .chain('A'..='Z')
                    .filter(|letter| entries.iter().any(|entry| entry.letter == *letter));
                Self::of_letters(
                    &letters.map(|letter| format!("%{letter}")).collect::<Vec<_>>().join("|"),
                    entries,
                )
            }
            Some(("Format", names)) => Self::of_names(names, entries),
            other => Self::of_letters(other.map_or(default, |(_, letters)| letters), entries),
        }
    }

    fn of_letters(text: &str, entries: &[Entry<F>]) -> Result<Self, Failure> {
        let mut parts = text.split('%');
        let mut format = Self { prefix: parts.next().unwrap_or_default().to_owned(), columns: Vec::new() };
        while let Some(part) = parts.next() {
            if part.is_empty() {
                let before = format.columns.last_mut().map_or(&mut format.prefix, |last| &mut last.suffix);
                *before += &format!("%{}", parts.next().unwrap_or_default());
                continue;
            }

            let (layout, rest) = read_layout(part);
            let entry = entries
                .iter()
                .find(|entry| entry.letter != ' ' && rest.starts_with(entry.letter) && rest != "all");
            let entry = entry.ok_or_else(|| unsupported(&format!("the field %{}", rest.trim_end())))?;
            format.columns.push(entry.column(layout, &rest[1..]));
        }
        Ok(format)
    }

    fn of_names(text: &str, entries: &[Entry<F>]) -> Result<Self, Failure> {
        let column = |item: &str| {
            let (name, layout) = item.split_once(':').unwrap_or((item, "20"));
            let (layout, suffix) = read_layout(layout);
            let entry =
                entries.iter().find(|entry| entry.names.split(' ').any(|own| own.eq_ignore_ascii_case(name)));
            let entry = entry.ok_or_else(|| unsupported(&format!("the field {name}")))?;
            Ok(entry.column(layout, suffix))
        };
        let columns =
            text.split(',').filter(|item| !item.is_empty()).map(column).collect::<Result<_, Failure>>()?;
        Ok(Self { prefix: String::new(), columns })
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = F> {
        self.columns.iter().map(|column| column.field)
    }

    /// Widens the columns of a field, as `sinfo` does by itself.
    pub(super) fn widen(&mut self, width_of: impl Fn(F) -> usize) {
        for column in &mut self.columns {
            column.layout.width = column.layout.width.max(width_of(column.field));
        }
    }

    pub(super) fn never_cut(&mut self, is_whole: impl Fn(F) -> bool) {
        self.columns.iter_mut().for_each(|column| column.cuts = !is_whole(column.field));
    }

    pub(super) fn header(&self, given: &ParsedOptions) -> String {
        if given.has("noheader") {
            String::new()
        } else {
            self.joined(|column| (column.title.to_owned(), true))
        }
    }

    pub(super) fn line(&self, value_of: impl Fn(F) -> String) -> String {
        self.joined(|column| (value_of(column.field), column.cuts))
    }

    fn joined(&self, text_of: impl Fn(&Column<F>) -> (String, bool)) -> String {
        let mut line = self.prefix.clone();
        for column in &self.columns {
            let Layout { width, is_right } = column.layout;
            let (text, cuts) = text_of(column);
            let most = if cuts { width } else { WIDTH_MAX };
            let written = match (width, is_right) {
                (0, _) => line.write_str(&text),
                (width, true) => write!(line, "{text:>width$.most$}"),
                (width, false) => write!(line, "{text:<width$.most$}"),
            };
            written.expect("writing to a string does not fail");
            line += &column.suffix;
        }
        line + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_has_its_width_its_side_and_the_text_after_it() {
        let entries = [entry('i', "JobID", "JOBID", "12345")];
        let line = |format: Result<Format<&str>, Failure>| format.unwrap().line(str::to_owned);
        assert_eq!(line(Format::of_letters("a%%%i,%.7i|%3i%%é", &entries)), "a%12345,  12345|123%é\n");
        assert_eq!(
            line(Format::of_names("jobid:.6|,JobID:,jobid", &entries)),
            format!(" 12345|12345{:20}\n", "12345")
        );
        assert!(Format::of_letters("%é", &entries).is_err_and(|failure| failure.message.contains("%é")));
    }
}

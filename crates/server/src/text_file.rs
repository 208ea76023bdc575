//! Reads files that people write: the text in any encoding that an editor marks, and TOML with exact errors.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::de::DeserializeOwned;
use slotkeeper_api::units::in_words_of_json;
use slotkeeper_base::{erased, files};

/// Bytes of one file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// The text of a file in UTF-8 or, with a byte-order mark, UTF-16. Line ends become `\n`.
pub fn read(path: &Path) -> Result<String, String> {
    read_from(File::open(path).map_err(|error| error.to_string())?)
}

/// As [`read`], from any source.
pub fn read_from(source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    let mut source = source.take(FILE_BYTES_MAX + 1);
    source.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if source.limit() == 0 {
        return Err(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20));
    }
    decode(&bytes)
}

/// The text in `bytes`, as [`read`] gives it.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = files::decode_text(bytes).map_err(|error| error.to_string())?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Reads TOML.
///
/// # Errors
/// What is wrong, after its line and key.
pub fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    from_toml_without(text, &[])
}

/// As [`from_toml`], without a top-level key that is read elsewhere.
pub(crate) fn from_toml_without<T: DeserializeOwned>(text: &str, skipped: &[&str]) -> Result<T, String> {
    let line = |error: &toml::de::Error| line_at(text, error.span().map_or(0, |span| span.start));
    let mut document = toml::de::DeTable::parse(text).map_err(|error| {
        let shown: String =
            text.lines().nth(line(&error) - 1).unwrap_or_default().trim().chars().take(80).collect();
        let problem =
            format!("line {}: `{}`: {}", line(&error), printable(&shown), printable(error.message()));
        with_odd_space(problem, text)
    })?;
    for key in skipped {
        document.get_mut().remove(*key);
    }
    erased::deserialize(toml::Deserializer::from(document)).map_err(|error| {
        format!(
            "line {}: `{}`: {}",
            line(error.inner()),
            printable(&error.path().to_string()),
            problem(error.inner().message())
        )
    })
}

/// Adds the first character that looks like a space and is none, as text from a web page has.
pub fn with_odd_space(problem: String, text: &str) -> String {
    let is_odd = |c: &char| !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'));
    let odd_in = |line: &str| line.chars().take_while(|c| *c != '#').find(is_odd);
    match text.lines().zip(1..).find_map(|(line, number): (_, u32)| Some((number, odd_in(line)?))) {
        Some((line, odd)) => format!(
            "{problem}; line {line} has a no-break or other special space (U+{:04X}), so type a plain one",
            u32::from(odd)
        ),
        None => problem,
    }
}

/// A parser's message about a value, in the words of the manual.
pub fn problem(message: &str) -> String {
    let quoted =
        message.split_once("invalid type: string \"").and_then(|(_, rest)| rest.split_once("\", expected "));
    let has_needless_quotes = quoted.is_some_and(|(text, expected)| match expected {
        "a boolean" => text.parse::<bool>().is_ok(),
        "u16" | "u32" | "u64" | "i32" | "f64" => text.parse::<f64>().is_ok(),
        _ => false,
    });
    printable(&in_words_of_json(message)) + if has_needless_quotes { "; remove the quotes" } else { "" }
}

/// Text that quotes a file, with control characters escaped and without the middle of a very long text.
pub fn printable(text: &str) -> String {
    // The end of a message lists the known keys.
    const START_BYTES: usize = 200;
    const END_BYTES: usize = 800;
    let start = text.floor_char_boundary(START_BYTES);
    let end = text.ceil_char_boundary(text.len().saturating_sub(END_BYTES));
    let short = if start < end { format!("{}...{}", &text[..start], &text[end..]) } else { text.to_owned() };
    short.chars().map(|c| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() }).collect()
}

/// The number of the line that holds the byte at `offset`.
pub(crate) fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_line_ends_of_other_systems_are_removed() {
        let text = "\u{feff}a = 'ä'\r\nb = 2\r";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), &little, &big] {
            assert_eq!(read_from(bytes).unwrap(), "a = 'ä'\nb = 2\n");
        }
    }

    #[test]
    fn another_encoding_and_an_endless_file_are_refused() {
        assert!(read_from(&b"a\nb\xe4"[..]).unwrap_err().starts_with("line 2 is not UTF-8"));
        assert!(read_from(std::io::repeat(b' ')).unwrap_err().contains("16 MiB"));
    }
}

//! Reads a launcher's `env_files`. No message contains their content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use slotkeeper_base::files::decode_text;
use slotkeeper_base::logging::warn;
use slotkeeper_base::shell;

use crate::launch::process::log_files::read_at;

const BYTES_MAX: u64 = 64 << 10;

pub(crate) fn read(files: &BTreeMap<String, PathBuf>) -> Result<BTreeMap<String, String>, String> {
    let values = files.iter().map(|(name, path)| match value(name, path) {
        Ok(value) => Ok((name.clone(), value)),
        Err(error) => Err(format!("`{name}` in `env_files`: `{}`: {error}", path.display())),
    });
    values.collect()
}

/// As [`read`], and warns of values that are valid but seldom meant.
pub(crate) fn check(files: &BTreeMap<String, PathBuf>) -> Result<(), String> {
    for (name, value) in read(files)? {
        if let Some(doubt) = doubt(&value) {
            warn!("`{name}` in `env_files`: {doubt}");
        }
    }
    Ok(())
}

/// Why a value is probably not what its author meant.
pub fn doubt(value: &str) -> Option<&'static str> {
    if value.is_empty() {
        return Some("the file is empty");
    }
    let has_blanks = value.trim() != value && !value.contains('\n');
    has_blanks.then_some("the blanks at the start or the end of the file are part of the value")
}

fn is_list_of_variables(text: &str) -> bool {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    match lines.map(assignment).collect::<Option<Vec<_>>>().as_deref() {
        None | Some([]) => false,
        // A password may contain `=`, and Base64 may end with it.
        Some([(name, value)]) => {
            name.len() > 1 && !name.contains(char::is_lowercase) && !value.trim_matches('=').is_empty()
        }
        Some(_) => true,
    }
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start_matches("export ").split_once('=')?;
    let name = name.trim();
    shell::is_name(name).then_some((name, value))
}

/// The text without a byte order mark. A single line loses the line ends that editors add. Several lines stay
/// as they are, because OpenSSH refuses a key without its last line end.
pub fn value(name: &str, path: &Path) -> io::Result<String> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let bytes = read_at(&File::open(path)?, 0, BYTES_MAX + 1)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {BYTES_MAX} bytes")));
    }

    let text = decode_text(&bytes).map_err(io::Error::other)?;
    let line = text.trim_end_matches(['\r', '\n']);
    let text = if line.contains('\n') { &text } else { line };
    let mut assigned = text.lines().filter_map(|line| line.split_once('='));
    if assigned.any(|(left, _)| left.trim().trim_start_matches("export ") == name) {
        return Err(io::Error::other(format!(
            "it has a line `{name}=...`; the file must hold only the value"
        )));
    }
    if is_list_of_variables(text) {
        return Err(io::Error::other("it is a list of variables; the file must hold only the value"));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_variables_is_not_taken_for_a_value() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let of = |text: &str| {
            fs::write(&path, text).unwrap();
            value("PW", &path).map_err(|error| error.to_string())
        };
        for text in ["PW=abc\n", "USER=me\r\nexport PW = abc\r\n", "OTHER=abc"] {
            let problem = of(text).unwrap_err();
            assert!(problem.contains("only the value") && !problem.contains("abc"), "{problem}");
        }
        assert_eq!(of("YQ==\n").unwrap(), "YQ==");
        assert_eq!((of("a\r\nb\r\n").unwrap().as_str(), doubt("a\nb\n")), ("a\r\nb\r\n", None));
        assert_eq!(["", "abc ", "a b"].map(|value| doubt(value).is_some()), [true, true, false]);
    }

    #[test]
    fn variables_with_other_names_are_a_list_and_a_secret_with_an_equals_sign_is_not() {
        for text in ["DB_PASSWORD=abc", "# db\r\nexport USER = me\r\n\r\nKEY=", "user=me\npassword=abc"] {
            assert!(is_list_of_variables(text), "{text}");
        }
        for text in ["YQ==", "pass=word", "#abc", "-----BEGIN KEY-----\nYQ==", "Module required\nuser=\"a\";"]
        {
            assert!(!is_list_of_variables(text), "{text}");
        }
    }
}

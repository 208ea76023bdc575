//! Reads a launcher's `env_files`. No message contains their content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::log_files::read_at;

const BYTES_MAX: u64 = 64 << 10;

pub(super) fn read(files: &BTreeMap<String, PathBuf>) -> Result<BTreeMap<String, String>, String> {
    let values = files.iter().map(|(name, path)| match value(path) {
        Ok(value) => Ok((name.clone(), value)),
        Err(error) => Err(format!("`{name}` in `env_files`: `{}`: {error}", path.display())),
    });
    values.collect()
}

/// The text without a byte order mark and without line ends at its end, which editors add.
fn value(path: &Path) -> io::Result<String> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let bytes = read_at(&File::open(path)?, 0, BYTES_MAX + 1)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {BYTES_MAX} bytes")));
    }
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| io::Error::other("it is not UTF-8 text without NUL"))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

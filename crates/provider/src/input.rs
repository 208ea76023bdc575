//! Checks of what providers are given: keys, files and names.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use serde::de::DeserializeOwned;
use slotkeeper_base::shell;

use crate::ProviderError;
use crate::message::Context;

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn keys<T: DeserializeOwned>(table: toml::Table) -> Result<T, ProviderError> {
    table
        .try_into()
        .map_err(|error: toml::de::Error| ProviderError(error.to_string().trim().replace('\n', " ")))
}

/// The file that `key` names, of at most 1 MiB.
pub(crate) fn file(key: &str, path: &Path) -> Result<Vec<u8>, ProviderError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .context(format_args!("`{key}`: {} cannot be read", path.display()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(ProviderError(format!("`{key}`: {} is larger than 1 MiB", path.display())));
    }
    Ok(bytes)
}

pub(crate) fn command(command: &[String]) -> Result<(), ProviderError> {
    match command.first() {
        Some(program) if !program.is_empty() => Ok(()),
        _ => Err(ProviderError("`command` must start with a program".to_owned())),
    }
}

pub(crate) fn env(env: &BTreeMap<String, String>) -> Result<(), ProviderError> {
    match env.keys().find(|name| !shell::is_name(name)) {
        Some(name) => Err(ProviderError(format!("`env`: {name:?} is not a valid name for a variable"))),
        None => Ok(()),
    }
}

/// Marks and ids become parts of paths, URLs and selectors, so each must be a DNS label.
pub(crate) fn labels(names: &[&str]) -> Result<(), ProviderError> {
    let valid = |name: &str| {
        (1..=63).contains(&name.len())
            && name.trim_matches('-') == name
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    match names.iter().find(|name| !valid(name)) {
        Some(name) => Err(ProviderError(format!(
            "{name:?} is not a DNS label: 1 to 63 lower-case letters, digits and inner hyphens"
        ))),
        None => Ok(()),
    }
}

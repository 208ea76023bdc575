//! Parsers for configuration values: durations, sizes, paths and addresses.
//!
//! Flags, the environment and the file share one syntax; durations and sizes are those of the API.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use slotkeeper_api::units;

/// A duration as people write it: `500ms`, `10 s`, `1m30s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurationText(pub Duration);

impl FromStr for DurationText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        units::DurationText::parse(text).map(|read| Self(Duration::from_millis(read.ms)))
    }
}

/// A number of bytes as people write it: `1048576`, `256m`, `1.5 GiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteSizeText(pub u64);

impl FromStr for ByteSizeText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        units::MemorySize::parse(text).map(|read| Self(read.bytes))
    }
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        units::DurationText::deserialize(deserializer).map(|read| Self(Duration::from_millis(read.ms)))
    }
}

impl<'de> Deserialize<'de> for ByteSizeText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        units::MemorySize::deserialize(deserializer).map(|read| Self(read.bytes))
    }
}

/// A path that no shell may have read: a leading `~` is the home directory.
///
/// # Errors
/// Other shell syntax, which would otherwise become the name of a folder.
pub fn path(given: PathBuf) -> Result<PathBuf, String> {
    path_with_home(given, std::env::home_dir())
}

fn path_with_home(given: PathBuf, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let text = given.to_string_lossy();
    let refused = |cause: &str| Err(format!("the path `{}` {cause}", text.escape_debug()));
    if let Ok(below) = given.strip_prefix("~") {
        return match home.filter(|home| home.is_absolute()) {
            // The first release took `~` literally, and its data must not be left behind unnoticed.
            _ if given.exists() => {
                refused("exists below a folder named `~`; write `./~` for that folder, or the full path")
            }
            Some(home) => Ok(home.join(below)),
            None => refused("needs a home directory, and HOME is not set; write the full path"),
        };
    }
    let is_shell_syntax = text.starts_with(['~', '%', '"', '\''])
        || text.split('/').any(|part| part.starts_with('$'))
        || text.contains("${");
    let has_stray_space = text.trim() != text || text.contains(char::is_control);
    match (is_shell_syntax, has_stray_space) {
        // No look at an ordinary path, because it may be on a mount that hangs.
        (false, false) => Ok(given),
        _ if given.exists() => Ok(given),
        (true, _) => {
            refused("has quotes, a variable or `~USER`, which only a shell expands; write the full path")
        }
        (_, true) => refused("has a control character, or a space at its start or end"),
    }
}

/// Reads a [`path`] in a file; for `#[serde(deserialize_with)]`.
///
/// # Errors
/// As [`path`].
pub fn optional_path<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<PathBuf>, D::Error> {
    Option::<PathBuf>::deserialize(deserializer)?.map(path).transpose().map_err(serde::de::Error::custom)
}

/// Reads a list of texts, or one text with commas as on the command line; for `#[serde(deserialize_with)]`.
///
/// # Errors
/// If the value is neither.
pub fn optional_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of texts, or one text with commas")]
    enum List {
        Items(Vec<String>),
        Joined(String),
    }

    Ok(Option::<List>::deserialize(deserializer)?.map(|list| match list {
        List::Items(items) => items,
        List::Joined(text) => text.split(',').map(str::to_owned).collect(),
    }))
}

/// Splits `address` into host and port.
///
/// # Errors
/// The reason, if it is not `HOST:PORT` (an IPv6 host stands in brackets).
pub fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let refusal = || format!("`{address}` is not HOST:PORT, for example 127.0.0.1:7400");
    let (host, port) = address.rsplit_once(':').ok_or_else(refusal)?;
    let port = port.parse().map_err(|_| refusal())?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let strange = host.contains(|c: char| c.is_whitespace() || "/,;*@=$\"'".contains(c))
        || (host.contains(':') && !bracketed);
    if host.is_empty() || strange { Err(refusal()) } else { Ok((host, port)) }
}

/// Whether a listener on `host` listens on every interface, so that the address cannot be advertised.
pub fn is_wildcard(host: &str) -> bool {
    host == "0" || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_need_units_that_people_know() {
        assert_eq!("500ms".parse(), Ok(DurationText(Duration::from_millis(500))));
        assert!("fast".parse::<DurationText>().unwrap_err().contains("500ms"));
        assert_eq!("256MiB".parse(), Ok(ByteSizeText(256 << 20)));
        assert_eq!("17".parse(), Ok(ByteSizeText(17)));
        assert_eq!("1.5 gb".parse(), Ok(ByteSizeText(3 << 29)));
        assert!("MiB".parse::<ByteSizeText>().is_err());
        assert!("99999999TiB".parse::<ByteSizeText>().is_err());
    }

    #[test]
    fn a_tilde_is_the_home_directory_and_other_shell_syntax_is_refused() {
        let read = |text: &str| path_with_home(text.into(), Some("/home/ada".into()));
        assert_eq!(read("~/sk"), Ok("/home/ada/sk".into()));
        for kept in ["data", "./~/sk", "/srv/my data", "/srv/a~b"] {
            assert_eq!(read(kept), Ok(kept.into()));
        }
        for refused in
            ["~ada/sk", "$HOME/sk", "/srv/sk-${ID}", "%APPDATA%/sk", "\"/srv/sk\"", "/srv/sk\r", " /srv"]
        {
            assert!(read(refused).is_err(), "{refused} is taken");
        }
        assert!(path_with_home("~/sk".into(), None).unwrap_err().contains("HOME"));
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        assert_eq!(host_and_port("server-1:7400"), Ok(("server-1", 7400)));
        assert_eq!(host_and_port("[::1]:7400"), Ok(("[::1]", 7400)));
        for wrong in ["server-1", ":7400", "server-1:http", "::1:7400", "http://server-1:7400", "a b:1"] {
            assert!(host_and_port(wrong).is_err(), "{wrong} must be refused");
        }
    }
}

//! What a batch stores for its `node`: the options as an argument, and the submitter's variables in one
//! private variable.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::SlurmError;
use crate::{node_folder, refused, threads, variable};

pub const PACKED_VARIABLES: &str = "SLOTKEEPER_SLURM_VARIABLES";
/// The input file with the script.
pub const SCRIPT_FILE: &str = "slurm_script";
/// The submitter's path may not exist on the worker, which then takes its own program.
const START: &str = r#"[ -x "$0" ] && exec "$0" "$@"; exec slotkeeper "$@""#;
/// Linux gives a process at most a few MiB of variables.
const UNPACKED_BYTES_MAX: u64 = 16 << 20;

/// Stored batches have it, so a member keeps its name and its meaning.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    pub nodes: u32,
    pub tasks: u32,
    pub cpus_per_node: u32,
    pub cpus_per_task: u32,
    pub gpus_per_node: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_array: bool,
    /// The submitter's Unix user.
    pub user: String,
    pub umask: u32,
    pub chdir: String,
    /// The path of the script, or empty. Without one, `srun` or `salloc` ends the job.
    pub script: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdin: Option<String>,
    pub stdout: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub appends: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub runs_once: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// For each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mebibytes: Option<u64>,
    /// The GPUs of a step on each node, if the job has asked for fewer than its whole machines have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step_gpus: Option<u32>,
    /// Whether the script starts with the variables of a login shell.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logs_in: bool,
    /// Options that only the queries need.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// The option `--signal`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Warning {
    pub signal: i32,
    pub lead_seconds: u64,
    /// Otherwise the steps get it.
    pub is_for_script: bool,
}

impl Description {
    /// The command of the batch. The script's own arguments follow.
    pub fn command(&self) -> io::Result<Vec<String>> {
        let program = crate::whole_program()?.to_string_lossy().into_owned();
        let json = serde_json::to_string(self)?;
        Ok(["/bin/sh", "-c", START, &program, "slurm", "node", &json].map(str::to_owned).to_vec())
    }

    /// `None` for a batch that `slotkeeper submit` has made.
    pub fn of_command(words: &[String]) -> Option<Self> {
        serde_json::from_str(slotkeeper_api::workload::launch::slurm_description(words)?).ok()
    }
}

/// Variables, which need not be UTF-8. Exported shell functions have names that a launch could not carry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Variables(pub BTreeMap<OsString, OsString>);

/// Splits the value of `--export` at the commas outside quotes.
pub fn export_items(option: Option<&str>) -> Vec<&str> {
    let mut quote = None;
    let is_separator = |letter| {
        if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && matches!(letter, '"' | '\'') {
            quote = Some(letter);
        }
        letter == ',' && quote.is_none()
    };
    option.unwrap_or("ALL").split(is_separator).filter(|item| !item.is_empty()).collect()
}

impl Variables {
    /// Those of this process that `--export` names. A token, and all that belongs to this slot, stays here.
    pub fn exported(option: Option<&str>) -> Result<Self, SlurmError> {
        let items = export_items(option);
        let has = |word: &str| items.iter().any(|item| item.eq_ignore_ascii_case(word));
        if has("NONE") && items.len() > 1 {
            return Err(refused("--export=NONE takes no further variables"));
        }
        let is_wanted = |name: &OsStr| {
            let is_named = has("ALL") || items.iter().any(|item| name == *item);
            (is_named || name.as_bytes().starts_with(b"SLURM_"))
                && !name.as_bytes().starts_with(b"SLOTKEEPER_")
        };
        let mut variables = Self(std::env::vars_os().filter(|(name, _)| is_wanted(name)).collect());
        if threads::is_automatic() {
            variables.remove(threads::THREADS);
        }
        if let (Some(own), Some(path)) = (node_folder(), variable("PATH"))
            && variables.get("PATH").is_some()
        {
            let others: Vec<_> =
                path.split(':').filter(|folder| !std::path::Path::new(folder).starts_with(&own)).collect();
            variables.set("PATH", others.join(":"));
        }
        items
            .iter()
            .filter_map(|item| item.split_once('='))
            .for_each(|(name, value)| variables.set(name, value));
        Ok(variables)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(OsStr::new(name))?.to_str()
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.into(), value.to_string().into());
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(OsStr::new(name));
    }

    pub fn extend(&mut self, others: &Self) {
        self.0.extend(others.0.clone());
    }

    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_kept(&name.to_string_lossy()));
    }
}

impl From<Variables> for String {
    fn from(variables: Variables) -> Self {
        let entries =
            variables.0.iter().flat_map(|(name, value)| [name.as_bytes(), b"\0", value.as_bytes(), b"\0"]);
        let mut packer = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
        let packed = packer.write_all(&entries.collect::<Vec<_>>().concat()).and_then(|()| packer.finish());
        STANDARD.encode(packed.expect("a vector takes every write"))
    }
}

impl TryFrom<String> for Variables {
    type Error = io::Error;

    fn try_from(text: String) -> io::Result<Self> {
        let packed = STANDARD.decode(text).map_err(io::Error::other)?;
        let mut bytes = Vec::new();
        flate2::read::ZlibDecoder::new(&packed[..]).take(UNPACKED_BYTES_MAX).read_to_end(&mut bytes)?;
        let parts: Vec<_> = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes).collect();
        let (pairs, _) = parts.as_chunks();
        Ok(Self(pairs.iter().map(|&[name, value]| (name.to_owned(), value.to_owned())).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_variable_and_the_options_come_back_unchanged() {
        let mut variables = Variables::default();
        variables.set("BASH_FUNC_module%%", "() { a=b\n}");
        variables.set("EMPTY", "");
        variables.0.insert("RAW".into(), OsStr::from_bytes(b"\xff").into());
        assert_eq!(Variables::try_from(String::from(variables.clone())).unwrap(), variables);
        let description = Description { nodes: 2, script: Some(String::new()), ..Description::default() };
        assert_eq!(Description::of_command(&description.command().unwrap()), Some(description));
    }
}

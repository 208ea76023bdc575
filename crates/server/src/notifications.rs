//! The receiver of notifications that the server's configuration file names: a webhook or a command.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use async_trait::async_trait;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use serde_json::Value;
use slotkeeper_http::notifications::{DeliveryError, Receiver};
use slotkeeper_provider::Webhook;
use tokio::io::AsyncWriteExt as _;

use crate::config::ConfigError;
use crate::{text_file, values};

/// The keys of [`Keys`] in the configuration file.
pub(crate) const KEYS: [&str; 3] = ["notify_url", "notify_secret_file", "notify_command"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Keys {
    notify_url: Option<String>,
    #[serde(deserialize_with = "values::optional_path")]
    notify_secret_file: Option<PathBuf>,
    notify_command: Option<CommandLine>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a command line for the shell, or a list of its words")]
enum CommandLine {
    Shell(String),
    Words(Vec<String>),
}

/// A receiver, and the key that has named it.
#[derive(Clone)]
pub(crate) struct Configured {
    pub(crate) key: &'static str,
    pub(crate) receiver: Arc<dyn Receiver>,
}

/// The receiver in the file at `path`, if that names one.
pub(crate) fn read(path: &Path) -> Result<Option<Configured>, ConfigError> {
    let refused = |problem: String| ConfigError::File { path: path.to_owned(), problem };
    let keys: Keys = text_file::read(path).and_then(|text| text_file::from_toml(&text)).map_err(refused)?;

    let configured = match (keys.notify_url, keys.notify_secret_file, keys.notify_command) {
        (None, None, None) => return Ok(None),
        (Some(url), Some(secret_file), None) => {
            // The provider's messages name its own keys, which lack the prefix.
            let webhook = Webhook::new(&url, secret_file, None).map_err(|error| {
                refused(
                    error.0.replace("`url`", "`notify_url`").replace("`secret_file`", "`notify_secret_file`"),
                )
            })?;
            Configured { key: "notify_url", receiver: Arc::new(SignedWebhook(webhook)) }
        }
        (None, None, Some(line)) => {
            let command = Command::of(line).ok_or_else(|| refused("`notify_command` is empty".to_owned()))?;
            Configured { key: "notify_command", receiver: Arc::new(command) }
        }
        _ => {
            let problem = "give either `notify_url` with `notify_secret_file`, or `notify_command`";
            return Err(refused(problem.to_owned()));
        }
    };
    Ok(Some(configured))
}

struct SignedWebhook(Webhook);

#[async_trait]
impl Receiver for SignedWebhook {
    async fn deliver(&self, message: &Value) -> Result<(), DeliveryError> {
        self.0.post(message.clone()).await.map(drop).map_err(|error| DeliveryError(error.0))
    }
}

/// It gets the message on standard input, and never in an argument or a variable.
struct Command {
    program: String,
    arguments: Vec<String>,
}

impl Command {
    fn of(line: CommandLine) -> Option<Self> {
        match line {
            CommandLine::Shell(text) if text.trim().is_empty() => None,
            CommandLine::Shell(text) => {
                Some(Self { program: "/bin/sh".to_owned(), arguments: vec!["-c".to_owned(), text] })
            }
            CommandLine::Words(words) => {
                let (program, arguments) = words.split_first()?;
                Some(Self { program: program.clone(), arguments: arguments.to_vec() })
            }
        }
    }
}

/// Kills the processes of a command whose delivery is given up.
struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _they_have_exited = kill_process_group(group, Signal::KILL);
        }
    }
}

#[async_trait]
impl Receiver for Command {
    async fn deliver(&self, message: &Value) -> Result<(), DeliveryError> {
        let failed =
            |error: std::io::Error| DeliveryError(format!("`notify_command` cannot be run: {error}"));
        let mut command = tokio::process::Command::new(&self.program);
        command.args(&self.arguments).stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
        slotkeeper_agent::restore_defaults(command.as_std_mut());
        let mut child = command.spawn().map_err(failed)?;
        let mut guard = KillOnDrop(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));

        if let Some(mut input) = child.stdin.take() {
            let _the_command_need_not_read = input.write_all(format!("{message}\n").as_bytes()).await;
        }
        let status = child.wait().await.map_err(failed)?;
        guard.0 = None;

        if !status.success() {
            return Err(DeliveryError(format!(
                "`notify_command` failed ({status}); the leader's log has its errors"
            )));
        }
        Ok(())
    }
}

//! Runs the ApplicationMaster's client from the sources inside this program.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::Value;

use crate::exit::Exit;
use crate::failure::Failure;

const PACKAGE: &str = "src/io/slotkeeper/yarn";

/// Lists scripts and classes, as paths below `yarn/` with their text.
macro_rules! sources {
    ($($script:literal)+; $($class:literal)+) => {
        &[$(sources!(@file $script),)+ $(sources!(@file "src/io/slotkeeper/yarn/", $class, ".java"),)+]
    };
    (@file $($part:literal),+) => {
        (concat!($($part),+), include_str!(concat!("../../../yarn/", $($part),+)))
    };
}

const SOURCES: &[(&str, &str)] = sources! {
    "master.sh" "run" "worker.sh";
    "Client" "Election" "Folder" "Heartbeats" "Launcher" "Master" "Program" "Receiver" "Refusal" "Script"
    "Settings" "Signer" "Worker" "Workers"
};

/// The client's `result.json`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Application(String),
    Refused(String),
    Failed(String),
}

/// A temporary folder with the sources.
pub(super) struct JavaClient {
    folder: PathBuf,
}

impl JavaClient {
    pub(super) fn unpack() -> Result<Self, Failure> {
        let folder = std::env::temp_dir().join(format!("slotkeeper-yarn-{}", uuid::Uuid::new_v4()));
        let client = Self { folder };
        client.write_sources().map_err(|error| {
            Failure::new(Exit::Unavailable, format!("{}: {error}", client.folder.display()))
        })?;
        Ok(client)
    }

    fn write_sources(&self) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(&self.folder)?;
        fs::create_dir_all(self.folder.join(PACKAGE))?;
        SOURCES.iter().try_for_each(|(name, text)| fs::write(self.folder.join(name), text))
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the id of the application. The settings hold secrets, so they go through a pipe. Blocks.
    pub(super) fn run(&self, verb: &str, settings: &Value) -> Result<String, Failure> {
        let mut command = Command::new("sh");
        // Hadoop's log may go to standard output, which is for this program's data.
        command.arg(self.folder.join("run")).arg(verb).stdin(Stdio::piped()).stdout(io::stderr());
        let mut child = command.spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A script that ends before it reads has printed its cause.
            let _ = input.write_all(settings.to_string().as_bytes());
        }
        let status = child.wait()?;

        match serde_json::from_slice(&fs::read(self.folder.join("result.json")).unwrap_or_default()) {
            Ok(Outcome::Application(id)) => Ok(id),
            Ok(Outcome::Refused(cause)) => Err(Failure::new(Exit::Refused, cause)),
            Ok(Outcome::Failed(cause)) => Err(Failure::new(Exit::Unavailable, cause)),
            Err(_) if status.code() == Some(2) => {
                Err(Failure::usage("this machine cannot run YARN's client"))
            }
            Err(_) => Err(Failure::new(Exit::Unavailable, format!("YARN's client ended with {status}"))),
        }
    }
}

impl Drop for JavaClient {
    fn drop(&mut self) {
        // A folder that stays behind holds no secret.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_is_inside_the_program() {
        let client = JavaClient::unpack().unwrap();
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("yarn").join(PACKAGE)).unwrap() {
            let name = entry.unwrap().file_name();
            assert!(client.folder().join(PACKAGE).join(&name).exists(), "{name:?}");
        }
    }
}

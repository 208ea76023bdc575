//! `slotkeeper dev --flink-home`: the development TaskManagers' `flink` launcher.

use std::path::Path;

use slotkeeper_agent::flink::{self, FlinkError, FlinkHome, LAUNCHER, PluginBuild};
use slotkeeper_agent::{LaunchConfig, Launcher};
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;

use crate::config::ConfigError;
use crate::{DevServer, ServerError};

pub(super) struct DevFlink {
    home: FlinkHome,
    launcher: Launcher,
}

impl DevFlink {
    /// Checks the installation, and builds the plug-in if it has none. Blocks.
    pub(super) fn prepare(home: &Path, data_dir: &Path, servers: &[DevServer]) -> Result<Self, ServerError> {
        let refused =
            |error: FlinkError| ConfigError::Option { option: "--flink-home", problem: error.to_string() };
        let home = FlinkHome::open(home).map_err(refused)?;
        let servers: Vec<String> = servers.iter().map(|server| server.api_addr.clone()).collect();
        let mut launcher =
            home.launcher(PluginBuild::Blocking, data_dir, "127.0.0.1", &servers).map_err(refused)?;
        // All processes run on this machine, so a local directory is a shared one.
        let storage = std::path::absolute(data_dir.join("flink"))
            .map_err(|error| ServerError::Unavailable(format!("no folder for Flink's data: {error}")))?;
        launcher.env.insert("SLOTKEEPER_FLINK_STORAGE".to_owned(), storage.display().to_string());
        launcher.is_flink = true;
        Ok(Self { home, launcher })
    }

    /// Adds Flink's labels and launcher to a TaskManager.
    pub(super) fn offer(&self, registration: &mut RegisterTaskManager, launch: &mut LaunchConfig) {
        registration.labels.extend(self.home.labels(registration.task_manager_id.as_str()));
        launch.launchers.insert(flink::name(LAUNCHER), self.launcher.clone());
    }
}

//! A shared store and wall clocks that a scenario can change while the servers run.
//!
//! Their files are in the folder `machines` of the run. Containers run as another user, so the files are open
//! to all users. Only its owner can enter the run's folder.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::options::Scenario;
use super::target::{SERVERS, Server};
use crate::faketime;
use crate::outcome::{Checked, OrFail};
use crate::storm::store;

pub struct Machines {
    pub folder: PathBuf,
}

impl Machines {
    pub fn in_folder(folder: &Path) -> Self {
        Self { folder: folder.join("machines") }
    }

    /// Prepares what the scenario needs. Returns the variables for each server, which sees the folder at
    /// `seen_at`.
    pub fn prepare(&self, scenario: Scenario, seen_at: &Path) -> Checked<[Vec<String>; 3]> {
        fs::create_dir(&self.folder)?;
        set_mode(&self.folder, 0o755)?;

        if scenario.needs_shared_store() {
            for server in SERVERS {
                store::mount(&self.folder, server.0)?;
            }
            let variable = |Server(index)| {
                vec![format!("SLOTKEEPER_STORE={}", store::mount_point(seen_at, index).display())]
            };
            return Ok(SERVERS.map(variable));
        }

        if scenario == Scenario::WrongClock {
            let library = faketime::library().or_invalid("libfaketime is missing")?;
            fs::copy(library, self.folder.join("libfaketime.so"))?;
            for server in SERVERS {
                self.set_clock(server, 0)?;
            }
            return Ok(SERVERS.map(|server| clock_variables(seen_at, server)));
        }
        Ok(Default::default())
    }

    pub fn set_clock(&self, server: Server, seconds_ahead: i64) -> Checked {
        // The server must never read a half-written file.
        let draft = self.folder.join("clock.new");
        fs::write(&draft, format!("+{seconds_ahead}\n"))?;
        set_mode(&draft, 0o644)?;
        Ok(fs::rename(draft, clock_file(&self.folder, server))?)
    }
}

fn clock_variables(folder: &Path, server: Server) -> Vec<String> {
    vec![
        format!("LD_PRELOAD={}/libfaketime.so", folder.display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", clock_file(folder, server).display()),
        "FAKETIME_CACHE_DURATION=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        "NO_FAKE_STAT=1".to_owned(),
    ]
}

fn clock_file(folder: &Path, server: Server) -> PathBuf {
    folder.join(format!("clock-{}", server.number()))
}

fn set_mode(path: &Path, mode: u32) -> std::io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

//! Raw options of `slotkeeper server`, from flags, the environment and the configuration file.
//!
//! - One definition yields the flag `--data-dir`, the variable `SLOTKEEPER_DATA_DIR` and the key `data_dir`.
//! - Flags override the environment, which overrides the file.
//! - An unknown key in the file is an error that names its line.
//!
//! `config.rs` validates the combination.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::config::ConfigError;
use crate::text_file;
use crate::values::{self, ByteSizeText, DurationText};

/// The log format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormatOption {
    /// For people.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// Named sets of Raft timings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProfileOption {
    /// A local network: failover from a silent leader takes about 0.6 s.
    #[default]
    Lan,
    /// Servers that are always far apart: failover takes about 2 s.
    Wan,
    /// The same as `wan`.
    Slow,
}

/// All options; `None` where the source does not set one.
#[derive(Debug, Clone, Default, PartialEq, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServerOptions {
    /// TOML file with any of these options; keys use `_` instead of `-`
    #[arg(long, env = "SLOTKEEPER_CONFIG", value_name = "FILE")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// Data directory
    #[arg(long, env = "SLOTKEEPER_DATA_DIR", value_name = "DIR")]
    #[serde(deserialize_with = "values::optional_path")]
    pub data_dir: Option<PathBuf>,
    /// Listen address for clients [default: 127.0.0.1:7400]
    #[arg(long, env = "SLOTKEEPER_API_ADDR", value_name = "HOST:PORT")]
    pub api_addr: Option<String>,
    /// Listen address for the other servers [default: 127.0.0.1:7401]
    #[arg(long, env = "SLOTKEEPER_PEER_ADDR", value_name = "HOST:PORT")]
    pub peer_addr: Option<String>,
    /// Address to advertise to clients, if it differs from --api-addr
    #[arg(long, env = "SLOTKEEPER_ADVERTISE_API_ADDR", value_name = "HOST:PORT")]
    pub advertise_api_addr: Option<String>,
    /// Address to advertise to the other servers, if it differs from --peer-addr
    #[arg(long, env = "SLOTKEEPER_ADVERTISE_PEER_ADDR", value_name = "HOST:PORT")]
    pub advertise_peer_addr: Option<String>,
    /// Peer addresses of all initial members, including this one; the same list on each
    #[arg(long, env = "SLOTKEEPER_INITIAL_CLUSTER", value_name = "PEER,PEER,...", value_delimiter = ',')]
    #[serde(deserialize_with = "values::optional_list")]
    pub initial_cluster: Option<Vec<String>>,
    /// Join a running cluster as a learner, through this API address; write http://HOST:PORT to send the
    /// token without TLS
    #[arg(long, env = "SLOTKEEPER_JOIN", value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Lost member to replace once this server has caught up
    #[arg(long, env = "SLOTKEEPER_REPLACE", value_name = "NODE_ID")]
    pub replace: Option<u64>,
    /// The shortest Raft timeouts, which grow on slow disks and links; the same on every server [default: lan]
    #[arg(long, env = "SLOTKEEPER_PROFILE", value_name = "NAME")]
    pub profile: Option<ProfileOption>,
    /// Log format [default: human]
    #[arg(long, env = "SLOTKEEPER_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<LogFormatOption>,
    /// Log filter, for example `info,slotkeeper::leader=debug`
    #[arg(long, env = "SLOTKEEPER_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Free disk space below which this server refuses to start or to take new writes [default: 512MiB, or
    /// four times the data]
    #[arg(long, env = "SLOTKEEPER_FREE_SPACE_FLOOR", value_name = "SIZE")]
    pub free_space_floor: Option<ByteSizeText>,
    /// Maximum number of requests queued for the leader [default: 8192]
    #[arg(long, env = "SLOTKEEPER_QUEUE_LENGTH", value_name = "COUNT")]
    pub queue_length: Option<u32>,
    /// Maximum number of allocation requests that wait for capacity [default: 8192]
    #[arg(long, env = "SLOTKEEPER_WAITING_LENGTH", value_name = "COUNT")]
    pub waiting_length: Option<u32>,
    /// Time after which a write's outcome is reported as unknown [default: 10s]
    #[arg(long, env = "SLOTKEEPER_SUBMISSION_DEADLINE", value_name = "DURATION")]
    pub submission_deadline: Option<DurationText>,
    /// Log entries between snapshots, 100 to 1000000; a large state waits for more [default: 5000]
    #[arg(long, env = "SLOTKEEPER_SNAPSHOT_INTERVAL", value_name = "ENTRIES")]
    pub snapshot_interval: Option<u64>,
    /// Maximum number of client connections; at the limit, idle ones are closed first [default: 32768]
    #[arg(long, env = "SLOTKEEPER_CONNECTIONS_MAX", value_name = "COUNT")]
    pub connections_max: Option<u32>,
    /// Threads that serve clients [default: one per CPU, at least 2]
    #[arg(long, env = "SLOTKEEPER_WORKER_THREADS", value_name = "COUNT")]
    pub worker_threads: Option<u32>,
    /// Time limit at shutdown to transfer leadership and finish accepted requests [default: 10s]
    #[arg(long, env = "SLOTKEEPER_STOP_DEADLINE", value_name = "DURATION")]
    pub stop_deadline: Option<DurationText>,
}

impl ServerOptions {
    /// The options of the file at `path`.
    ///
    /// # Errors
    /// A file that cannot be read, is not TOML, has an unknown key or a value of a wrong form; with its line.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let others = [
            &crate::security::KEYS[..],
            &crate::store::KEYS,
            &crate::invited::KEYS,
            &crate::notifications::KEYS,
            &[crate::extensions::PROVIDERS],
        ]
        .concat();
        let options = text_file::read(path).and_then(|text| text_file::from_toml_without(&text, &others));
        options.map_err(|problem| ConfigError::File { path: path.to_owned(), problem })
    }

    /// Fills unset options from `weaker`.
    #[must_use]
    pub fn over(self, weaker: Self) -> Self {
        Self {
            config: self.config.or(weaker.config),
            data_dir: self.data_dir.or(weaker.data_dir),
            api_addr: self.api_addr.or(weaker.api_addr),
            peer_addr: self.peer_addr.or(weaker.peer_addr),
            advertise_api_addr: self.advertise_api_addr.or(weaker.advertise_api_addr),
            advertise_peer_addr: self.advertise_peer_addr.or(weaker.advertise_peer_addr),
            initial_cluster: self.initial_cluster.or(weaker.initial_cluster),
            join: self.join.or(weaker.join),
            replace: self.replace.or(weaker.replace),
            profile: self.profile.or(weaker.profile),
            log_format: self.log_format.or(weaker.log_format),
            log: self.log.or(weaker.log),
            free_space_floor: self.free_space_floor.or(weaker.free_space_floor),
            queue_length: self.queue_length.or(weaker.queue_length),
            waiting_length: self.waiting_length.or(weaker.waiting_length),
            submission_deadline: self.submission_deadline.or(weaker.submission_deadline),
            snapshot_interval: self.snapshot_interval.or(weaker.snapshot_interval),
            connections_max: self.connections_max.or(weaker.connections_max),
            worker_threads: self.worker_threads.or(weaker.worker_threads),
            stop_deadline: self.stop_deadline.or(weaker.stop_deadline),
        }
    }

    /// Fills the options that flags and the environment leave unset from the configuration file.
    ///
    /// # Errors
    /// As [`ServerOptions::from_file`].
    pub fn with_file(self) -> Result<Self, ConfigError> {
        match self.config.clone() {
            None => Ok(self),
            Some(path) => Ok(self.over(Self::from_file(&path)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        server: ServerOptions,
    }

    #[test]
    fn an_unknown_key_is_refused_with_its_line() {
        let problem =
            text_file::from_toml::<ServerOptions>("data_dir = \"x\"\nqueue_size = 3\n").unwrap_err();
        assert!(problem.starts_with("line 2: ") && problem.contains("queue_size"), "{problem}");
    }

    #[test]
    fn a_value_of_a_wrong_form_is_refused_with_its_line() {
        let problem =
            text_file::from_toml::<ServerOptions>("\n\nsubmission_deadline = \"soon\"\n").unwrap_err();
        assert!(
            problem.starts_with("line 3: `submission_deadline`") && problem.contains("500ms"),
            "{problem}"
        );
    }

    #[test]
    fn the_file_takes_values_as_the_flags_do() {
        let line = Line::parse_from([
            "server",
            "--initial-cluster",
            "x:1,y:2",
            "--free-space-floor",
            "1k",
            "--stop-deadline",
            "1m",
        ]);
        let file = "initial_cluster = 'x:1,y:2'\nfree_space_floor = 1024\nstop_deadline = 'PT60S'";
        assert_eq!(text_file::from_toml(file), Ok(line.server));
    }

    #[test]
    fn a_flag_beats_the_file() {
        let line = Line::parse_from(["server", "--api-addr", "a:1", "--initial-cluster", "x:1,y:2"]);
        let file =
            text_file::from_toml::<ServerOptions>("api_addr = 'b:2'\npeer_addr = 'b:3'\nprofile = 'wan'")
                .unwrap();
        let merged = line.server.over(file);
        assert_eq!(merged.api_addr.as_deref(), Some("a:1"));
        assert_eq!(merged.peer_addr.as_deref(), Some("b:3"));
        assert_eq!(merged.profile, Some(ProfileOption::Wan));
        assert_eq!(merged.initial_cluster, Some(vec!["x:1".to_owned(), "y:2".to_owned()]));
    }

    #[test]
    fn a_file_that_can_not_be_read_is_named() {
        let error = ServerOptions::from_file(Path::new("/nowhere/slotkeeper.toml")).unwrap_err();
        assert!(error.to_string().contains("/nowhere/slotkeeper.toml"), "{error}");
    }
}

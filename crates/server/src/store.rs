//! The options of a server's store.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Deserialize;
use slotkeeper_raft::Consensus;
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::store::{PAGE_OBJECTS_MAX, Replication};
use slotkeeper_store::service::{Setting, StoreService, Stores};
use slotkeeper_store::{FolderCopy, Reserve};

use crate::config::{ConfigError, ServerConfig};
use crate::text_file;
use crate::values::{self, ByteSizeText, DurationText};

/// The keys of [`StoreOptions`] in the configuration file.
pub(crate) const KEYS: [&str; 3] = ["store", "store_size", "store_retention"];
const SIZE_DEFAULT: u64 = 100 << 30;
/// As long as the job of an ended batch stays.
const RETENTION_MAX: Duration = Duration::from_millis(slotkeeper_api::units::DURATION_MS_MAX);
const RETENTION: Duration = Duration::from_millis(slotkeeper_state::limits::BATCH_RETENTION_MS);
const RETENTION_MIN: Duration = Duration::from_secs(1);
/// The default of `free_space_floor` is at least this.
const FLOOR_BYTES: u64 = 512 << 20;

/// Where the folders, logs and results of jobs are kept.
#[derive(Debug, Clone, Default, clap::Args, Deserialize)]
#[serde(default)]
pub struct StoreOptions {
    /// Where the folders, logs and results of jobs are kept: `replicated`, a folder that all servers share,
    /// `s3://BUCKET/PREFIX`, or `off` [default: the cluster's store; `replicated` in a new cluster]
    #[arg(long, env = "SLOTKEEPER_STORE", value_name = "PLACE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub(crate) store: Option<PathBuf>,
    /// How much the store may hold [default: 100GiB]
    #[arg(long, env = "SLOTKEEPER_STORE_SIZE", value_name = "SIZE")]
    store_size: Option<ByteSizeText>,
    /// How long the store keeps the results of an ended batch [default: 30d]
    #[arg(long, env = "SLOTKEEPER_STORE_RETENTION", value_name = "DURATION")]
    store_retention: Option<DurationText>,
    /// Whether a new cluster or a lone server has a store without the option.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) has_default: bool,
}

impl StoreOptions {
    /// Fills unset options from the configuration file, and with the defaults of `slotkeeper server`.
    pub(crate) fn with_file(self, path: Option<&Path>) -> Result<Self, ConfigError> {
        let read = |path: &Path| {
            let file = text_file::read(path).and_then(|text| text_file::from_toml::<Self>(&text));
            file.map_err(|problem| ConfigError::File { path: path.to_owned(), problem })
        };
        let file = path.map(read).transpose()?.unwrap_or_default();
        let merged = Self {
            store: self.store.or(file.store),
            store_size: self.store_size.or(file.store_size),
            store_retention: self.store_retention.or(file.store_retention),
            has_default: true,
        };
        merged.checked_setting().map(|_| merged)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.store_size.map_or(SIZE_DEFAULT, |size| size.0)
    }

    pub(crate) fn retention(&self) -> Duration {
        self.store_retention.map_or(RETENTION, |retention| retention.0)
    }

    fn checked_setting(&self) -> Result<Option<Setting>, ConfigError> {
        if !(RETENTION_MIN..=RETENTION_MAX).contains(&self.retention()) {
            let problem = "it is 1s to 3650d".to_owned();
            return Err(ConfigError::Option { option: "--store-retention", problem });
        }
        self.store.as_deref().map(Setting::parse).transpose().map_err(invalid)
    }

    /// Returns the service, and the task that repairs a replicated store. It does not touch the store, so one
    /// that is away does not keep the server from starting.
    pub(crate) fn start(
        &self,
        consensus: &Consensus,
        replica: &Replica,
        reserve: &Reserve,
    ) -> Result<(Arc<StoreService>, BoxFuture<'static, ()>), ConfigError> {
        let setting = self.checked_setting()?;
        let copy = Arc::new(FolderCopy::new(reserve.clone()).map_err(invalid)?);
        let replication =
            Replication::new(consensus, copy, setting.as_ref().map(Setting::text), PAGE_OBJECTS_MAX);

        let stores =
            Stores::new(setting, self.has_default, replica.clone(), replication.clone(), reserve.clone());
        Ok((Arc::new(StoreService::new(stores, self.size_bytes(), self.retention())), replication.run()))
    }
}

/// Well above the floor, so that the log can grow beside a full store.
pub(crate) fn reserve(config: &ServerConfig) -> Reserve {
    Reserve::new(&config.data_dir, config.free_space_floor_bytes.unwrap_or(FLOOR_BYTES).saturating_mul(4))
}

fn invalid(error: impl std::error::Error) -> ConfigError {
    ConfigError::Option { option: "--store", problem: error.to_string() }
}

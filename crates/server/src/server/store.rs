//! The options of a server's store.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use slotkeeper_base::logging;
use slotkeeper_http::store::Store;
use slotkeeper_http::store::service::StoreService;
use slotkeeper_raft::storage::STORE_FOLDER;

use super::config::{ConfigError, ServerConfig};
use super::text_file;
use super::values::{self, ByteSizeText, DurationText};

/// The keys of [`StoreOptions`] in the configuration file.
pub(super) const KEYS: [&str; 3] = ["store", "store_size", "store_retention"];
const SIZE_DEFAULT: u64 = 100 << 30;
/// As long as the job of an ended batch stays.
const RETENTION_MAX: Duration = Duration::from_millis(slotkeeper_api::units::DURATION_MS_MAX);
const RETENTION: Duration = Duration::from_millis(slotkeeper_model::domain::limits::BATCH_RETENTION_MS);
const RETENTION_MIN: Duration = Duration::from_secs(1);
/// The default of `free_space_floor` is at least this.
const FLOOR_BYTES: u64 = 512 << 20;

/// Where the folders, logs and results of jobs are kept.
#[derive(Debug, Clone, Default, clap::Args, Deserialize)]
#[serde(default)]
pub struct StoreOptions {
    /// Folder that all servers share, `s3://BUCKET/PREFIX`, or `off`; it keeps the folders, logs and results of
    /// jobs [default: for a lone server and `dev`, `store` in the data directory]
    #[arg(long, env = "SLOTKEEPER_STORE", value_name = "PLACE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub(super) store: Option<PathBuf>,
    /// How much the store may hold [default: 100GiB]
    #[arg(long, env = "SLOTKEEPER_STORE_SIZE", value_name = "SIZE")]
    store_size: Option<ByteSizeText>,
    /// How long the store keeps the results of an ended batch [default: 30d]
    #[arg(long, env = "SLOTKEEPER_STORE_RETENTION", value_name = "DURATION")]
    store_retention: Option<DurationText>,
    /// Whether a lone server has a store without the option.
    #[arg(skip)]
    #[serde(skip)]
    has_default: bool,
}

impl StoreOptions {
    /// Fills unset options from the configuration file, and with the defaults of `slotkeeper server`.
    pub(super) fn with_file(self, path: Option<&Path>) -> Result<Self, ConfigError> {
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
        merged.checked_store(merged.store.as_deref()).map(|_| merged)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.store_size.map_or(SIZE_DEFAULT, |size| size.0)
    }

    pub(super) fn retention(&self) -> Duration {
        self.store_retention.map_or(RETENTION, |retention| retention.0)
    }

    fn checked_store(&self, location: Option<&Path>) -> Result<Option<Store>, ConfigError> {
        if !(RETENTION_MIN..=RETENTION_MAX).contains(&self.retention()) {
            let problem = "it is 1s to 3650d".to_owned();
            return Err(ConfigError::Option { option: "--store-retention", problem });
        }
        let store = location.filter(|location| *location != Path::new("off")).map(Store::new).transpose();
        store.map_err(|error| ConfigError::Option { option: "--store", problem: error.to_string() })
    }

    /// A store that is away does not keep the server from starting. The data directory must exist.
    pub(super) async fn start(
        &self,
        config: &ServerConfig,
    ) -> Result<Option<Arc<StoreService>>, ConfigError> {
        let default = || self.has_default.then(|| config.data_dir.join(STORE_FOLDER));
        let Some(mut store) = self.checked_store(self.store.clone().or_else(default).as_deref())? else {
            return Ok(None);
        };
        // Well above the floor, because the default floor grows with the server's data.
        let kept_free_bytes = config.free_space_floor_bytes.unwrap_or(FLOOR_BYTES).saturating_mul(4);
        if let Err(error) = store.prepare(&config.data_dir, kept_free_bytes).await {
            logging::warn!(%error, "the store cannot be opened");
        }
        Ok(Some(Arc::new(StoreService::new(
            store,
            self.size_bytes(),
            self.retention(),
            self.store.is_none(),
        ))))
    }
}

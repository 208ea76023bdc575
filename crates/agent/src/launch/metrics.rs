//! Writes the sizes of what an agent keeps to a file, for the textfile collector of node_exporter.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use slotkeeper_base::files;
use slotkeeper_base::logging::debug;

use super::Launches;
use crate::flink::plugin;

const FILE: &str = "metrics.prom";
const INTERVAL: Duration = Duration::from_secs(15);

impl Launches {
    /// Runs for as long as the agent does.
    pub(crate) async fn keep_writing_metrics(launches: Weak<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(launches) = launches.upgrade() else { return };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || launches.write_metrics()).await {
                debug!(%error, "the metrics cannot be written");
            }
        }
    }

    fn write_metrics(&self) -> io::Result<()> {
        let plugins = plugin::of_images(&self.work_dir.0).len() as u64;
        let gauges = [
            ("ended_kept_bytes", "Directories of ended work", self.results.kept_bytes()),
            ("uploads_pending", "Ended tasks that wait for the store", self.results.pending_uploads()),
            ("folder_cache_bytes", "Chunks of folders", self.dir_cache.bytes()),
            ("image_cache_bytes", "Unpacked images", self.images.cached_bytes()),
            ("flink_plugins", "Flink plug-ins that were built for images", plugins),
        ];
        let families = gauges.map(|(name, help, value)| {
            let name = format!("slotkeeper_agent_{name}");
            let series = format!("{name}{{task_manager={:?}}}", self.task_manager_id);
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{series} {value}\n")
        });

        files::replace(&self.work_dir.0.join(FILE), families.concat(), 0o640)
    }
}

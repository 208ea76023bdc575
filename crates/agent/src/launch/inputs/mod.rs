//! Fetches the input files of work. The tasks of a batch have the same files, so the latest are cached.

pub(super) mod dir_cache;
pub(super) mod start_file;
pub(super) mod stdin;
pub(super) mod task_inputs;

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use slotkeeper_api::workload::batches::StoredFile;
use slotkeeper_client::{Client, ClientError};
use tokio::sync::Mutex;

use self::start_file::StartFile;
use crate::work::Work;

/// Each has at most 1 MiB.
const CACHED_MAX: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Uploads with their ids, which are hashes of the content. The newest is first.
#[derive(Default)]
pub(super) struct Inputs(Mutex<VecDeque<(String, Vec<StoredFile>)>>);

impl Inputs {
    /// Waits through an outage of the servers. A stop of the work ends the wait.
    pub(super) async fn fetch_files(
        &self,
        work: &Work,
        client: &Client,
        task_manager_id: &str,
    ) -> Result<Vec<StartFile>, String> {
        let Some(id) = work.files_id() else { return Ok(Vec::new()) };
        loop {
            let mut cached = self.0.lock().await;
            if let Some((_, files)) = cached.iter().find(|(known, _)| *known == id) {
                return Ok(files.iter().map(start_file).collect());
            }
            match client.inputs(task_manager_id, &work.allocation_id.to_string()).await {
                Ok(fetched) => {
                    let files = fetched.files.iter().map(start_file).collect();
                    cached.push_front((id, fetched.files));
                    cached.truncate(CACHED_MAX);
                    return Ok(files);
                }
                Err(ClientError::Unavailable { .. }) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(error) => return Err(format!("the input files cannot be fetched: {error}")),
            }
        }
    }
}

fn start_file(file: &StoredFile) -> StartFile {
    let mode = if file.executable { 0o755 } else { 0o644 };
    StartFile { path: Path::new("work").join(&file.path), bytes: file.content.clone(), mode }
}

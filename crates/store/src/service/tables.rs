//! Reads the tables of batches. The store keeps each as a folder whose stream is the file's text.

use std::sync::Arc;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::tables::{StoredTable, TABLE_BYTES_MAX, Table};

use super::{OpenStore, ServiceError, dirs, unavailable};

impl OpenStore {
    /// Tasks that start together share one read, which goes on if its caller gives up.
    pub async fn table(&self, stored: StoredTable) -> Result<Arc<Table>, ServiceError> {
        let key = format!("{} {:?}", dirs::key_of(&stored.dir), stored.format);
        let tables = &self.session.tables;
        let cell = tables.get(&key).unwrap_or_else(|| tables.insert(key.clone(), Arc::default(), 0));
        if let Some(table) = cell.get() {
            return Ok(Arc::clone(table));
        }

        let this = self.clone();
        let reading = tokio::spawn(async move {
            let read = || async {
                let table = this.read_table(stored).await?;
                this.session.tables.insert(key, Arc::clone(&cell), table.bytes());
                Ok(Arc::new(table))
            };
            cell.get_or_try_init(read).await.cloned()
        });
        reading.await.map_err(|error| unavailable(&error.to_string()))?
    }

    async fn read_table(&self, StoredTable { dir, format }: StoredTable) -> Result<Table, ServiceError> {
        let gone =
            || ServiceError::new(ProblemCode::OutputRemoved, "the store no longer has the job's table");
        let mut text = Vec::new();
        for id in self.chunks_of(&dirs::key_of(&dir)).await?.ok_or_else(gone)? {
            if text.len() <= TABLE_BYTES_MAX {
                text.extend_from_slice(&self.dir_chunk(&dir, id).await?);
            }
        }

        let parsed = tokio::task::spawn_blocking(move || Table::parse(&text, format)).await;
        let parsed = parsed.map_err(|error| unavailable(&error.to_string()))?;
        parsed.map_err(|error| ServiceError::invalid("table", error.to_string()))
    }
}

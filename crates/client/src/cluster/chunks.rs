//! Cuts a stream into the chunks of the store, and uploads them while it is still being written.

use std::io::{self, Write};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::cluster::store::{CHUNK_BYTES_MAX, ContentId};
use tokio::sync::mpsc;

use crate::error::ClientError;

/// With the chunk that waits and the one that is being written, this bounds the memory.
const UPLOADS_AT_ONCE: usize = 4;

/// The stream. Its writes block while the uploads lag, and fail after one has failed.
pub struct ChunkWriter {
    buffer: Vec<u8>,
    /// Each with the offset of its end.
    chunks: Vec<(ContentId, u64)>,
    uploads: mpsc::Sender<(ContentId, Bytes)>,
}

impl ChunkWriter {
    /// The bytes written so far.
    pub fn offset(&self) -> u64 {
        self.chunks.last().map_or(0, |(_, end)| *end) + self.buffer.len() as u64
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Ends the chunk here.
    pub fn cut(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let id = ContentId::of(&self.buffer);
        self.chunks.push((id, self.offset()));
        let bytes = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES_MAX));
        self.uploads.blocking_send((id, bytes.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES_MAX {
            self.cut()?;
        }
        let count = bytes.len().min(CHUNK_BYTES_MAX - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a thread of its own, and passes each chunk to `upload`. Returns the chunks, each with the
/// offset of its end.
pub async fn upload_stream<T: Send + 'static, Upload: Future<Output = Result<(), ClientError>>>(
    write: impl FnOnce(&mut ChunkWriter) -> io::Result<T> + Send + 'static,
    upload: impl Fn(ContentId, Bytes) -> Upload,
) -> Result<(T, Vec<(ContentId, u64)>), ClientError> {
    let (uploads, mut waiting) = mpsc::channel(1);
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = ChunkWriter { buffer: Vec::new(), chunks: Vec::new(), uploads };
        let written = write(&mut writer)?;
        writer.cut().map(|()| (written, writer.chunks))
    });
    let chunks = futures::stream::poll_fn(move |context| waiting.poll_recv(context));
    chunks.map(|(id, bytes)| upload(id, bytes)).buffer_unordered(UPLOADS_AT_ONCE).try_collect::<()>().await?;
    let written = writing.await.unwrap_or_else(|error| Err(error.into()));
    written.map_err(|error| ClientError::Unsendable(error.to_string()))
}

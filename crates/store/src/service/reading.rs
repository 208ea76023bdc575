//! Reads the logs and results of an ended process from the store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{ProcessRecord, Span, StoredLog, StoredResult};
use slotkeeper_api::workload::output::{
    FILE_PIECE_BYTES, FILES_PER_PAGE, FileEntry, FileKind, FileListing, LISTED_CONTENT_BYTES,
    LOG_PIECE_BYTES, LogPiece,
};
use slotkeeper_api::workload::relay::{Finding, Topic};
use slotkeeper_api::workload::task_inputs::{FilePiece, TaskResults};
use slotkeeper_api::workload::work_files::normalized;
use slotkeeper_state::{AllocationId, JobId};

use super::results::{Content, Stored, has_uploaded_files};
use super::{OpenStore, ServiceError};

const RECORD_BYTES_MAX: u64 = 32 << 20;
const PIECE_OVERHEAD_BYTES: usize = 100;

/// The stream of one pack.
struct Reader<'a> {
    store: &'a OpenStore,
    prefix: String,
    stored: Stored,
}

fn damaged() -> ServiceError {
    ServiceError::new(ProblemCode::OutputRemoved, "the store has a damaged record of this process")
}

/// A place in the results of one process.
#[derive(Clone, Copy, Default)]
pub struct ResultPosition {
    pub file: usize,
    pub offset: u64,
}

impl OpenStore {
    async fn reader(
        &self,
        job: &JobId,
        id: AllocationId,
        content: Content,
    ) -> Result<Option<Reader<'_>>, ServiceError> {
        let index = self.index(job, content).await?;
        Ok(index.and_then(|(prefix, index)| Some(Reader { store: self, prefix, stored: index.get(id)? })))
    }

    /// Reads the results of a process from `at` on, until `bytes_left` is used up. Also returns where the
    /// rest starts. `None` if the store does not have the process.
    pub async fn results(
        &self,
        job: &JobId,
        (task, id): (u32, AllocationId),
        mut at: ResultPosition,
        bytes_left: &mut u64,
    ) -> Result<Option<(TaskResults, Option<ResultPosition>)>, ServiceError> {
        let Some(reader) = self.reader(job, id, Content::Results).await? else { return Ok(None) };
        if reader.stored.process.unsynced {
            let problem = format!(
                "the results of task {task} of job `{job}` may be cut short, because their machine restarted \
                 before they were stored; `slotkeeper jobs retry {job}` makes them again"
            );
            return Err(ServiceError::new(ProblemCode::OutputRemoved, problem));
        }

        let problem = reader.stored.process.result_problem.clone();
        let mut results = TaskResults { task, problem, pieces: Vec::new() };

        for (path, &StoredResult { span, executable, .. }) in
            reader.record().await?.files.iter().skip(at.file)
        {
            if *bytes_left == 0 {
                return Ok(Some((results, Some(at))));
            }
            let content = reader.read(span, at.offset, *bytes_left).await?;
            let end = at.offset.saturating_add(content.len() as u64);
            *bytes_left =
                bytes_left.saturating_sub((content.len() + path.len() + PIECE_OVERHEAD_BYTES) as u64);
            results.pieces.push(FilePiece {
                path: path.clone(),
                size: span.bytes,
                executable,
                offset: at.offset,
                content,
            });

            if end < span.bytes {
                return Ok(Some((results, Some(ResultPosition { offset: end, ..at }))));
            }
            at = ResultPosition { file: at.file + 1, offset: 0 };
        }
        Ok(Some((results, None)))
    }

    /// `None` if the store does not have the process.
    pub async fn answer(
        &self,
        job: &JobId,
        id: AllocationId,
        topic: &Topic,
    ) -> Result<Option<Finding>, ServiceError> {
        // Undeclared files are for the owner, so a question for `OnlyResults` never reaches them.
        let mut undeclared = None;
        if matches!(topic, Topic::Files { .. } | Topic::Content { .. }) {
            undeclared = self.answer_from(Content::Undeclared, job, id, topic).await?;
        }
        if matches!(undeclared, None | Some(Finding::Failed(_))) {
            return Ok(self.answer_from(Content::Results, job, id, topic).await?.or(undeclared));
        }
        Ok(undeclared)
    }

    async fn answer_from(
        &self,
        content: Content,
        job: &JobId,
        id: AllocationId,
        topic: &Topic,
    ) -> Result<Option<Finding>, ServiceError> {
        let Some(reader) = self.reader(job, id, content).await? else { return Ok(None) };
        let (topic, only_results) = match topic {
            Topic::OnlyResults { .. } if has_uploaded_files(&reader.stored.process) => {
                return Ok(Some(Finding::NoResult));
            }
            Topic::OnlyResults { of } => (&**of, true),
            _ => (topic, false),
        };

        let record = reader.record().await?;
        Ok(Some(match topic {
            Topic::Log { setup: true, offset, tail, .. } => {
                let none = slotkeeper_api::cluster::store::StoredLog::default();
                Finding::Log(reader.log(record.setup.as_ref().unwrap_or(&none), *offset, *tail).await?)
            }
            Topic::Log { stderr, offset, tail, .. } => {
                let logs = [&record.stdout, &record.stderr];
                let mut piece = reader.log(logs[usize::from(*stderr)], *offset, *tail).await?;
                let other = logs[usize::from(!*stderr)];
                piece.other_stream_has_output = other.size > 0 || other.lost.is_some();
                piece.unsynced = record.is_unsynced;
                Finding::Log(piece)
            }
            Topic::Files { path, cursor, .. } => match record.files.get(&normalized(path)) {
                Some(file) => {
                    let is_small = file.span.bytes <= LISTED_CONTENT_BYTES;
                    let content = reader.read(file.span, 0, if is_small { u64::MAX } else { 0 }).await?;

                    let mut listing = FileListing::default();
                    listing.file = entry(&record, path, Some(file));
                    listing.content = content;
                    Finding::Files(listing)
                }
                None => directory(&record, path, cursor.as_deref())
                    .map_or_else(|| not_stored(path, only_results), Finding::Files),
            },
            Topic::Content { path, offset, version, .. } => match record.files.get(&normalized(path)) {
                Some(file) if version.is_none_or(|wanted| wanted == file.version) => {
                    Finding::Content { bytes: reader.read_bytes(file.span, *offset, FILE_PIECE_BYTES).await? }
                }
                Some(_) => Finding::Failed(format!("`{}` has changed during the copy", path.escape_debug())),
                None => not_stored(path, only_results),
            },
            _ => return Ok(None),
        }))
    }
}

fn not_stored(path: &str, only_results: bool) -> Finding {
    if only_results {
        return Finding::NoResult;
    }
    let path = if path.is_empty() { "." } else { path }.escape_debug();
    Finding::Failed(format!(
        "`{path}`: its machine no longer serves it, and it is not among the task's stored files"
    ))
}

/// Without a file it is a directory.
fn entry(record: &ProcessRecord, path: &str, file: Option<&StoredResult>) -> FileEntry {
    let name = normalized(path).rsplit('/').next().unwrap_or_default().to_owned();
    match file {
        Some(&StoredResult { span, executable, version }) => {
            let mut entry = FileEntry::new(name, FileKind::File);
            entry.size = span.bytes;
            entry.executable = executable;
            entry.version = version;
            entry.unsynced = record.is_unsynced;
            entry
        }
        None => FileEntry::new(name, FileKind::Directory),
    }
}

fn directory(record: &ProcessRecord, path: &str, cursor: Option<&str>) -> Option<FileListing> {
    let mut prefix = normalized(path);
    prefix.extend((!prefix.is_empty()).then_some('/'));
    let later = record.files.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
    let mut children = BTreeMap::new();
    for (inner, file) in later.map_while(|(path, file)| Some((path.strip_prefix(&prefix)?, file))) {
        let (name, file) = inner.split_once('/').map_or((inner, Some(file)), |(name, _)| (name, None));
        children.insert(name, file);
    }
    if children.is_empty() {
        return None;
    }
    let page = children.into_iter().filter(|(name, _)| Some(*name) > cursor).take(FILES_PER_PAGE);
    let items: Vec<_> = page.map(|(name, file)| entry(record, name, file)).collect();
    let next_cursor = items.get(FILES_PER_PAGE - 1).map(|last| last.name.clone());

    let mut listing = FileListing::default();
    listing.file = entry(record, path, None);
    listing.items = items;
    listing.next_cursor = next_cursor;
    listing.only_results = true;
    listing.incomplete = record.is_incomplete;
    Some(listing)
}

impl Reader<'_> {
    async fn record(&self) -> Result<Arc<ProcessRecord>, ServiceError> {
        let records = &self.store.session.records;
        let key = format!("{}/{}", self.prefix, self.stored.process.allocation_id);
        if let Some(record) = records.get(&key) {
            return Ok(record);
        }
        let bytes = self.read(self.stored.record, 0, RECORD_BYTES_MAX).await?;
        let record = serde_json::from_slice(&bytes).map_err(|_| damaged())?;
        Ok(records.insert(key, Arc::new(record), bytes.len() as u64))
    }

    async fn read(&self, span: Span, from: u64, count: u64) -> Result<Vec<u8>, ServiceError> {
        Ok(self.read_bytes(span, from, count).await?.into())
    }

    /// At most `count` bytes of `span`, from its byte `from` on. Bytes of a single chunk are not copied.
    async fn read_bytes(&self, span: Span, from: u64, count: u64) -> Result<Bytes, ServiceError> {
        let chunks = &self.stored.chunks;
        let mut at = span.offset.saturating_add(from);
        let end = at.saturating_add(count.min(span.bytes.saturating_sub(from)));
        let mut parts = Vec::new();
        while at < end {
            let number = chunks.partition_point(|(_, chunk_end)| *chunk_end <= at);
            let (id, chunk_end) = *chunks.get(number).ok_or_else(damaged)?;
            let chunk = self.store.chunk(&self.prefix, id).await?;
            let stop = end.min(chunk_end);
            let position =
                |offset: u64| chunk.len().checked_sub(usize::try_from(chunk_end.checked_sub(offset)?).ok()?);
            let part = position(at).zip(position(stop)).and_then(|(first, last)| chunk.get(first..last));
            parts.push(chunk.slice_ref(part.filter(|part| !part.is_empty()).ok_or_else(damaged)?));
            at = stop;
        }
        Ok(if let [only] = &parts[..] { only.clone() } else { parts.concat().into() })
    }

    async fn log(&self, log: &StoredLog, offset: u64, tail: Option<u64>) -> Result<LogPiece, ServiceError> {
        let mut wanted = offset;
        if let Some(lines) = tail {
            wanted = wanted.max(self.start_of_tail(log, lines).await?);
        }
        let piece = log.pieces.iter().find(|(start, span)| start.saturating_add(span.bytes) > wanted);
        let &(start, span) = piece.unwrap_or(&(log.size, Span { offset: 0, bytes: 0 }));
        let offset = wanted.max(start);
        let data = self.read(span, offset - start, LOG_PIECE_BYTES).await?;
        let next_offset = offset.saturating_add(data.len() as u64);

        let mut piece = LogPiece::default();
        piece.data = data;
        piece.offset = offset;
        piece.next_offset = next_offset;
        piece.size = log.size;
        piece.ended = next_offset >= log.size;
        piece.removed_bytes = offset - wanted;
        piece.lost = log.lost;
        piece.file_missing = log.file_missing;
        Ok(piece)
    }

    async fn start_of_tail(&self, log: &StoredLog, mut lines: u64) -> Result<u64, ServiceError> {
        if lines == 0 {
            return Ok(log.size);
        }
        for &(start, span) in log.pieces.iter().rev() {
            // The last byte belongs to the last line, whether or not it is a line feed.
            let count = log.size.saturating_sub(start).saturating_sub(1).min(LOG_PIECE_BYTES);
            let bytes = self.read(span, 0, count).await?;
            for (at, _) in bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                lines -= 1;
                if lines == 0 {
                    return Ok(start + at as u64 + 1);
                }
            }
        }
        Ok(0)
    }
}

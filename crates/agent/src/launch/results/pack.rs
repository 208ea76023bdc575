//! Writes the output and the results of ended tasks into the stream of a pack.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use slotkeeper_api::cluster::store::{CHUNK_BYTES_MAX, ProcessRecord, Span, StoredLog, StoredResult};
use slotkeeper_api::workload::output::Process;
use slotkeeper_client::cluster::chunks::ChunkWriter;

use super::files;
use super::survey::Survey;
use super::syncing::UNSYNCED_PROBLEM;
use crate::launch::process::log_files;
use crate::launch::user::as_owner;
use crate::launch::work_dir::AllocationDir;

const PROBLEM_CHARS_MAX: usize = 200;

/// One process in a pack.
pub(super) struct Packed {
    pub(super) process: Process,
    pub(super) record: Span,
    /// Why a required result is missing.
    pub(super) failure: Option<String>,
}

/// Blocks. Only a failure of the stream is an error.
pub(super) fn write(
    stream: &mut ChunkWriter,
    has_logs: bool,
    mut process: Process,
    dir: &AllocationDir,
    mut survey: Survey,
) -> io::Result<Packed> {
    let mut record = ProcessRecord::default();
    if has_logs {
        record.stdout = write_log(stream, &dir.log(false))?;
        record.stderr = write_log(stream, &dir.log(true))?;
    }
    if has_logs && dir.setup_log().exists() {
        record.setup = Some(write_log(stream, &dir.setup_log())?);
    }
    if !survey.files.is_empty() {
        let work = dir.work();
        record.files = as_owner(&work, || write_results(stream, &work, &mut survey))?;
    }
    if process.unsynced && !record.files.is_empty() {
        survey.note_left_out(UNSYNCED_PROBLEM.to_owned(), true);
    }
    record.is_incomplete = survey.is_incomplete;
    record.is_unsynced = process.unsynced;

    process.output_lost = record.stdout.lost.is_some() || record.stderr.lost.is_some();
    process.result_problem = summary(&survey.problems);
    process.running = false;
    process.store_pending = false;
    process.stored = true;
    Ok(Packed {
        process,
        record: append(stream, &serde_json::to_vec(&record)?)?,
        failure: summary(&survey.failures),
    })
}

/// As many problems as fit, and the number of the others.
fn summary(problems: &[String]) -> Option<String> {
    let mut text: String = problems.first()?.chars().take(PROBLEM_CHARS_MAX).collect();
    for (number, problem) in problems.iter().enumerate().skip(1) {
        if text.len() + problem.len() > PROBLEM_CHARS_MAX {
            return Some(format!("{text}; and {} more", problems.len() - number));
        }
        text = format!("{text}; {problem}");
    }
    Some(text)
}

fn append(stream: &mut ChunkWriter, bytes: &[u8]) -> io::Result<Span> {
    let offset = stream.offset();
    stream.write_all(bytes).map(|()| Span { offset, bytes: bytes.len() as u64 })
}

fn write_log(stream: &mut ChunkWriter, path: &Path) -> io::Result<StoredLog> {
    let mut log = StoredLog::default();
    loop {
        let Ok(piece) = log_files::read(path, log.size, None, true) else {
            return Ok(StoredLog { file_missing: true, ..log });
        };
        if !piece.data.is_empty() {
            log.pieces.push((piece.offset, append(stream, &piece.data)?));
        }
        log.size = piece.next_offset;
        if piece.ended || piece.data.is_empty() {
            return Ok(StoredLog { lost: piece.lost, file_missing: piece.file_missing, ..log });
        }
    }
}

fn write_results(
    stream: &mut ChunkWriter,
    work: &Path,
    survey: &mut Survey,
) -> io::Result<BTreeMap<String, StoredResult>> {
    let mut results = BTreeMap::new();
    for (path, is_required) in std::mem::take(&mut survey.files) {
        match files::open(work, Path::new(&path)).and_then(|file| write_file(stream, file)) {
            Ok(stored) => {
                results.insert(path, stored);
            }
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(error),
            Err(error) => survey.note_left_out(format!("`{path}` cannot be read: {error}"), is_required),
        }
    }
    Ok(results)
}

fn write_file(stream: &mut ChunkWriter, file: File) -> io::Result<StoredResult> {
    let found = file.metadata()?;
    // Equal large files then have equal chunks, which the store keeps once.
    let is_large = found.len() >= CHUNK_BYTES_MAX as u64;
    if is_large {
        stream.cut()?;
    }

    let span = Span { offset: stream.offset(), bytes: found.len() };
    if io::copy(&mut file.take(span.bytes), stream)? < span.bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if is_large {
        stream.cut()?;
    }
    Ok(StoredResult { span, executable: found.mode() & 0o100 != 0, version: files::version_of(&found) })
}

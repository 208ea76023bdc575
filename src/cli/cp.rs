//! `slotkeeper cp`: copies a file or a directory out of the working directory of a launched process.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::{HumanBytes, ProgressBar};

use super::context::Context;
use super::exit::Exit;
use super::failure::Failure;
use super::logs::choice::{self, Subject};
use super::printer::spinner;
use crate::api::ProblemCode;
use crate::api::allocations::AllocationDetails;
use crate::api::output::{FILE_PIECE_BYTES, FileEntry, FileKind, Process};
use crate::client::{ClientError, ProcessReader};
use crate::server::signals::StopSignals;

/// Pieces that are under way together.
const WINDOW: usize = 3;
/// Files of one piece that are under way together.
const SMALL_FILES: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Copy a file or a directory out of the working directory of a launched process
#[derive(Debug, clap::Args)]
pub(super) struct Cp {
    /// A job or an allocation, and a path in its working directory; `JOB:.` is all of it
    #[arg(value_name = "JOB:PATH", value_parser = source)]
    source: (String, String),
    /// The name of the copy, or an existing directory to copy into
    #[arg(value_name = "LOCAL")]
    local: PathBuf,
    /// The task, counted from 0 [default: task 0, or the newest process of work without tasks]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
}

fn source(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once(':').filter(|(job, _)| !job.is_empty());
    let (job, path) =
        parts.ok_or("the source is JOB:PATH, such as `train:model.pt`; `cp` copies only out of a job")?;
    Ok((job.to_owned(), path.to_owned()))
}

pub(super) async fn run(verb: &Cp, context: &Context) -> Result<(), Failure> {
    let reader = find(verb, context).await?;
    let mut signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals cannot be received: {error}")))?;
    let copier = Copier { reader, context, progress: spinner("copying") };
    let (files, bytes) = tokio::select! {
        copied = copier.all(&verb.source.1, &verb.local) => copied?,
        _ = signals.next() => return Err(Failure::new(Exit::Refused, "interrupted: the copy is not complete")),
    };
    drop(copier);
    let sentence =
        format!("copied {files} {}, {}", if files == 1 { "file" } else { "files" }, HumanBytes(bytes));
    context.printer.done(&serde_json::json!({"files": files, "bytes": bytes}), &sentence);
    Ok(())
}

async fn find(verb: &Cp, context: &Context) -> Result<ProcessReader, Failure> {
    let job = &verb.source.0;
    let listed = match choice::find(job, verb.task, context).await? {
        Subject::Allocation(reader) => return Ok(reader),
        Subject::Job(listed) => listed,
    };
    let task = verb.task.or_else(|| listed.items.last()?.task.map(|_| 0));
    let process =
        choice::newest(&listed.items, task).pop().ok_or_else(|| choice::nothing(job, task, &listed))?;
    choice::check_is_last(job, process, &listed, context).await?;
    if let Some(first) = process.task.filter(|first| verb.task.is_none() && first.count > 1) {
        context.printer.talk(&format!("this is task 0 of {}; `--task` chooses another", first.count));
    }
    if let Some(doubt) = unfinished(job, process, context).await {
        context.printer.talk(&format!("warning: {doubt}, so its files may be incomplete"));
    }
    if let Some(failure) = choice::unreachable(&listed.unreachable) {
        context.printer.talk(&format!("warning: {}; a later attempt may be there", failure.message));
    }
    Ok(context.client.process(job, process.allocation_id, &process.task_manager_id))
}

/// Why the files of `process` may not be the result of its task.
async fn unfinished(job: &str, process: &Process, context: &Context) -> Option<&'static str> {
    let id = process.allocation_id;
    let has_failed = match context.client.allocation(&id.to_string()).await {
        Ok(AllocationDetails::Living(_)) => return Some("the process still runs"),
        Ok(AllocationDetails::Ended(end)) => end.exit.is_none_or(|exit| exit.code != Some(0)),
        // The cluster forgets old allocations, but not the result of a task.
        Err(_) => {
            let task = process.task.filter(|task| task.batch)?;
            !context.client.has_task_succeeded(job, task.index).await.ok()?
        }
    };
    has_failed.then_some("the process has not succeeded")
}

struct Copier<'a> {
    reader: ProcessReader,
    context: &'a Context,
    progress: ProgressBar,
}

/// A file that is removed unless it has got its final name.
struct Draft(PathBuf);

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn not_written(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{path:?} cannot be written: {error}"))
}

impl Copier<'_> {
    /// Returns the numbers of files and bytes.
    async fn all(&self, path: &str, local: &Path) -> Result<(u64, u64), Failure> {
        let top = self.patiently(|| self.reader.files(path, None)).await?.file;
        if top.kind == FileKind::Other {
            return Err(Failure::new(Exit::Refused, format!("{path:?} is neither a file nor a directory")));
        }
        let is_into = local.is_dir() || local.as_os_str().as_encoded_bytes().ends_with(b"/");
        if is_into {
            fs::create_dir_all(local).map_err(|error| not_written(local, &error))?;
        }
        let name = Path::new(path).file_name().filter(|_| is_into && !path.ends_with("/."));
        let local = name.map_or_else(|| local.to_owned(), |name| local.join(name));
        let (mut open, mut files, mut bytes) = (vec![(path.to_owned(), local, top)], 0, 0);
        let mut small = Vec::new();
        while let Some((path, local, entry)) = open.pop() {
            match entry.kind {
                FileKind::File if entry.size < FILE_PIECE_BYTES => small.push((path, local, entry)),
                FileKind::File => {
                    bytes += self.file(&path, &local, &entry).await?;
                    files += 1;
                }
                FileKind::Directory => {
                    fs::create_dir_all(&local).map_err(|error| not_written(&local, &error))?;
                    for entry in self.entries(&path).await? {
                        let inner = Path::new(&path).join(&entry.name).display().to_string();
                        open.push((inner, local.join(&entry.name), entry));
                    }
                }
                FileKind::Other => {
                    let warning = format!(
                        "warning: skipped {path:?}: a link, a special file, or a name that is not UTF-8"
                    );
                    self.progress.suspend(|| self.context.printer.talk(&warning));
                }
            }
        }
        let copies = small.iter().map(|(path, local, entry)| self.file(path, local, entry));
        let sizes: Vec<u64> =
            futures::stream::iter(copies).buffer_unordered(SMALL_FILES).try_collect().await?;
        Ok((files + sizes.len() as u64, bytes + sizes.iter().sum::<u64>()))
    }

    async fn entries(&self, path: &str) -> Result<Vec<FileEntry>, Failure> {
        let (mut entries, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let page = self.patiently(|| self.reader.files(path, cursor.as_deref())).await?;
            // The names come from another machine, and must not lead out of the local directory.
            let is_path =
                |entry: &&FileEntry| Path::new(&entry.name).file_name() != Some(entry.name.as_ref());
            if let Some(entry) = page.items.iter().find(is_path) {
                return Err(Failure::new(
                    Exit::Refused,
                    format!("the agent lists {:?}, which is no file name", entry.name),
                ));
            }
            entries.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(entries);
            }
        }
    }

    async fn file(&self, path: &str, local: &Path, entry: &FileEntry) -> Result<u64, Failure> {
        let failed = |error| not_written(local, &error);
        // A name such as `/dev/stdout` is written through, never replaced.
        let is_replaced = !local.symlink_metadata().is_ok_and(|found| !found.is_file());
        let draft =
            is_replaced.then(|| Draft(local.with_file_name(format!(".slotkeeper-{}", uuid::Uuid::new_v4()))));
        let mode = if entry.executable { 0o777 } else { 0o666 };
        let target = draft.as_ref().map_or(local, |draft| &draft.0);
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(target)
            .map_err(failed)?;
        // A small file is read in one step, so it may have changed since it was listed.
        let count = entry.size / FILE_PIECE_BYTES + 1;
        let version = (count > 1).then_some(entry.version);
        let piece = |number: u64| {
            self.patiently(move || self.reader.content(path, number * FILE_PIECE_BYTES, version))
        };
        let (mut pieces, mut bytes) = (futures::stream::iter(0..count).map(piece).buffered(WINDOW), 0);
        while let Some(piece) = pieces.try_next().await? {
            file.write_all(&piece).map_err(failed)?;
            bytes += piece.len() as u64;
            self.progress.set_message(format!(
                "{path:?}: {} of {}",
                HumanBytes(bytes),
                HumanBytes(entry.size)
            ));
        }
        if bytes == count * FILE_PIECE_BYTES {
            return Err(Failure::new(Exit::Refused, format!("{path:?} has changed during the copy")));
        }
        draft.iter().try_for_each(|draft| fs::rename(&draft.0, local)).map_err(failed)?;
        Ok(bytes)
    }

    /// Repeats a call while the agent is unreachable, for `--timeout`.
    async fn patiently<T, Call: Future<Output = Result<T, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.context.deadline;
        loop {
            match call().await {
                Err(error)
                    if error.code() == Some(ProblemCode::AgentUnreachable) && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer.map_err(choice::failure),
            }
        }
    }
}

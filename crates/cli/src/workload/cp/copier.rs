//! Copies a file or a directory of one process, piece by piece.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::{HumanBytes, ProgressBar};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::bulk_reads::{ProcessPart, ProcessRead};
use slotkeeper_api::workload::output::{FILE_PIECE_BYTES, FileEntry, FileKind, FileListing, Process};
use slotkeeper_api::workload::work_files::{ResultPattern, in_work_dir, normalized};
use slotkeeper_client::{ClientError, ProcessReader};
use tokio::sync::Semaphore;

use super::local_file::{self, not_written};
use super::read_queue::ReadQueue;
use super::wanted::Wanted;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::workload::logs::choice;

/// Pieces that are under way together.
const WINDOW: usize = 3;
/// Files of one piece that are under way together, for each process.
const SMALL_FILES: usize = 128;
/// Files of several pieces that are under way together, for all processes.
const LARGE_FILES: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const PASSING: [ProblemCode; 2] = [ProblemCode::AgentUnreachable, ProblemCode::StoreUnavailable];
const UNSYNCED: &str = "the machine restarted before the files were synced, so they may be cut short";

/// What the copiers of one job share.
pub(super) struct Shared<'a> {
    context: &'a Context,
    pub(super) reads: ReadQueue<'a>,
    large_files: Semaphore,
    /// Whether the copy is of the declared results, and so has no unchanged input.
    wants_results: bool,
    /// Set when a directory has come from the store, which has only its results.
    has_only_results: &'a Cell<bool>,
}

impl<'a> Shared<'a> {
    pub(super) fn new(
        context: &'a Context,
        job_id: &'a str,
        wants_results: bool,
        has_only_results: &'a Cell<bool>,
    ) -> Self {
        let reads = ReadQueue::new(&context.client, job_id);
        Self { context, reads, large_files: Semaphore::new(LARGE_FILES), wants_results, has_only_results }
    }
}

pub(super) struct Copier<'a> {
    shared: &'a Shared<'a>,
    reader: ProcessReader,
    progress: ProgressBar,
    /// Whether the copy is of the declared results, and the store is known to have them all.
    has_stored_results: bool,
    /// Listings by their paths, until the copy of the path uses them. That of a small file has its content.
    listed: RefCell<BTreeMap<String, FileListing>>,
}

fn incomplete(cause: &str) -> Failure {
    Failure::new(Exit::Refused, format!("the copy is not complete: {cause}"))
}

/// Refuses a full piece, because the file has then grown.
fn last_piece(path: &str, piece: Bytes) -> Result<Bytes, Failure> {
    if piece.len() as u64 == FILE_PIECE_BYTES {
        return Err(Failure::new(Exit::Refused, format!("{path:?} has changed during the copy")));
    }
    Ok(piece)
}

impl<'a> Copier<'a> {
    pub(super) fn new(shared: &'a Shared<'a>, reader: ProcessReader, progress: ProgressBar) -> Self {
        Self { shared, reader, progress, has_stored_results: false, listed: RefCell::default() }
    }

    pub(super) fn knowing(self, process: &Process) -> Self {
        let is_whole = process.stored && process.result_problem.is_none() && !process.unsynced;
        Self { has_stored_results: self.shared.wants_results && is_whole, ..self }
    }

    /// Returns the numbers of files and bytes.
    pub(super) async fn copy(&self, wanted: &Wanted<'_>, local: &Path) -> Result<(u64, u64), Failure> {
        let patterns = match wanted {
            Wanted::Path(path) => return self.path(path, local).await,
            Wanted::Matches(patterns) => patterns,
        };

        let mut found = BTreeMap::new();
        let mut is_incomplete = false;
        for (text, pattern) in patterns {
            if let Some((path, entry)) = self.stored_result(text).await {
                found.insert(path, entry);
            } else {
                is_incomplete |= self.search(pattern, &mut found).await?;
            }
        }
        if found.is_empty() {
            let texts: Vec<_> = patterns.iter().map(|(text, _)| format!("{text:?}")).collect();
            let failure = Failure::new(Exit::Refused, format!("no file matches {}", texts.join(" or ")));
            return Err(if is_incomplete {
                failure.with_hint(
                    "some files were not searched: they were unreadable, or beyond the limits for results",
                )
            } else {
                failure.with_kind(FailureKind::NoSuchFile)
            });
        }

        // A match in a directory that matches too is copied with that.
        let mut tops = Vec::new();
        for (path, entry) in &found {
            if path.ancestors().skip(1).all(|parent| !found.contains_key(parent)) {
                let folder = local.join(path.parent().unwrap_or(path));
                fs::create_dir_all(&folder).map_err(|error| not_written(&folder, &error))?;
                tops.push((path.display().to_string(), local.join(path), entry.clone()));
            }
        }
        self.trees(tops, is_incomplete).await
    }

    /// The result that a pattern without wildcards names. The store answers for a file by itself, whereas a
    /// search lists directories, and so asks the agent too.
    async fn stored_result(&self, pattern: &str) -> Option<(PathBuf, FileEntry)> {
        let path = normalized(&in_work_dir(pattern));
        if !self.has_stored_results || path.is_empty() || path.contains(['*', '?', '[', '{', '\\']) {
            return None;
        }

        let listing = self.listing(&path, None).await.ok()?;
        let entry = listing.file.clone();
        self.listed.borrow_mut().insert(path.clone(), listing);
        Some((path.into(), entry))
    }

    async fn listing(&self, path: &str, cursor: Option<&str>) -> Result<FileListing, ClientError> {
        let read = ProcessRead {
            path: path.to_owned(),
            cursor: cursor.map(str::to_owned),
            ..self.reader.read_for(ProcessPart::Files)
        };
        self.shared.reads.read(read).await?.into_listing()
    }

    /// Adds the matches of `pattern` to `found`. Returns whether the process has further files out of reach.
    async fn search(
        &self,
        pattern: &ResultPattern,
        found: &mut BTreeMap<PathBuf, FileEntry>,
    ) -> Result<bool, Failure> {
        let mut open = vec![(PathBuf::new(), BTreeSet::from([0]))];
        let mut is_incomplete = false;
        while let Some((directory, mut matched)) = open.pop() {
            pattern.enter(&mut matched);
            for mut entry in self.entries(&directory.display().to_string(), &mut is_incomplete).await? {
                let (next, is_named) = pattern.step(&matched, entry.name.as_ref());
                let path = directory.join(&entry.name);
                // As for results, no link is followed below `**`, where it could go in circles.
                if is_named && entry.kind == FileKind::Other && self.leads_to_directory(&path).await? {
                    entry.kind = FileKind::Directory;
                }

                if next.contains(&pattern.0.len()) {
                    found.insert(path, entry);
                } else if !next.is_empty() && entry.kind == FileKind::Directory {
                    open.push((path, next));
                }
            }
        }
        Ok(is_incomplete)
    }

    /// The agent refuses a link that leads nowhere, or out of the working directory.
    async fn leads_to_directory(&self, link: &Path) -> Result<bool, Failure> {
        let link = link.display().to_string();
        match self.patiently(|| self.listing(&link, None)).await {
            Err(failure) if failure.exit == Exit::Refused => Ok(false),
            listing => Ok(listing?.file.kind == FileKind::Directory),
        }
    }

    /// Whether a directory above `path` shows that it does not exist. A refusal alone can have other causes.
    async fn is_absent(&self, path: &str) -> bool {
        let path = in_work_dir(path);
        let mut directory = PathBuf::new();
        for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
            let mut is_incomplete = false;
            match self.entries(&directory.display().to_string(), &mut is_incomplete).await {
                Ok(entries) if entries.iter().any(|entry| entry.name == name) => directory.push(name),
                Ok(_) => return !is_incomplete && name != "..",
                Err(_) => return false,
            }
        }
        false
    }

    async fn path(&self, path: &str, local: &Path) -> Result<(u64, u64), Failure> {
        let listing = match self.patiently(|| self.listing(path, None)).await {
            Err(failure) if failure.exit == Exit::Refused && self.is_absent(path).await => {
                return Err(failure.with_kind(FailureKind::NoSuchFile));
            }
            listing => listing?,
        };
        let top = listing.file.clone();
        if top.kind == FileKind::Other {
            return Err(Failure::new(Exit::Refused, format!("{path:?} is neither a file nor a directory")));
        }
        let is_into = local.is_dir() || local.as_os_str().as_encoded_bytes().ends_with(b"/");
        if is_into {
            fs::create_dir_all(local).map_err(|error| not_written(local, &error))?;
        }
        let name = Path::new(path).file_name().filter(|_| is_into && !path.ends_with("/."));
        let local = name.map_or_else(|| local.to_owned(), |name| local.join(name));
        let is_incomplete = listing.incomplete;
        self.listed.borrow_mut().insert(path.to_owned(), listing);
        self.trees(vec![(path.to_owned(), local, top)], is_incomplete).await
    }

    /// Copies each entry from its path to its local path, a directory with all that it has.
    async fn trees(
        &self,
        mut open: Vec<(String, PathBuf, FileEntry)>,
        mut is_incomplete: bool,
    ) -> Result<(u64, u64), Failure> {
        let (mut files, mut bytes) = (0, 0);
        let mut small = Vec::new();
        let mut missing = None;
        while let Some((path, local, entry)) = open.pop() {
            if entry.unsynced {
                missing = Some(UNSYNCED);
            }
            match entry.kind {
                FileKind::File if entry.size < FILE_PIECE_BYTES => small.push((path, local, entry)),
                FileKind::File => {
                    bytes += self.large_file(&path, &local, &entry).await?;
                    files += 1;
                }
                FileKind::Directory => {
                    fs::create_dir_all(&local).map_err(|error| not_written(&local, &error))?;
                    for entry in self.entries(&path, &mut is_incomplete).await? {
                        let inner = Path::new(&path).join(&entry.name).display().to_string();
                        open.push((inner, local.join(&entry.name), entry));
                    }
                }
                _ => {
                    let warning = format!(
                        "warning: skipped {path:?}: a link, a special file, or a name that is not UTF-8"
                    );
                    self.progress.suspend(|| self.shared.context.printer.talk(&warning));
                    missing = Some("links or special files were skipped; `tar` in the job keeps them");
                }
            }
        }
        let copies = small.iter().map(|(path, local, entry)| self.small_file(path, local, entry));
        let sizes: Vec<u64> =
            futures::stream::iter(copies).buffer_unordered(SMALL_FILES).try_collect().await?;

        let unreadable =
            is_incomplete.then_some("some files were unreadable, or beyond the limits for results");
        if let Some(cause) = missing.or(unreadable) {
            return Err(incomplete(cause));
        }
        Ok((files + sizes.len() as u64, bytes + sizes.iter().sum::<u64>()))
    }

    async fn entries(&self, path: &str, is_incomplete: &mut bool) -> Result<Vec<FileEntry>, Failure> {
        let (mut entries, mut cursor) = (Vec::new(), None::<String>);
        let mut first_page = self.listed.borrow_mut().remove(path);
        loop {
            let page = match first_page.take() {
                Some(page) => page,
                None => self.patiently(|| self.listing(path, cursor.as_deref())).await?,
            };

            // The names come from another machine, and must not lead out of the local directory.
            let is_path =
                |entry: &&FileEntry| Path::new(&entry.name).file_name() != Some(entry.name.as_ref());
            if let Some(entry) = page.items.iter().find(is_path) {
                return Err(Failure::new(
                    Exit::Refused,
                    format!("the agent lists {:?}, which is no file name", entry.name),
                ));
            }
            self.shared.has_only_results.update(|earlier| earlier || page.only_results);
            *is_incomplete |= page.incomplete;
            entries.extend(
                page.items.into_iter().filter(|entry| !(self.shared.wants_results && entry.unchanged_input)),
            );
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(entries);
            }
        }
    }

    /// A small file is read in one step, so it may have changed since it was listed.
    async fn small_file(&self, path: &str, local: &Path, entry: &FileEntry) -> Result<u64, Failure> {
        let listed = self.listed.borrow_mut().remove(path);
        let content = match listed {
            Some(listing) if listing.content.len() as u64 == entry.size => listing.content.into(),
            _ => self.patiently(|| self.first_piece(path)).await?,
        };
        let pieces = futures::stream::iter([Ok(last_piece(path, content)?)]);

        // Many small files are under way, so each is opened only when its content is there.
        local_file::write(local, entry, pieces, |bytes| self.show_progress(path, bytes, entry)).await
    }

    async fn first_piece(&self, path: &str) -> Result<Bytes, ClientError> {
        let read = ProcessRead { path: path.to_owned(), ..self.reader.read_for(ProcessPart::Content) };
        self.shared.reads.read(read).await?.into_content()
    }

    async fn large_file(&self, path: &str, local: &Path, entry: &FileEntry) -> Result<u64, Failure> {
        let _turn = self.shared.large_files.acquire().await;
        let last = entry.size / FILE_PIECE_BYTES;
        let piece = |number: u64| async move {
            let read = || self.reader.content(path, number * FILE_PIECE_BYTES, Some(entry.version));
            let piece = self.patiently(read).await?;
            if number == last { last_piece(path, piece) } else { Ok(piece) }
        };

        let pieces = futures::stream::iter(0..=last).map(piece).buffered(WINDOW);
        local_file::write(local, entry, pieces, |bytes| self.show_progress(path, bytes, entry)).await
    }

    fn show_progress(&self, path: &str, bytes: u64, entry: &FileEntry) {
        if !self.progress.is_hidden() {
            self.progress.set_message(format!(
                "{path:?}: {} of {}",
                HumanBytes(bytes),
                HumanBytes(entry.size)
            ));
        }
    }

    /// Repeats a call while the agent or the store is unreachable, for `--timeout`.
    async fn patiently<T, Call: Future<Output = Result<T, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.shared.context.deadline;
        loop {
            match call().await {
                Err(error)
                    if error.code().is_some_and(|code| PASSING.contains(&code))
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer.map_err(choice::failure),
            }
        }
    }
}

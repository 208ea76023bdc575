//! Copies a file or a directory of one process, piece by piece.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::{HumanBytes, ProgressBar};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::output::{FILE_PIECE_BYTES, FileEntry, FileKind};
use slotkeeper_api::workload::work_files::{ResultPattern, in_work_dir};
use slotkeeper_base::files;
use slotkeeper_client::{ClientError, ProcessReader};

use super::wanted::Wanted;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::workload::logs::choice;

/// Pieces that are under way together.
const WINDOW: usize = 3;
/// Files of one piece that are under way together.
const SMALL_FILES: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const PASSING: [ProblemCode; 2] = [ProblemCode::AgentUnreachable, ProblemCode::StoreUnavailable];
const UNSYNCED: &str = "the machine restarted before the files were synced, so they may be cut short";

pub(super) struct Copier<'a> {
    pub(super) reader: ProcessReader,
    pub(super) context: &'a Context,
    pub(super) progress: ProgressBar,
    /// Whether it copies the declared results, and so no unchanged input.
    pub(super) wants_results: bool,
    /// Set when a directory has come from the store, which has only its results.
    pub(super) has_only_results: &'a std::cell::Cell<bool>,
}

fn incomplete(cause: &str) -> Failure {
    Failure::new(Exit::Refused, format!("the copy is not complete: {cause}"))
}

fn not_written(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{path:?} cannot be written: {error}"))
}

impl Copier<'_> {
    /// Returns the numbers of files and bytes.
    pub(super) async fn copy(&self, wanted: &Wanted<'_>, local: &Path) -> Result<(u64, u64), Failure> {
        let patterns = match wanted {
            Wanted::Path(path) => return self.path(path, local).await,
            Wanted::Matches(patterns) => patterns,
        };

        let mut found = BTreeMap::new();
        let mut is_incomplete = false;
        for (_, pattern) in patterns {
            is_incomplete |= self.search(pattern, &mut found).await?;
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
        match self.patiently(|| self.reader.files(&link, None)).await {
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
        let listing = match self.patiently(|| self.reader.files(path, None)).await {
            Err(failure) if failure.exit == Exit::Refused && self.is_absent(path).await => {
                return Err(failure.with_kind(FailureKind::NoSuchFile));
            }
            listing => listing?,
        };
        let top = listing.file;
        if top.kind == FileKind::Other {
            return Err(Failure::new(Exit::Refused, format!("{path:?} is neither a file nor a directory")));
        }
        let is_into = local.is_dir() || local.as_os_str().as_encoded_bytes().ends_with(b"/");
        if is_into {
            fs::create_dir_all(local).map_err(|error| not_written(local, &error))?;
        }
        let name = Path::new(path).file_name().filter(|_| is_into && !path.ends_with("/."));
        let local = name.map_or_else(|| local.to_owned(), |name| local.join(name));
        if !listing.content.is_empty() {
            let bytes = self.file(path, &local, &top, Some(listing.content.into())).await?;
            return if top.unsynced { Err(incomplete(UNSYNCED)) } else { Ok((1, bytes)) };
        }
        self.trees(vec![(path.to_owned(), local, top)], listing.incomplete).await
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
                    bytes += self.file(&path, &local, &entry, None).await?;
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
                    self.progress.suspend(|| self.context.printer.talk(&warning));
                    missing = Some("links or special files were skipped; `tar` in the job keeps them");
                }
            }
        }
        let copies = small.iter().map(|(path, local, entry)| self.file(path, local, entry, None));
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
            self.has_only_results.update(|earlier| earlier || page.only_results);
            *is_incomplete |= page.incomplete;
            entries.extend(
                page.items.into_iter().filter(|entry| !(self.wants_results && entry.unchanged_input)),
            );
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(entries);
            }
        }
    }

    /// `content` has come with the listing.
    async fn file(
        &self,
        path: &str,
        local: &Path,
        entry: &FileEntry,
        content: Option<Bytes>,
    ) -> Result<u64, Failure> {
        let failed = |error| not_written(local, &error);
        // A name such as `/dev/stdout` is written through, never replaced.
        let is_replaced = !local.symlink_metadata().is_ok_and(|found| !found.is_file());
        let mode = if entry.executable { 0o777 } else { 0o666 };
        let (mut file, draft) = if is_replaced {
            let (file, draft) = files::draft_beside(local, mode).map_err(failed)?.into_parts();
            (file, Some(draft))
        } else {
            let file = File::options().write(true).create(true).truncate(true).mode(mode).open(local);
            (file.map_err(failed)?, None)
        };

        // A small file is read in one step, so it may have changed since it was listed.
        let count = entry.size / FILE_PIECE_BYTES + 1;
        let version = (count > 1).then_some(entry.version);
        let piece = async |number: u64| match &content {
            Some(content) => Ok(content.clone()),
            None => {
                self.patiently(move || self.reader.content(path, number * FILE_PIECE_BYTES, version)).await
            }
        };
        let (mut pieces, mut bytes) = (futures::stream::iter(0..count).map(&piece).buffered(WINDOW), 0);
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

        if let Some(draft) = draft {
            draft.persist(local).map_err(|failure| failed(failure.error))?;
        }
        Ok(bytes)
    }

    /// Repeats a call while the agent or the store is unreachable, for `--timeout`.
    async fn patiently<T, Call: Future<Output = Result<T, ClientError>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.context.deadline;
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

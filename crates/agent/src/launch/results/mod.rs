//! What launched work has written, while it runs and afterwards.
//!
//! `catalog` finds work by job and task, `files` reads its working directory, and `retention` removes it.
//! `disk` says when the space is short. `upload` first sends it to the store, in the format of `pack`.
//! `survey` chooses the results with a `search`, after `export` has copied those of a container.
//! `undeclared` finds the files of a task without results, and `writers` the results that a kill has cut.
//! `syncing` knows which files a power cut may have damaged.

mod catalog;
mod disk;
pub(super) mod export;
pub(super) mod files;
mod pack;
mod retention;
mod search;
pub(super) mod survey;
mod syncing;
pub(super) mod undeclared;
mod upload;
pub(super) mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::output::{FileEntry, FileKind, FileListing, LogPiece, Process};
use slotkeeper_api::workload::relay::{DeletedWork, Finding, Question, Topic};
use slotkeeper_api::workload::work_files::normalized;
use slotkeeper_base::logging::warn;
use slotkeeper_base::sync::locked;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use uuid::Uuid;

use self::catalog::{Catalog, Entry};
use self::disk::Disk;
use self::retention::{Chore, Retention};
use self::survey::Survey;
use self::syncing::Syncer;
use self::upload::Uploads;
use super::config::LaunchConfig;
use super::inputs::stdin;
use super::process::log_files;
use super::process::table::Table;
use super::user::as_owner;
use super::work_dir::WorkDir;
use crate::message::Message;
use crate::work::Work;

/// The pause between two looks at the log grows between these, while a question waits for output.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(2);
const LOOK_PAUSE_MAX: Duration = Duration::from_millis(40);
/// A reader that falls further behind looks at its log again.
const EXITS_MAX: usize = 256;
/// How long a start waits for the removal of old results, and how often it looks.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(5);
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// Clones share everything. The thread of the retention ends with the last one.
#[derive(Clone)]
pub(crate) struct Results {
    work_dir: WorkDir,
    catalog: Arc<Mutex<Catalog>>,
    disk: Arc<Disk>,
    uploads: Arc<Uploads>,
    chores: mpsc::Sender<Chore>,
    syncer: Syncer,
    table: Table,
    is_loaded: watch::Receiver<bool>,
    /// The work that waits for its set-up, each with the file that has the output so far.
    setup_logs: Arc<Mutex<BTreeMap<Uuid, PathBuf>>>,
    /// The processes that have just ended.
    exits: broadcast::Sender<Uuid>,
    messages: tokio::sync::mpsc::Sender<Message>,
}

impl Results {
    /// Reads the directories of earlier agents in the background, because there can be very many.
    pub(super) fn open(
        config: &LaunchConfig,
        work_dir: &WorkDir,
        table: Table,
        messages: tokio::sync::mpsc::Sender<Message>,
    ) -> io::Result<Self> {
        let ((chores, inbox), (loaded, is_loaded)) = (mpsc::channel(), watch::channel(false));
        let catalog = Arc::new(Mutex::new(Catalog::default()));
        let disk = Arc::new(Disk::new(work_dir.0.clone(), config.min_free_disk_bytes));
        let uploads = Arc::new(Uploads::default());
        let retention = Retention::new(
            config,
            work_dir.clone(),
            Arc::clone(&catalog),
            Arc::clone(&disk),
            Arc::clone(&uploads),
            table.clone(),
        );
        let (syncer, sync_requests) = Syncer::new();
        let synced_dir = work_dir.clone();
        std::thread::Builder::new().name("launch-retention".to_owned()).spawn(move || {
            retention.load();
            loaded.send_replace(true);
            let syncing = std::thread::Builder::new().name("launch-sync".to_owned());
            if let Err(error) = syncing.spawn(move || syncing::run(&synced_dir, &sync_requests)) {
                warn!(%error, "the work directory is not going to be synced");
            }
            retention.run(&inbox);
        })?;
        let results = Self {
            work_dir: work_dir.clone(),
            catalog,
            disk,
            uploads,
            chores,
            syncer,
            is_loaded,
            messages,
            table,
            setup_logs: Arc::default(),
            exits: broadcast::Sender::new(EXITS_MAX),
        };
        if let Some(cause) = results.unfit_cause() {
            warn!("{cause}");
        }
        Ok(results)
    }

    /// Why the work directory cannot take new work now, as a sentence. Blocks.
    pub(crate) fn unfit_cause(&self) -> Option<String> {
        self.disk.unfit_cause()
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.disk.kept_bytes()
    }

    pub(super) fn is_short_of_space(&self) -> bool {
        self.disk.room().is_short()
    }

    /// Backpressure: short tasks can fill a disk faster than their results are stored and removed.
    pub(super) async fn wait_for_room(&self) {
        let deadline = Instant::now() + ROOM_WAIT_MAX;
        let may_gain_room = || !self.disk.is_exhausted() || self.uploads.are_under_way();
        while self.is_short_of_space() && may_gain_room() && Instant::now() < deadline {
            tokio::time::sleep(ROOM_PAUSE).await;
        }
    }

    pub(super) fn starting(&self, work: &Work, warning: Option<String>) {
        if let Some(mut entry) = Entry::of(&work.document, true) {
            entry.process.warnings.extend(warning);
            locked(&self.catalog).insert(entry);
        }
    }

    /// Lists the work from now on, so that `logs` can follow its set-up.
    pub(super) fn begin_setup(&self, work: &Work) {
        self.show_setup(work.allocation_id, self.work_dir.allocation_dir(work.allocation_id).setup_log());
        self.starting(work, None);
    }

    pub(super) fn show_setup(&self, id: Uuid, log: PathBuf) {
        locked(&self.setup_logs).insert(id, log);
    }

    /// `None` unless the work is between `begin_setup` and `end_setup`.
    pub(super) fn setup_log(&self, id: Uuid) -> Option<PathBuf> {
        locked(&self.setup_logs).get(&id).cloned()
    }

    /// From now on, the work's own directory has the output.
    pub(super) fn end_setup(&self, id: Uuid) {
        locked(&self.setup_logs).remove(&id);
    }

    /// Wakes the readers of its logs.
    pub(super) fn exited(&self, id: Uuid, is_empty: bool) {
        if is_empty {
            locked(&self.catalog).mark_empty(id);
        }
        let _no_reader = self.exits.send(id);
        self.syncer.note_end();
    }

    /// Blocks for a moment.
    pub(crate) fn sync_before_exit(&self) {
        self.syncer.sync_before_exit();
    }

    /// The cluster has ended this allocation. The oldest must come first.
    pub(super) fn ended(&self, id: Uuid) {
        self.disk.set_exhausted(false);
        self.syncer.note_end();
        let _ = self.chores.send(Chore::Keep(id));
    }

    pub(crate) fn jobs_with_batches(&self) -> Vec<JobId> {
        locked(&self.catalog).jobs_with_batches()
    }

    pub(crate) fn remove(&self, deleted: DeletedWork) {
        let _ = self.chores.send(Chore::Remove(deleted));
    }

    pub(crate) async fn answer(mut self, mut question: Question) -> Finding {
        if let Topic::Stdin { id, piece } = &question.topic {
            let passed = stdin::pass(&self.work_dir.allocation_dir(id.0), piece).await;
            return passed.map_or_else(|error| Finding::Failed(error.to_string()), Finding::Stdin);
        }

        let deadline = Instant::now() + question.wait();
        let _ = self.is_loaded.wait_for(|is_loaded| *is_loaded).await.is_ok();
        let mut pause = LOOK_PAUSE_MIN;
        let mut exits = self.exits.subscribe();
        loop {
            let (this, asked) = (self.clone(), question.clone());
            let looked = tokio::task::spawn_blocking(move || this.look(&asked)).await;
            let looked = looked.unwrap_or_else(|error| Err(error.into()));
            let finding = looked.unwrap_or_else(|error| Finding::Failed(error.to_string()));
            match (&finding, &mut question.topic) {
                _ if Instant::now() >= deadline => return finding,
                (Finding::Log(piece), Topic::Log { offset, tail, .. })
                    if piece.data.is_empty() && !piece.ended && piece.removed_bytes == 0 =>
                {
                    (*offset, *tail) = (piece.next_offset, None);
                }
                (Finding::Content { bytes }, Topic::Content { id, .. })
                    if bytes.is_empty() && self.may_write(id.0) => {}
                // The process may be about to start.
                (Finding::Missing, _) => {}
                _ => return finding,
            }

            let is_of_other = |exited| !matches!(question.topic, Topic::Log { id, .. } | Topic::Content { id, .. } if id.0 == exited);
            let own_exit = async { while exits.recv().await.is_ok_and(is_of_other) {} };
            let _either_way = tokio::time::timeout(pause, own_exit).await;
            pause = (pause + pause / 2).min(LOOK_PAUSE_MAX);
        }
    }

    fn may_write(&self, id: Uuid) -> bool {
        self.table.running(id).is_ok()
    }

    fn mark_gaps(&self, process: &mut Process) {
        let dir = self.work_dir.allocation_dir(process.allocation_id.0);
        let is_work_gone = !process.running && (dir.too_large().exists() || !dir.work().exists());
        if locked(&self.catalog).is_empty(process.allocation_id.0) {
            return;
        }

        process.work_removed = is_work_gone;
        process.output_lost = [false, true].iter().any(|stderr| log_files::lost(&dir.log(*stderr)).is_some());
        if process.running && process.task.is_some_and(|task| !task.batch) {
            undeclared::describe(&undeclared::survey(&dir), process);
        }
    }

    fn look(&self, Question { job_id, after, topic }: &Question) -> io::Result<Finding> {
        let (topic, only_results) = match topic {
            Topic::OnlyResults { of } => (&**of, true),
            _ => (topic, false),
        };
        let id = match topic {
            Topic::Processes { task, filter } => {
                let mut listed = locked(&self.catalog).list(job_id, *after, *task, *filter);
                listed.iter_mut().filter(|process| !process.removed).for_each(|kept| self.mark_gaps(kept));
                return Ok(Finding::Processes(listed));
            }
            Topic::Log { id, .. } | Topic::Files { id, .. } | Topic::Content { id, .. } => id.0,
            Topic::Unstored => return Ok(Finding::Count(self.unstored())),
            Topic::Stdin { .. }
            | Topic::Signal { .. }
            | Topic::Token { .. }
            | Topic::Stream { .. }
            | Topic::WebUi { .. } => {
                return Ok(Finding::Count(0));
            }
            Topic::OnlyResults { .. } | Topic::Unknown => {
                return Err(io::Error::other("the agent is too old for this request"));
            }
        };
        let is_meant = |entry: &Entry| entry.job_id == *job_id && entry.process.fencing_token > *after;
        let entry = locked(&self.catalog).get(id).filter(is_meant);
        let Some(Entry { process, .. }) = entry else { return Ok(Finding::Missing) };

        // In this order, because the directory of an empty task may pass to another one during the look.
        let found = self.look_in_directory(&process, topic, only_results);
        if locked(&self.catalog).is_empty(id) { look_at_empty(topic, only_results) } else { found }
    }

    fn look_in_directory(&self, process: &Process, topic: &Topic, only_results: bool) -> io::Result<Finding> {
        let dir = self.work_dir.allocation_dir(process.allocation_id.0);
        let work = dir.work();
        match topic {
            _ if process.removed => Ok(Finding::OverBudget),
            Topic::Log { setup: true, offset, tail, .. } => {
                let under_way = self.setup_log(process.allocation_id.0);
                let has_ended = under_way.is_none();
                let mut piece =
                    log_files::read(&under_way.unwrap_or(dir.setup_log()), *offset, *tail, has_ended)?;
                // Most tasks build nothing.
                piece.file_missing = false;
                Ok(Finding::Log(piece))
            }
            Topic::Log { stderr, offset, tail, .. } => {
                let has_ended = !process.running || dir.has_exited();
                let mut piece = log_files::read(&dir.log(*stderr), *offset, *tail, has_ended)?;
                let other_stream_has_output = log_files::has_output(&dir.log(!*stderr));
                piece.other_stream_has_output = other_stream_has_output;
                piece.unsynced = process.unsynced;
                piece.of_service = process.task.is_none();
                Ok(Finding::Log(piece))
            }
            _ if dir.too_large().exists() => Ok(Finding::OverBudget),
            Topic::Files { path, .. } | Topic::Content { path, .. } if work.exists() => {
                let results =
                    only_results.then(|| Survey::results_at(&dir, &normalized(path))).transpose()?;
                if results.as_ref().is_some_and(BTreeSet::is_empty) {
                    return Ok(Finding::NoResult);
                }
                self.look_at_files(process, topic, results.as_ref())
            }
            _ => Ok(Finding::Missing),
        }
    }

    /// With `results`, a listing shows only those files and the directories above them.
    fn look_at_files(
        &self,
        process: &Process,
        topic: &Topic,
        results: Option<&BTreeSet<String>>,
    ) -> io::Result<Finding> {
        let id = process.allocation_id.0;
        let dir = self.work_dir.allocation_dir(id);
        let work = dir.work();
        match topic {
            Topic::Files { path, cursor, .. } => {
                let top = normalized(path);
                let first_parts = results
                    .into_iter()
                    .flatten()
                    .filter_map(|result| Path::new(result).strip_prefix(&top).ok()?.iter().next()?.to_str());
                let names: BTreeSet<&str> = first_parts.collect();
                let is_shown = |name: &str| results.is_none() || names.contains(name);

                let mut listing = as_owner(&work, || files::list(&work, path, cursor.as_deref(), &is_shown))?;
                survey::mark_unchanged_inputs(&dir, path, &mut listing);
                let is_directory = listing.file.kind == FileKind::Directory;
                listing.only_results = is_directory && results.is_some();
                listing.incomplete = is_directory && !export::problems(&dir).is_empty();
                listing
                    .items
                    .iter_mut()
                    .chain([&mut listing.file])
                    .for_each(|entry| entry.unsynced = process.unsynced);

                // A directory that is being removed must not pass for a smaller one.
                let is_kept = locked(&self.catalog).get(id).is_some_and(|entry| !entry.process.removed);
                let is_whole = is_kept && !dir.too_large().exists();
                Ok(if is_whole { Finding::Files(listing) } else { Finding::OverBudget })
            }
            Topic::Content { path, offset, version, .. } => {
                let bytes = as_owner(&work, || files::read(&work, path, *offset, *version))?;
                Ok(Finding::Content { bytes: bytes.into() })
            }
            _ => Ok(Finding::Missing),
        }
    }
}

/// Answers for a task that has left neither output nor a file.
fn look_at_empty(topic: &Topic, only_results: bool) -> io::Result<Finding> {
    match topic {
        Topic::Log { offset, .. } => {
            let mut piece = LogPiece::default();
            (piece.offset, piece.next_offset, piece.ended) = (*offset, *offset, true);
            Ok(Finding::Log(piece))
        }
        _ if only_results => Ok(Finding::NoResult),
        Topic::Files { path, .. } if normalized(path).is_empty() => {
            let mut listing = FileListing::default();
            listing.file = FileEntry::new(String::new(), FileKind::Directory);
            Ok(Finding::Files(listing))
        }
        Topic::Files { path, .. } | Topic::Content { path, .. } => {
            Err(files::at(path, rustix::io::Errno::NOENT))
        }
        _ => Ok(Finding::Missing),
    }
}

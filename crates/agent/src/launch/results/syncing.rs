//! Finds the tasks whose files a power cut may have cut short.
//!
//! Syncing each task's files would slow short tasks down. So the agent syncs the whole disk now and then, and
//! the file `synced` has the time of that. After a restart of the machine, later tasks are in doubt.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant, SystemTime};

use slotkeeper_base::logging::warn;

use crate::launch::journal::Record;
use crate::launch::work_dir::{AllocationDir, WorkDir, boot_id};

const SYNCED: &str = "synced";
/// In the directory of an allocation.
const UNSYNCED: &str = "unsynced";
/// The kernel writes changed files after the same time.
const SYNC_DELAY: Duration = Duration::from_secs(30);
const EXIT_WAIT: Duration = Duration::from_secs(2);

pub(super) const UNSYNCED_PROBLEM: &str =
    "the machine restarted before the files were synced, so they may be cut short";

enum Request {
    Soon,
    /// The sender is dropped afterwards.
    Now(Sender<()>),
}

/// Clones share the thread, which ends with the last one.
#[derive(Clone)]
pub(super) struct Syncer {
    requests: Sender<Request>,
    /// Whether a sync has been asked for and has not begun, so that further ends need not wake the thread.
    is_due: Arc<AtomicBool>,
}

/// The thread's end of a [`Syncer`].
pub(super) struct Requests(Receiver<Request>, Arc<AtomicBool>);

impl Syncer {
    pub(super) fn new() -> (Self, Requests) {
        let (requests, inbox) = mpsc::channel();
        let is_due = Arc::default();
        (Self { requests, is_due: Arc::clone(&is_due) }, Requests(inbox, is_due))
    }

    pub(super) fn note_end(&self) {
        if !self.is_due.swap(true, Ordering::SeqCst) {
            let _ = self.requests.send(Request::Soon);
        }
    }

    /// Blocks for a moment. Without it, the last tasks before an orderly shutdown would be in doubt.
    pub(super) fn sync_before_exit(&self) {
        let (done, is_done) = mpsc::channel();
        let _ = self.requests.send(Request::Now(done));
        let _ = is_done.recv_timeout(EXIT_WAIT);
    }
}

/// Must start after [`mark_if_unsynced`] has seen every allocation.
pub(super) fn run(work_dir: &WorkDir, Requests(requests, is_due): &Requests) {
    // An earlier release has kept no such time, so its tasks count as synced.
    if last_sync(work_dir).is_none() {
        let _ = File::create(work_dir.0.join(SYNCED)).and_then(|file| file.sync_all());
    }

    let mut due_at: Option<Instant> = None;
    loop {
        let wait = due_at.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        let _done = match requests.recv_timeout(wait) {
            Ok(Request::Soon) => {
                due_at.get_or_insert_with(|| Instant::now() + SYNC_DELAY);
                if !wait.is_zero() {
                    continue;
                }
                None
            }
            Ok(Request::Now(done)) => Some(done),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return,
        };

        due_at = None;
        if is_due.swap(false, Ordering::SeqCst)
            && let Err(error) = sync(&work_dir.0)
        {
            warn!(%error, "the work directory cannot be synced");
        }
    }
}

fn sync(work_dir: &Path) -> io::Result<()> {
    let began = SystemTime::now();
    let file = File::options().append(true).create(true).open(work_dir.join(SYNCED))?;
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(&file)?;
    file.set_modified(began)?;
    file.sync_all()
}

pub(super) fn last_sync(work_dir: &WorkDir) -> Option<SystemTime> {
    work_dir.0.join(SYNCED).metadata().ok()?.modified().ok()
}

/// Returns whether the allocation is in doubt. The mark outlasts later syncs.
pub(super) fn mark_if_unsynced(dir: &AllocationDir, record: &Record, last_sync: Option<SystemTime>) -> bool {
    let is_after_sync = last_sync.is_some_and(|synced_at| record.exited_at.is_none_or(|at| at > synced_at));
    if is_after_sync && record.processes.boot_id.is_some() && record.processes.boot_id != boot_id() {
        let _ = fs::write(dir.0.join(UNSYNCED), "");
        return true;
    }
    dir.0.join(UNSYNCED).exists()
}

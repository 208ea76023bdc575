//! Fail-stop panic hook: logs one line and ends the process.
//!
//! - A panic in any task or thread exits with the status of a broken invariant, so no server runs half dead.
//! - A panic in an HTTP handler fails only that request, so a poison request cannot kill one replica after
//!   another. A panic in the solver fails only that call.
//! - The exit takes less than a second, even if standard error is blocked.
//! - There is no unwinding, cleanup or leadership transfer, because the state of the process is unknown.
//! - openraft may panic after a disk failure. The disk is then reported as the cause and sets the status.
//! - A process that is already exiting for another reason keeps the status of that reason.

use std::panic;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_raft_log::StorageError;
use slotkeeper_telemetry::log;
use tokio::sync::watch;

use crate::exit::{self, ServerError};

/// The disks of all nodes of this process.
static DISKS: Mutex<Vec<watch::Receiver<Option<StorageError>>>> = Mutex::new(Vec::new());

/// Whether the process has begun to end.
static IS_ENDING: AtomicBool = AtomicBool::new(false);

/// Marks the process as exiting, so that later panics keep its exit status. Several openraft tasks may panic
/// when they find Raft stopped.
pub(crate) fn process_ends() {
    IS_ENDING.store(true, Ordering::Relaxed);
}

/// Registers a disk, so that a panic after its failure is reported as that failure.
pub(crate) fn watch_disk(failure: watch::Receiver<Option<StorageError>>) {
    let mut disks = locked(&DISKS);
    // Forget nodes that ended without a disk failure.
    disks.retain(|disk| disk.has_changed().is_ok() || disk.borrow().is_some());
    disks.push(failure);
}

fn disk_failure() -> Option<ServerError> {
    let disks = locked(&DISKS);
    disks.iter().find_map(|disk| disk.borrow().clone()).map(ServerError::from)
}

/// What a panic does.
#[derive(Debug)]
enum Reaction {
    /// The disk is the reason.
    EndForDisk(ServerError),
    /// Nothing: the process is ending, or only one request ends.
    GoOn(&'static str),
    /// A broken invariant.
    End,
}

fn reaction(disk_failure: Option<ServerError>, is_ending: bool, is_contained: bool) -> Reaction {
    match disk_failure {
        Some(error) => Reaction::EndForDisk(error),
        None if is_ending => Reaction::GoOn("a panic while the process ends"),
        None if is_contained => {
            Reaction::GoOn("a panic in the handling of a request or in the solver; please report it")
        }
        None => Reaction::End,
    }
}

/// Installs the hook for this process, after the hook that is there, which prints where the panic was.
pub fn install() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        let reason = info.payload_as_str().unwrap_or("no message");
        match reaction(
            disk_failure(),
            IS_ENDING.load(Ordering::Relaxed),
            slotkeeper_http::is_contained() || slotkeeper_scheduler::solver::is_contained(),
        ) {
            Reaction::EndForDisk(error) => {
                logging::error!(%error, status = error.exit_status(), "the server exits");
                end(error.exit_status());
            }
            Reaction::GoOn(what) => {
                print(info);
                logging::error!(%place, reason, "{what}");
            }
            Reaction::End => {
                print(info);
                logging::error!(%place, reason, status = exit::BROKEN, "a panic: the process ends; please report it");
                end(exit::BROKEN);
            }
        }
    }));
}

/// Flushes the log for a bounded time, then exits.
fn end(status: u8) -> ! {
    log::flush();
    std::process::exit(i32::from(status));
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use slotkeeper_raft::{TcpTransport, Transport};
    use tokio::net::TcpListener;
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

    use super::*;
    use crate::run::{runtime, system_deps};
    use crate::values::ByteSizeText;
    use crate::{Listeners, Node, ServerConfig, ServerOptions};

    /// Tells a process of this test which task has to panic.
    const FAIL_POINT: &str = "SLOTKEEPER_FAIL_POINT";
    /// The modules of a server's own tasks: the round loop, openraft's core, and the task that applies
    /// entries.
    const TASKS: [&str; 3] =
        ["slotkeeper::leader::round::supervisor", "openraft::core::raft_core", "openraft::core::sm::worker"];

    /// Makes a task panic when it logs, so that the product needs no fail point of its own.
    struct FailPoint(String);

    impl<S: tracing::Subscriber> Layer<S> for FailPoint {
        fn on_event(&self, event: &tracing::Event<'_>, _context: Context<'_, S>) {
            assert_ne!(event.metadata().target(), self.0, "the fail-point");
        }
    }

    /// A whole server, alone in its cluster, until it cannot go on.
    async fn serve() -> ServerError {
        let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = TcpTransport.listen("127.0.0.1:0").await.unwrap();
        let peer_addr = peer.address().unwrap();
        let options = ServerOptions {
            data_dir: std::env::current_dir().ok(),
            api_addr: Some("127.0.0.1:0".to_owned()),
            peer_addr: Some(peer_addr.clone()),
            initial_cluster: Some(vec![peer_addr]),
            free_space_floor: Some(ByteSizeText(1 << 20)),
            ..ServerOptions::default()
        };
        let config = ServerConfig::from_options(options).unwrap();
        let node = Node::start(config, Listeners { api, peer }, system_deps()).await.unwrap();
        node.failed().await
    }

    #[test]
    fn a_panic_in_any_task_of_a_running_server_ends_the_process() {
        if let Ok(task) = std::env::var(FAIL_POINT) {
            let log = tracing_subscriber::registry().with(FailPoint(task));
            tracing::subscriber::set_global_default(log).unwrap();
            install();
            let threads = runtime(None).unwrap();
            let lived = async { tokio::time::timeout(Duration::from_secs(120), serve()).await };
            println!("the process lives: {:?}", threads.block_on(lived));
            return threads.shutdown_background();
        }
        let test = "panic_hook::tests::a_panic_in_any_task_of_a_running_server_ends_the_process";
        for task in TASKS {
            let folder = tempfile::tempdir().unwrap();
            let mut server = Command::new(std::env::current_exe().unwrap());
            server.args(["--exact", test, "--nocapture"]).env(FAIL_POINT, task).current_dir(folder.path());
            let ended = server.output().unwrap();
            let said = String::from_utf8_lossy(&ended.stderr);
            assert!(said.contains("the fail-point"), "{task} did not panic: {ended:?}");
            assert_eq!(ended.status.code(), Some(i32::from(exit::BROKEN)), "{task}: {said}");
        }
    }

    #[test]
    fn a_disk_that_has_failed_is_the_reason_of_what_follows() {
        let (disk, failure) = watch::channel(None);
        watch_disk(failure);
        assert!(disk_failure().is_none(), "a disk that works is no reason");
        disk.send_replace(Some(StorageError::SyncTooSlow { limit_ms: 10_000 }));
        let reason = disk_failure().expect("the disk has failed");
        assert_eq!(reason.exit_status(), 74, "{reason}");
    }

    #[test]
    fn a_panic_ends_the_process_unless_it_ends_already_or_only_a_request_does() {
        assert!(matches!(reaction(None, false, false), Reaction::End));
        assert!(matches!(reaction(None, false, true), Reaction::GoOn(_)));
        assert!(matches!(reaction(None, true, false), Reaction::GoOn(_)));
        let disk = || Some(ServerError::Storage("full".to_owned()));
        assert!(matches!(reaction(disk(), true, true), Reaction::EndForDisk(_)));
    }
}

//! Entry point of `slotkeeper server`: from options to exit status.
//!
//! Logging is set up first. At any time, one signal starts a graceful shutdown and a second exits at once.
//! The last log line gives the reason and the status.

use std::sync::Arc;

use slotkeeper_base::clock::SystemClock;
use slotkeeper_base::logging;
use slotkeeper_raft::TcpTransport;
use tokio::runtime::Runtime;

use crate::Extensions;
use crate::config::{self, ServerConfig};
use crate::exit::{self, ServerError};
use crate::invited::GivenInvitation;
use crate::node::{Listeners, Node, NodeDeps};
use crate::options::ServerOptions;
use crate::panic_hook;
use crate::signals::StopSignals;

/// How long threads that are in the kernel may hold up the end of the process.
pub(crate) const THREADS_DEADLINE: std::time::Duration = std::time::Duration::from_secs(1);

/// Runs a server until it is asked to stop or cannot go on. Blocks; call it once, from the main thread.
///
/// # Errors
/// Why it did not start or had to stop; [`ServerError::exit_status`] is the status to exit with.
pub fn run(options: ServerOptions) -> Result<(), ServerError> {
    run_with(options, Extensions::default())
}

/// Like [`run`], with the caller's strategies and providers.
///
/// # Errors
/// As for [`run`].
pub fn run_with(options: ServerOptions, mut extensions: Extensions) -> Result<(), ServerError> {
    let (config, invitation) = extensions.read(options)?;
    config::init_log(config.log_format, &config.log_filter)?;
    panic_hook::install();
    let (runtime, serving) = (runtime(Some(node_threads()))?, runtime(config.worker_threads)?);
    let deps = NodeDeps { serving: Some(serving.handle().clone()), ..system_deps() };
    let ended = runtime.block_on(serve(config, invitation, deps, extensions));
    match &ended {
        Ok(()) => logging::info!(status = exit::CLEAN, "the server has stopped"),
        Err(error) => logging::error!(%error, status = error.exit_status(), "the server exits"),
    }
    serving.shutdown_timeout(THREADS_DEADLINE);
    runtime.shutdown_timeout(THREADS_DEADLINE);
    ended
}

/// The clock, the network and the randomness of this machine.
pub(crate) fn system_deps() -> NodeDeps {
    NodeDeps {
        clock: Arc::new(SystemClock),
        transport: Arc::new(TcpTransport),
        random: Arc::new(rand::random),
        serving: None,
    }
}

/// Threads for openraft and the leader's rounds, which are a few tasks that are each busy at times.
fn node_threads() -> u32 {
    processors().min(4)
}

/// Processors that this process may use, and at least two.
fn processors() -> u32 {
    let count = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    u32::try_from(count).unwrap_or(u32::MAX).max(2)
}

/// A runtime of `worker_threads`, or one per processor and at least two.
pub(crate) fn runtime(worker_threads: Option<u32>) -> Result<Runtime, ServerError> {
    let workers = worker_threads.unwrap_or_else(processors) as usize;
    let built = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    built.map_err(|error| ServerError::Unavailable(format!("no threads to serve with: {error}")))
}

/// Listens for requests to stop, from now on.
pub(crate) fn listen() -> Result<StopSignals, ServerError> {
    StopSignals::listen()
        .map_err(|error| ServerError::Unavailable(format!("signals can not be handled: {error}")))
}

async fn serve(
    mut config: ServerConfig,
    invitation: GivenInvitation,
    deps: NodeDeps,
    mut extensions: Extensions,
) -> Result<(), ServerError> {
    let mut signals = listen()?;
    let listeners = Listeners::bind(&config, deps.transport.as_ref()).await?;
    tokio::select! {
        prepared = extensions.invitations.prepare(invitation, &mut config, &mut extensions.security) => prepared?,
        signal = signals.next() => {
            logging::info!(signal, "asked to stop while starting");
            return Ok(());
        }
    }
    // A server that waits for its peers has started, too. Without systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let node = tokio::select! {
        started = Node::start_with(config, listeners, deps, extensions) => started?,
        signal = signals.next() => {
            logging::info!(signal, "asked to stop while starting");
            return Ok(());
        }
    };
    tokio::select! {
        error = node.failed() => {
            panic_hook::process_ends();
            return Err(error);
        }
        signal = signals.next() => logging::info!(signal, "asked to stop"),
    }
    panic_hook::process_ends();
    tokio::select! {
        () = node.stop() => Ok(()),
        signal = signals.next() => {
            logging::warn!(signal, "asked to stop again; the remaining steps are skipped");
            Ok(())
        }
    }
}

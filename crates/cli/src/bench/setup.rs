//! Benchmark setup and teardown: the embedded cluster, jobs and prefilled slots.
//!
//! Teardown removes only objects whose names start with the id of the run.

use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::SlotRequest;
use slotkeeper_api::workload::jobs::PutJob;
use slotkeeper_client::Credentials;
use slotkeeper_client::{Client, ClientError, PipelinedRequest};
use slotkeeper_server::dev::{Dev, DevOptions};
use slotkeeper_server::options::LogFormatOption;
use slotkeeper_telemetry::log::{self, LogFormat};

use super::caller::{Caller, Connection};
use super::leader::LeaderView;
use super::options::{BenchOptions, Workload};
use super::workload::{job_id, jobs};
use crate::context::client_of;
use crate::exit::Exit;
use crate::failure::Failure;

/// Requests at once while setting up and removing.
const AT_ONCE: usize = 32;
/// The most slots of one `--fill` request.
const FILL_CHUNK: u32 = 1_000;
/// Concurrent `--fill` requests.
const FILL_AT_ONCE: usize = 4;
/// The timeout of one `--fill` request.
const FILL_LIMIT: Duration = Duration::from_secs(30);

/// Starts three replicas in this process on a temporary folder.
///
/// # Errors
/// If they do not serve.
pub(super) async fn embedded_cluster() -> Result<Dev, Failure> {
    let quiet = "error";
    log::init(LogFormat::Human, quiet).map_err(|error| Failure::new(Exit::Bug, error.to_string()))?;
    let options = DevOptions {
        data_dir: None,
        port: 0,
        task_managers: 0,
        slots: 1,
        log_format: LogFormatOption::Human,
        log: quiet.to_owned(),
    };
    Dev::start(&options).await.map_err(|error| {
        Failure::new(Exit::Unavailable, format!("the embedded cluster does not start: {error}"))
    })
}

/// A client of the embedded cluster.
///
/// # Errors
/// An address is invalid.
pub(super) fn client_of_cluster(cluster: &Dev, deadline: Duration) -> Result<Client, Failure> {
    let servers = cluster.cluster().servers.iter().map(|server| server.api_addr.clone());
    client_of(servers.collect(), deadline, Credentials::default())
}

/// The ids of all jobs of the run, those that fill included.
fn all_jobs(run: &str, options: &BenchOptions) -> Vec<String> {
    let filling = (0..options.fill_jobs.min(options.fill)).map(|turn| fill_job(run, turn, options));
    let asking = match options.workload {
        Workload::Heartbeats => 0,
        Workload::Allocate | Workload::Requirements => jobs(options),
    };
    (0..asking).map(|number| job_id(run, number)).chain(filling).collect()
}

/// The jobs that fill take turns.
fn fill_job(run: &str, turn: u32, options: &BenchOptions) -> String {
    format!("bench-{run}-{}-fill", turn % options.fill_jobs)
}

/// Puts the jobs of the run.
///
/// # Errors
/// Why one cannot be put.
pub(super) async fn put_jobs(run: &str, client: &Client, options: &BenchOptions) -> Result<(), Failure> {
    stream::iter(all_jobs(run, options))
        .map(|job| async move { client.put_job(&job, &PutJob::default()).await.map(drop) })
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await
        .map_err(Failure::from)
}

/// Allocates the slots of `--fill`.
///
/// # Errors
/// An allocation failed.
pub(super) async fn fill(
    run: &str,
    (client, leader): (&Client, &LeaderView),
    options: &BenchOptions,
) -> Result<(), Failure> {
    if options.without_keys {
        return fill_without_keys(run, leader, options).await;
    }
    stream::iter(0..fill_chunks(options))
        .map(|chunk| {
            let slots = fill_slots(chunk, options);
            let (job, request) = (fill_job(run, chunk, options), SlotRequest::new(slots));
            async move { client.request_slots(&job, &request).await.map(drop) }
        })
        .buffer_unordered(FILL_AT_ONCE)
        .try_collect::<()>()
        .await
        .map_err(Failure::from)
}

/// Slots of each request but the last: few enough that each job has its turn.
fn fill_chunk(options: &BenchOptions) -> u32 {
    (options.fill / options.fill_jobs).clamp(1, FILL_CHUNK)
}

fn fill_chunks(options: &BenchOptions) -> u32 {
    options.fill.div_ceil(fill_chunk(options))
}

/// The slots of one `--fill` request.
fn fill_slots(chunk: u32, options: &BenchOptions) -> u32 {
    fill_chunk(options).min(options.fill - chunk * fill_chunk(options))
}

/// Like `fill`, without idempotency keys. It bypasses `Client`, which always sends them.
async fn fill_without_keys(run: &str, leader: &LeaderView, options: &BenchOptions) -> Result<(), Failure> {
    stream::iter(0..FILL_AT_ONCE)
        .map(|lane| {
            let mut caller = Caller::new(Connection::to(leader), FILL_LIMIT);
            async move {
                for chunk in (0..fill_chunks(options)).skip(lane).step_by(FILL_AT_ONCE) {
                    let target = &format!("/v1/jobs/{}/allocations", fill_job(run, chunk, options));
                    let body = format!("{{\"slots\":{}}}", fill_slots(chunk, options));
                    let request =
                        PipelinedRequest { method: "POST", target, key: None, body: body.as_bytes() };
                    caller.call(request).await.map(drop).map_err(|miss| {
                        Failure::new(Exit::Unavailable, format!("the slots can not be had ({})", miss.code))
                    })?;
                }
                Ok(())
            }
        })
        .buffer_unordered(FILL_AT_ONCE)
        .try_collect::<()>()
        .await
}

/// Removes the TaskManagers and the jobs of the run, as far as there are any.
///
/// # Errors
/// What could not be removed.
pub(super) async fn remove(run: &str, client: &Client, options: &BenchOptions) -> Result<(), Failure> {
    // First the TaskManagers: each ends the allocations on it, so that no single command ends all of them.
    let task_managers = (0..options.task_managers).map(|number| format!("bench-{run}-{number}"));
    stream::iter(task_managers)
        .map(|id| async move { gone(client.remove_task_manager(&id).await.map(drop)) })
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await?;
    stream::iter(all_jobs(run, options))
        .map(|job| async move { gone(client.delete_job(&job).await.map(drop)) })
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await?;
    Ok(())
}

/// Treats an object that does not exist as removed.
fn gone(removed: Result<(), ClientError>) -> Result<(), ClientError> {
    match removed {
        Err(error)
            if matches!(error.code(), Some(ProblemCode::UnknownTaskManager | ProblemCode::UnknownJob)) =>
        {
            Ok(())
        }
        removed => removed,
    }
}

//! Callers that share one `Client`, and each allocate and release in turn.
//!
//! The fleet, the jobs, the warm-up, the single thread and the report's fields are those of
//! `slotkeeper bench`. A failed call ends the run.

use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};
use slotkeeper_api::capacity::task_managers::{Heartbeat, RegisterTaskManager, TaskManagerRegistered};
use slotkeeper_api::framework::allocations::{Release, SlotRequest};
use slotkeeper_api::workload::jobs::PutJob;
use slotkeeper_client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

type Failed = Box<dyn Error>;

const TASK_MANAGERS: usize = 100;
const SLOTS: u32 = 1024;
const JOBS: usize = 16;
const WARM_UP: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failed> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [servers, callers, seconds] = arguments.as_slice() else {
        return Err("usage: client-load SERVERS CALLERS SECONDS".into());
    };
    let callers: usize = callers.parse()?;
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;

    let fleet = Client::connect(servers).await?;
    let mut heartbeats = set_up(&fleet).await?;

    let latencies = measure(&Client::connect(servers).await?, callers, duration).await?;
    if let Some(ended) = heartbeats.try_join_next() {
        ended??;
    }

    heartbeats.shutdown().await;
    remove(&fleet).await?;

    println!("{}", report(latencies, duration)?);
    Ok(())
}

/// The id of a TaskManager or a job of this run.
fn name(number: usize) -> String {
    format!("bench-{}-{number}", std::process::id())
}

/// Makes the jobs and the TaskManagers. Returns the tasks that send heartbeats.
async fn set_up(client: &Client) -> Result<JoinSet<Result<(), ClientError>>, Failed> {
    for job in (0..JOBS).map(name) {
        client.put_job(&job, &PutJob::default()).await?;
    }

    let mut heartbeats = JoinSet::new();
    for id in (0..TASK_MANAGERS).map(name) {
        let fields = json!({"task_manager_id": id, "session_id": "first", "address": id, "slots": SLOTS});
        let registration: RegisterTaskManager = serde_json::from_str(&fields.to_string())?;
        let registered = client.register(&registration).await?;
        heartbeats.spawn(keep_alive(client.clone(), id, registered));
    }

    Ok(heartbeats)
}

async fn keep_alive(
    client: Client,
    id: String,
    registered: TaskManagerRegistered,
) -> Result<(), ClientError> {
    let mut heartbeat = Heartbeat { epoch: registered.epoch, generation: registered.generation, held: None };

    loop {
        sleep(Duration::from_millis(registered.heartbeat_timeout_ms / 3)).await;
        let answer = client.heartbeat(&id, &heartbeat).await?;
        heartbeat.generation = answer.generation;
    }
}

async fn measure(client: &Client, callers: usize, duration: Duration) -> Result<Vec<Duration>, Failed> {
    let start = Instant::now() + WARM_UP;
    let mut calling = JoinSet::new();
    for number in 0..callers {
        calling.spawn(call(client.clone(), name(number % JOBS), start..start + duration));
    }

    // The driver samples the servers' CPU time after this line.
    sleep_until(start).await;
    eprintln!("measuring");

    let mut latencies = Vec::new();
    while let Some(ended) = calling.join_next().await {
        latencies.extend(ended??);
    }

    Ok(latencies)
}

/// Returns the latency of each allocation that was answered within `window`.
async fn call(client: Client, job: String, window: Range<Instant>) -> Result<Vec<Duration>, ClientError> {
    let mut latencies = Vec::new();

    while Instant::now() < window.end {
        let asked = Instant::now();
        let granted = client.request_slots(&job, &SlotRequest::new(1)).await?;
        let answered = Instant::now();
        if window.contains(&answered) {
            latencies.push(answered - asked);
        }

        let allocation_ids = granted.allocations.iter().map(|slot| slot.allocation_id).collect();
        client.release(&job, &Release { allocation_ids }).await?;
    }

    Ok(latencies)
}

async fn remove(client: &Client) -> Result<(), ClientError> {
    for id in (0..TASK_MANAGERS).map(name) {
        client.remove_task_manager(&id).await?;
    }

    for job in (0..JOBS).map(name) {
        client.delete_job(&job).await?;
    }

    Ok(())
}

fn report(mut latencies: Vec<Duration>, duration: Duration) -> Result<Value, Failed> {
    let count = latencies.len();
    if count == 0 {
        return Err("no allocation was answered in the measured time".into());
    }

    latencies.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent: usize| latencies[count * percent / 100].as_secs_f64() * 1e3);
    let rate = count as f64 / duration.as_secs_f64();

    Ok(json!({"operations": [{"count": count, "per_second": rate, "latency_ms": {"p50": p50, "p99": p99}}]}))
}

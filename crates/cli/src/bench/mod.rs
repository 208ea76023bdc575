//! `slotkeeper bench`: a load generator that measures a cluster.
//!
//! - It creates its own TaskManagers and jobs, and removes them at the end unless `--keep` is given.
//! - Ctrl-C also cleans up, and prints the results so far.
//! - It asks for confirmation if the cluster already has other TaskManagers or jobs.
//! - Every request sent in the measured window is reported, as a success or under its error code.
//! - A measured request does only what a real client would do.
//!
//! `setup` and `fleet` prepare the cluster, `load` runs each `caller` through a `workload`, and `tally` and
//! `report` produce the results. `docs/reference/performance.md` explains the output.

mod caller;
mod fleet;
mod hardware;
mod leader;
mod load;
mod metronome;
mod options;
mod report;
mod setup;
mod tally;
mod workload;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use slotkeeper_api::monitoring::overview::Overview;
use slotkeeper_base::clock::{Clock as _, SystemClock};
use slotkeeper_client::Client;
use slotkeeper_server::open_files;
use slotkeeper_server::signals::StopSignals;
use tokio_util::sync::CancellationToken;

use self::fleet::Fleet;
use self::hardware::Hardware;
use self::leader::LeaderWatch;
use self::load::{Load, Window};
pub(crate) use self::options::BenchOptions;
use self::report::{Measured, Report};
use self::tally::Progress;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;

/// How often progress is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// For connecting, before the first request is due.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(options: &BenchOptions, context: &Context) -> Result<(), Failure> {
    options.check()?;
    // Each client has a connection of its own.
    open_files::raise();
    if !options.embedded {
        ask_if_in_use(context).await?;
        return measure(options, &context.client, context).await;
    }
    let cluster = setup::embedded_cluster().await?;
    let client = setup::client_of_cluster(&cluster, context.deadline)?;
    let measured = measure(options, &client, context).await;
    cluster.stop().await;
    measured
}

/// Asks for confirmation if the cluster is in use. A run is not isolated from other jobs and TaskManagers,
/// because constraints would change what it measures.
async fn ask_if_in_use(context: &Context) -> Result<(), Failure> {
    if context.yes {
        return Ok(());
    }
    let Overview { slots_total, jobs, .. } = context.client.overview().await?;
    if slots_total == 0 && jobs == 0 {
        return Ok(());
    }
    context.confirm(&format!(
        "This cluster is in use (slots: {slots_total}, jobs: {jobs}). The load takes its slots and idempotency keys, \
         and its jobs may be given slots that run nothing. Measure all the same?"
    ))
}

/// Sets up, measures, prints, and tidies up.
async fn measure(options: &BenchOptions, client: &Client, context: &Context) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals can not be received: {error}")))?;
    let run = format!("{:08x}", rand::random::<u32>());
    let hardware = Hardware::read();
    let leader = LeaderWatch::start(client.clone()).await?;
    let stop = CancellationToken::new();
    let mut running = pin!(begin(&run, options, client, (&leader, context, hardware), &stop));
    let begun = tokio::select! {
        report = &mut running => report,
        _ = signals.next() => {
            stop.cancel();
            running.await
        }
    };
    if let Ok(report) = &begun {
        context.printer.data(report, Report::render);
        report.warnings().for_each(|warning| context.printer.talk(&format!("bench: {warning}")));
    }
    if !options.keep {
        context.printer.talk("bench: removing its TaskManagers and jobs");
        setup::remove(&run, client, options).await.map_err(|failure| {
            failure.with_hint(format!(
                "what begins with `bench-{run}-` may be left: TaskManagers are lost after the heartbeat timeout, \
                 and `slotkeeper jobs delete` ends a job"
            ))
        })?;
    }
    begun?;
    if stop.is_cancelled() { Err(stopped()) } else { Ok(()) }
}

fn stopped() -> Failure {
    Failure::new(Exit::Unavailable, "asked to stop before the end")
}

/// Creates the TaskManagers and jobs, and allocates the slots of `--fill`.
async fn set_up(
    run: &str,
    options: &BenchOptions,
    client: &Client,
    leader: &LeaderWatch,
) -> Result<Fleet, Failure> {
    let fleet = Fleet::start(run, &leader.view, options).await?;
    setup::put_jobs(run, client, options).await?;
    setup::fill(run, (client, &leader.view), options).await?;
    Ok(fleet)
}

async fn begin(
    run: &str,
    options: &BenchOptions,
    client: &Client,
    (leader, context, hardware): (&LeaderWatch, &Context, Hardware),
    stop: &CancellationToken,
) -> Result<Report, Failure> {
    let printer = &context.printer;
    printer.talk(&format!("bench: registering {} TaskManagers", options.task_managers));
    let fleet =
        stop.run_until_cancelled(set_up(run, options, client, leader)).await.ok_or_else(stopped)??;
    let starts = SystemClock.now() + CONNECT_PAUSE;
    let counts = starts + options.warm_up();
    let load = Arc::new(Load {
        run: run.to_owned(),
        options: Arc::new(options.clone()),
        leader: leader.view.clone(),
        fleet: Arc::clone(&fleet.task_managers),
        limit: context.deadline,
        window: Window { starts, counts, ends: counts + options.duration() },
        progress: Arc::new(Progress::new(counts)),
        stop: stop.child_token(),
        tickets: AtomicU64::new(0),
    });
    let _ends_all_threads = load.stop.clone().drop_guard();
    let tally = tokio::select! {
        tally = load.run() => tally?,
        never = tell_progress(&load, printer) => match never {},
    };
    let end = SystemClock.now();
    if end < counts {
        return Err(stopped());
    }
    let measured = Measured {
        hardware,
        servers: if options.embedded { "embedded".to_owned() } else { context.servers.join(",") },
        lasted: end.saturating_duration_since(load.window.counts),
        is_interrupted: stop.is_cancelled(),
        longest_gap: load.progress.longest_gap(end),
        due: load.due(end),
    };
    Ok(Report::new(options, measured, &tally))
}

async fn tell_progress(load: &Load, printer: &Printer) -> std::convert::Infallible {
    let (mut before, total) = (0, load.options.duration().as_secs_f64());
    tokio::time::sleep_until(load.window.counts.into()).await;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let (done, missed) = load.progress.counts();
        let seconds = SystemClock.now().saturating_duration_since(load.window.counts).as_secs_f64();
        let last = done - before;
        before = done;
        printer.talk(&format!("bench: {seconds:.0} s of {total:.0} s, {last} requests/s, {missed} errors"));
    }
}

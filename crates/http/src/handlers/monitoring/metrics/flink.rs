//! Metrics of Flink clusters, from their records.
//!
//! A cluster has at most one series of each metric, so the limit of elections bounds their number. Only the
//! leader reports them, because checkpoints would look overdue on a replica that lags.

use slotkeeper_api::flink::{FlinkFailedCommit, FlinkJob, FlinkState, FlinkStatus};
use slotkeeper_state::State;
use slotkeeper_telemetry::scrape::Scrape;

use crate::App;
use crate::access::Actor;
use crate::handlers::flink::clusters::{Cluster, names_in_elections};

/// A checkpoint is overdue after this many intervals.
const INTERVALS_ALLOWED: f64 = 3.0;
const DAY_MS: u64 = 86_400_000;

/// A cluster's value at a time in Unix milliseconds, if the metric applies to it.
type Measure = fn(&FlinkStatus, u64) -> Option<f64>;

const GAUGES: [(&str, &str, Measure); 11] = [
    ("down", "1 while the cluster or application should run and does not", |status, _| {
        Some(f64::from(is_down(status)))
    }),
    ("failed", "1 if the application, or a job that the cluster lists, has failed", |status, _| {
        Some(f64::from(has_failed(status)))
    }),
    ("jobs_running", "jobs that run steadily", |status, _| Some(jobs_in(status, "running") as f64)),
    ("jobs_restarting", "jobs that have not run steadily since an exception", |status, _| {
        Some(jobs_in(status, "restarting") as f64)
    }),
    ("job_restarts", "restarts of the jobs that the cluster lists", |status, _| {
        status.jobs.iter().map(|job| job.restarts as f64).reduce(|sum, restarts| sum + restarts)
    }),
    (
        "checkpoint_age_seconds",
        "the longest time that a streaming job has gone without a checkpoint",
        |status, now_ms| checkpoint_delay(status, now_ms, 0.0),
    ),
    (
        "checkpoint_overdue_seconds",
        "the longest time without a checkpoint beyond three of the job's intervals",
        |status, now_ms| checkpoint_delay(status, now_ms, INTERVALS_ALLOWED),
    ),
    (
        "savepoint_failing",
        "1 if a periodic savepoint has failed, and no savepoint has succeeded since",
        |status, _| is_savepoint_failing(status).map(f64::from),
    ),
    ("commit_lost", "1 for a day after a sink has given up a commit", |status, now_ms| {
        Some(f64::from(is_recent(status.application.as_ref()?.lost_commit.as_ref(), now_ms)))
    }),
    (
        "commit_unconfirmed",
        "1 for a day after a restored sink could not repeat a commit",
        |status, now_ms| {
            Some(f64::from(is_recent(status.application.as_ref()?.unconfirmed_commit.as_ref(), now_ms)))
        },
    ),
    ("controller_failing", "1 while the controller reports a problem", |status, _| {
        Some(f64::from(status.application.as_ref()?.problem.is_some()))
    }),
];

fn is_recent(commit: Option<&FlinkFailedCommit>, now_ms: u64) -> bool {
    commit.is_some_and(|commit| now_ms.saturating_sub(commit.at) < DAY_MS)
}

/// The text of the metrics. The records can be large, so a blocking thread parses them.
pub(super) async fn encode(app: &App) -> String {
    if !app.leads() {
        return String::new();
    }
    let state = app.state().clone();
    let now_ms = app.services.clock.wall_ms();
    tokio::task::spawn_blocking(move || scrape(&state, now_ms).encode()).await.unwrap_or_default()
}

fn scrape(state: &State, now_ms: u64) -> Scrape {
    let measured = |name: String| {
        let status = Cluster::find(state, &Actor::default(), &name)?.status();
        Some((name, GAUGES.map(|(_, _, measure)| measure(&status, now_ms))))
    };
    let clusters: Vec<_> = names_in_elections(state).into_iter().filter_map(measured).collect();
    let mut scrape = Scrape::default();
    for (index, (metric, help, _)) in GAUGES.into_iter().enumerate() {
        let series = clusters
            .iter()
            .filter_map(|(name, values)| Some((vec![("flink_cluster", name.clone())], values[index]?)));
        scrape.gauges(&format!("slotkeeper_flink_{metric}"), &format!("On the leader: {help}"), series);
    }
    scrape
}

fn jobs_in(status: &FlinkStatus, state: &str) -> usize {
    status.jobs.iter().filter(|job| job.state == state).count()
}

fn is_down(status: &FlinkStatus) -> bool {
    let lacks_job = jobs_in(status, "running") == 0;
    match (&status.application, status.state) {
        (Some(application), _) if application.restart_at.is_some() => true,
        (Some(application), state) => !application.is_idle() && (lacks_job || state != FlinkState::Running),
        (None, FlinkState::Starting) => true,
        (None, FlinkState::Running) => {
            lacks_job && status.may_report_jobs && status.mode.as_deref() == Some("application")
        }
        (None, FlinkState::Ended | FlinkState::Stopped) => false,
    }
}

fn has_failed(status: &FlinkStatus) -> bool {
    match &status.application {
        // In any other phase, the controller replaces a failed job.
        Some(application) => application.phase == "failed",
        None => status.result.as_deref() == Some("FAILED") || jobs_in(status, "failed") > 0,
    }
}

/// The most seconds that a job has gone without a checkpoint, beyond a number of its intervals.
///
/// A restart does not reset the time, because checkpoints that time out cause restarts.
fn checkpoint_delay(status: &FlinkStatus, now_ms: u64, intervals: f64) -> Option<f64> {
    // The controller holds back the checkpoints of a version that has yet to prove stable.
    let is_exempt =
        status.application.as_ref().is_some_and(|known| known.is_idle() || known.phase == "starting");
    if is_exempt || status.state != FlinkState::Running {
        return None;
    }
    let delay = |job: &FlinkJob| {
        let age_ms = now_ms.saturating_sub(job.checkpoint_at.or(job.started_at)?) as f64;
        Some((age_ms - intervals * job.checkpoint_interval_ms? as f64).max(0.0) / 1_000.0)
    };
    let streaming =
        status.jobs.iter().filter(|job| !job.batch && matches!(job.state.as_str(), "running" | "restarting"));
    streaming.filter_map(delay).reduce(f64::max)
}

fn is_savepoint_failing(status: &FlinkStatus) -> Option<bool> {
    let application = status.application.as_ref().filter(|known| !known.is_idle())?;
    let mut since_success =
        application.savepoints.iter().rev().take_while(|savepoint| savepoint.path.is_none());
    Some(since_success.any(|savepoint| savepoint.kind == "periodic" && savepoint.error.is_some()))
}

//! The verifying workload that runs beside a fault, and the verdict on its history.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::options::Options;
use super::waiting::pause;
use crate::outcome::{Checked, Failure, OrFail};
use crate::{verdict, workload};

/// The load must be at work before the fault begins.
const WARM_UP_SECONDS: u64 = 4;
/// The load goes on for at least so long after the cluster is whole again.
const AFTERMATH_SECONDS: u64 = 3;
const END_WITHIN: Duration = Duration::from_secs(210);
const VERDICT_WITHIN: Duration = Duration::from_secs(240);

pub struct Load {
    servers: Vec<String>,
    report: PathBuf,
    stop: Arc<AtomicBool>,
    began: Instant,
    /// Ends with the number of violations that the clients saw.
    task: JoinHandle<Result<usize, String>>,
}

impl Load {
    pub async fn start(options: &Options, folder: &Path, servers: &[String]) -> Checked<Self> {
        let Options { clients, duration, seed, .. } = *options;
        tracing::info!("load: {clients} clients for at least {duration} s, seed {seed}");
        let (servers, report, stop) = (servers.to_vec(), folder.join("report"), Arc::<AtomicBool>::default());
        let task = tokio::spawn(workload::run(workload::Plan {
            servers: servers.clone(),
            stop: stop.clone(),
            is_throttled: Arc::default(),
            clients,
            task_managers: 8,
            lose_one_after: None,
            report: report.clone(),
            seed,
        }));
        let mut load = Self { servers, report, stop, began: Instant::now(), task };

        pause(WARM_UP_SECONDS).await;
        load.expect_running().await?;
        Ok(load)
    }

    /// How many writes have been acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        let history = std::fs::read_to_string(&self.report).unwrap_or_default();
        history.matches(r#""kind":"granted""#).count() + history.matches(r#""kind":"released""#).count()
    }

    /// Lets the load run for the rest of `duration_seconds`, and ends it.
    pub async fn finish(&mut self, duration_seconds: u64) -> Checked {
        let left = duration_seconds.saturating_sub(self.began.elapsed().as_secs());
        pause(left.max(AFTERMATH_SECONDS)).await;
        self.expect_running().await?;

        self.stop.store(true, Ordering::SeqCst);
        self.result().await
    }

    /// Checks the history against the cluster's final state.
    pub async fn judge(&self) -> Checked {
        let verdict = timeout(VERDICT_WITHIN, verdict::judge(&self.servers, &self.report)).await;
        let verdict = verdict.ok().or_invalid("the verdict does not end")??;
        for (what, count) in &verdict.counts {
            tracing::info!("{count:>8} {what}");
        }
        for violation in &verdict.violations {
            tracing::error!("{violation}");
        }
        verdict.violations.first().map_or(Ok(()), |first| Err(Failure::Violation(first.clone())))
    }

    async fn expect_running(&mut self) -> Checked {
        if self.task.is_finished() {
            self.result().await?;
            return Err(Failure::Invalid("the load ended before it was told to".to_owned()));
        }
        Ok(())
    }

    async fn result(&mut self) -> Checked {
        let end = timeout(END_WITHIN, &mut self.task).await.ok().or_invalid("the load does not end")?;
        let violations = end.map_err(|error| format!("the load failed: {error}"))??;
        (violations == 0).or_violation(format!("the load saw {violations} violations; see its file `report`"))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

//! The agent's checks of its own machine: its disk, its launchers, and the owner's command.
//!
//! The agent registers again whenever the result changes. The cluster gives it no new work while it fails.

use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_base::logging::{info, warn};
use tokio::process::Command;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::command_hooks::KillOnDrop;
use crate::launch::process::inherited;
use crate::launch::{Launches, withhold_capabilities};

/// The longest time between two checks of the disk and the launchers.
const OWN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two checks, however much work fails.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// How often the cluster learns a new text of the same problem, such as the free space.
const UPDATE_INTERVAL: Duration = Duration::from_secs(60);
const OUTPUT_CHARS_MAX: usize = 180;

/// The owner's check.
#[derive(Debug, Clone)]
pub struct HealthCheck {
    /// For `sh -c`.
    pub command: String,
    pub interval: Duration,
    pub time_limit: Duration,
}

impl HealthCheck {
    /// What is wrong, with the last line that the command has printed.
    async fn run(&self) -> Option<String> {
        let mut shell = Command::new("sh");
        // SAFETY: between fork and exec the function only makes system calls.
        unsafe { shell.pre_exec(withhold_capabilities) };
        inherited::drop_protection(shell.as_std_mut());
        inherited::restore_defaults(shell.as_std_mut());
        shell.arg("-c").arg(&self.command).env_remove("SLOTKEEPER_TOKEN").process_group(0).kill_on_drop(true);
        let child = match shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) => return Some(format!("health_check did not start: {error}")),
        };
        let _group = KillOnDrop::for_child(&child);
        let output = match tokio::time::timeout(self.time_limit, child.wait_with_output()).await {
            Ok(Ok(output)) if output.status.success() => return None,
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return Some(format!("health_check cannot be waited for: {error}")),
            Err(_elapsed) => return Some(format!("health_check took longer than {:?}", self.time_limit)),
        };
        let printed = if output.stderr.trim_ascii().is_empty() { &output.stdout } else { &output.stderr };
        let printed = String::from_utf8_lossy(printed);
        let last_line = printed.trim().lines().next_back().unwrap_or_default();
        let said: String = last_line.chars().filter(|c| !c.is_control()).take(OUTPUT_CHARS_MAX).collect();
        let separator = if said.is_empty() { "" } else { ": " };
        Some(format!("health_check failed with {}{separator}{said}", output.status))
    }
}

/// Runs all checks of one agent.
pub(crate) struct Monitor {
    check: Option<HealthCheck>,
    launches: Weak<Launches>,
    /// Notified when work has failed.
    failures: Arc<Notify>,
    /// When the owner's check last ended, and its result.
    last_check: Option<(Instant, Option<String>)>,
}

impl Monitor {
    /// `None` if there is nothing to check.
    pub(crate) fn new(check: Option<HealthCheck>, launches: Option<&Arc<Launches>>) -> Option<Self> {
        (check.is_some() || launches.is_some()).then(|| Self {
            check,
            launches: launches.map_or_else(Weak::new, Arc::downgrade),
            failures: launches.map(|launches| Arc::clone(&launches.failures)).unwrap_or_default(),
            last_check: None,
        })
    }

    /// The first problem. After a failure of work, the owner's check runs before its time.
    async fn problem(&mut self, after_failure: bool) -> Option<String> {
        if let Some(launches) = self.launches.upgrade()
            && let Ok(Some(problem)) = tokio::task::spawn_blocking(move || launches.problem()).await
        {
            return Some(problem);
        }
        let check = self.check.as_ref()?;
        let interval = if after_failure { check.interval.min(OWN_CHECK_INTERVAL) } else { check.interval };
        if self.last_check.as_ref().is_none_or(|(at, _)| at.elapsed() >= interval) {
            let result = check.run().await;
            self.last_check = Some((Instant::now(), result));
        }
        self.last_check.as_ref()?.1.clone()
    }

    /// Puts the first result into `registration`, and returns the task that keeps it up to date.
    pub(crate) async fn begin(
        mut self,
        registration: &watch::Sender<RegisterTaskManager>,
    ) -> impl Future<Output = ()> + use<> {
        if let Some(problem) = self.problem(false).await {
            log(Some(&problem));
            registration.send_modify(|registration| registration.problem = Some(problem));
        }
        self.run(registration.clone())
    }

    /// The rule of a Flink launcher changes when its plug-in fails to compile.
    fn update_rules(&self, registration: &watch::Sender<RegisterTaskManager>) {
        let Some(launches) = self.launches.upgrade() else { return };
        registration.send_if_modified(|registration| {
            let rules = launches.launcher_rules();
            let is_news = registration.launcher_rules != rules;
            if is_news {
                registration.launcher_rules = rules;
            }
            is_news
        });
    }

    async fn run(mut self, registration: watch::Sender<RegisterTaskManager>) {
        let interval =
            self.check.as_ref().map_or(OWN_CHECK_INTERVAL, |check| check.interval.min(OWN_CHECK_INTERVAL));
        let mut told_at = Instant::now();
        loop {
            tokio::time::sleep(PAUSE_MIN).await;
            let failure = tokio::time::timeout(interval.saturating_sub(PAUSE_MIN), self.failures.notified());
            let after_failure = failure.await.is_ok();
            self.update_rules(&registration);
            let problem = self.problem(after_failure).await;
            let told = registration.borrow().problem.clone();
            let is_news = told.is_some() != problem.is_some() || told_at.elapsed() >= UPDATE_INTERVAL;
            if told != problem && is_news {
                log(problem.as_deref());
                told_at = Instant::now();
                registration.send_modify(|registration| registration.problem = problem);
            }
        }
    }
}

fn log(problem: Option<&str>) {
    match problem {
        Some(problem) => warn!(problem, "this machine fails a check, and takes no new work"),
        None => info!("this machine passes its checks again"),
    }
}

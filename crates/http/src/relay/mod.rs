//! Passes questions about launched work to agents, and their answers back.
//!
//! - Questions live only in the leader's memory. After a leader change the caller asks again.
//! - A question stays open until it is answered, so a restarted agent gets it again.
//!
//! `job` says which agents to ask, and `shares` limits the callers. `streams` joins connections, and
//! `pulls` has what agents say of their images.

pub(crate) mod job;
mod pulls;
mod shares;
pub mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use slotkeeper_api::workload::relay::{ANSWER_TIMEOUT, Finding, Question};
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::sync::locked;
use slotkeeper_state::TaskManagerId;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::shares::{Permit, permit};
use crate::App;
use crate::response::error::{self, Refusal};

const SILENT_AGENTS_MAX: usize = 10_000;
/// A worker that has missed so many heartbeats is probably off.
const MISSED_HEARTBEATS: u64 = 3;
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

pub struct Relay {
    table: Mutex<Table>,
    /// Random, so that the numbers of two servers do not meet.
    first_number: u64,
    pub streams: streams::Streams,
    pub(crate) pulls: pulls::Pulls,
}

#[derive(Default)]
struct Table {
    asked: u64,
    inboxes: BTreeMap<TaskManagerId, Inbox>,
    /// The agents that have not polled or answered since a question to them timed out.
    silent: BTreeSet<TaskManagerId>,
}

#[derive(Default)]
struct Inbox {
    open: BTreeMap<u64, (Question, oneshot::Sender<Finding>)>,
    filled: Arc<Notify>,
    users: usize,
}

/// Keeps an inbox in the table. Dropping it withdraws its question.
struct InboxUse<'a> {
    relay: &'a Relay,
    agent: &'a TaskManagerId,
    filled: Arc<Notify>,
    question: Option<u64>,
}

impl Drop for InboxUse<'_> {
    fn drop(&mut self) {
        let mut table = self.relay.table();
        let Some(inbox) = table.inboxes.get_mut(self.agent) else { return };
        if let Some(number) = self.question {
            inbox.open.remove(&number);
        }
        inbox.users -= 1;
        if inbox.users == 0 {
            table.inboxes.remove(self.agent);
        }
    }
}

impl Default for Relay {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            first_number: rand::random::<u64>() >> 12,
            streams: Default::default(),
            pulls: Default::default(),
        }
    }
}

impl Relay {
    fn table(&self) -> MutexGuard<'_, Table> {
        locked(&self.table)
    }

    fn enter<'a>(
        &'a self,
        agent: &'a TaskManagerId,
        asked: Option<(Question, oneshot::Sender<Finding>)>,
    ) -> InboxUse<'a> {
        let mut table = self.table();
        table.asked += u64::from(asked.is_some());
        let number = self.first_number + table.asked;
        let inbox = table.inboxes.entry(agent.clone()).or_default();
        inbox.users += 1;
        let question = asked.is_some().then_some(number);
        if let Some(asked) = asked {
            inbox.open.insert(number, asked);
            inbox.filled.notify_waiters();
        }
        InboxUse { relay: self, agent, filled: Arc::clone(&inbox.filled), question }
    }

    /// Waits for open questions with a number above `after`. A number of another server counts as none.
    pub(crate) async fn questions(&self, agent: &TaskManagerId, after: u64) -> BTreeMap<u64, Question> {
        self.table().silent.remove(agent);
        let inbox = self.enter(agent, None);
        let after = if after <= self.first_number + self.table().asked { after } else { 0 };
        loop {
            let filled = inbox.filled.notified();
            let open = self.open_questions(agent, after);
            if !open.is_empty() {
                return open;
            }
            filled.await;
        }
    }

    fn is_polled_by(&self, agent: &TaskManagerId) -> bool {
        self.table().inboxes.get(agent).is_some_and(|inbox| inbox.users > inbox.open.len())
    }

    fn open_questions(&self, agent: &TaskManagerId, after: u64) -> BTreeMap<u64, Question> {
        let table = self.table();
        let open = table.inboxes.get(agent).into_iter().flat_map(|inbox| inbox.open.range(after + 1..));
        open.map(|(number, (question, _))| (*number, question.clone())).collect()
    }

    /// `None` if the agent does not answer in time.
    pub async fn ask(&self, agent: &TaskManagerId, question: Question) -> Option<Finding> {
        self.ask_patiently(agent, question, &|_| false).await
    }

    /// Waits longer while `is_arriving` holds for the number of any question to this agent, because those
    /// answers share the agent's link.
    async fn ask_patiently(
        &self,
        agent: &TaskManagerId,
        question: Question,
        is_arriving: &(dyn Fn(u64) -> bool + Sync),
    ) -> Option<Finding> {
        let mut deadline = Instant::now() + question.wait() + ANSWER_TIMEOUT;
        let (caller, mut finding) = oneshot::channel();
        let _open = self.enter(agent, Some((question, caller)));
        while Instant::now() < deadline {
            if let Ok(answered) = timeout_at(deadline.min(Instant::now() + LOOK_INTERVAL), &mut finding).await
            {
                return answered.ok();
            }
            let table = self.table();
            if table.inboxes.get(agent).is_some_and(|inbox| inbox.open.keys().copied().any(is_arriving)) {
                deadline = deadline.max(Instant::now() + ANSWER_TIMEOUT);
            }
        }

        let silent = &mut self.table().silent;
        if silent.len() >= SILENT_AGENTS_MAX {
            silent.clear();
        }
        silent.insert(agent.clone());
        None
    }

    /// Drops an answer that no caller waits for.
    pub fn answer(&self, agent: &TaskManagerId, number: u64, finding: Finding) {
        self.table().silent.remove(agent);
        let open = self.table().inboxes.get_mut(agent).and_then(|inbox| inbox.open.remove(&number));
        if let Some((_, caller)) = open {
            let _ = caller.send(finding);
        }
    }
}

/// Runs `work` unless this server does not lead, ceases to lead, or stops.
pub(crate) async fn while_leading<T>(app: &App, work: impl Future<Output = T>) -> Result<T, Refusal> {
    let deposed = || Refusal::no_leader("only the leader reaches the agents").undecided();
    let session_end = app.services.leader.session_end().ok_or_else(deposed)?;
    tokio::select! {
        done = work => Ok(done),
        () = session_end.cancelled() => Err(deposed()),
        () = app.stopping.cancelled() => Err(error::shutting_down()),
    }
}

/// Returns once the agent is probably off, although the cluster may not have given it up.
pub(crate) async fn until_gone(app: &App, agent: &TaskManagerId) {
    let (overdue_ms, timeout_ms) = {
        let state = app.state();
        (state.settings().heartbeat_interval_ms * MISSED_HEARTBEATS, state.settings().heartbeat_timeout_ms)
    };
    loop {
        let silence_ms = app.services.leader.last_heartbeat_ago_ms(agent).unwrap_or(0);
        // A busy leader lengthens the interval, so late heartbeats alone prove little.
        let has_died = silence_ms > overdue_ms && !app.relay.is_polled_by(agent);
        if has_died || silence_ms > timeout_ms || app.relay.table().silent.contains(agent) {
            return;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Asks one agent.
pub(crate) async fn ask(
    app: App,
    agent: TaskManagerId,
    question: Question,
    permit: Arc<Permit>,
) -> Result<Finding, Refusal> {
    let asking = async move {
        let _permit = permit;
        let unreachable = |cause: &str| {
            let detail = format!("the files are on TaskManager `{agent}`, which {cause}");
            Refusal::from(Problem::new(ProblemCode::AgentUnreachable, detail).with_retry_after_ms(500))
        };
        if !job::is_present(&app.state(), &agent) {
            return Err(unreachable("is lost or has left the cluster"));
        }
        // An agent names the transfer of its answer by the question's number.
        let is_arriving = |number| app.transfers.is_active(number);
        let answered = while_leading(&app, app.relay.ask_patiently(&agent, question, &is_arriving)).await?;
        let silent = || unreachable("does not answer: its agent is down or cut off");
        answered.ok_or_else(silent)
    };
    // The agent works on after the caller has left, so the question counts until it is answered.
    tokio::spawn(asking).await.unwrap_or_else(|_| Err(error::shutting_down()))
}

//! Clients of a nemesis run. Each works on one partition and records its requests and responses.
//!
//! - Every write has its own idempotency key, and is retried until its outcome is known or the client times
//!   out.
//! - Timed-out writes are resolved by the end of the run, except every fourth, which stays unknown.
//! - Every tenth write is repeated on purpose and must get the same response.
//! - A response that the API contract forbids is a violation. The checker evaluates all others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use uuid::Uuid;

use super::elections::{self, Candidate};
use super::parts;
use crate::http::{Answer, Caller};
use crate::linear::election::Call;
use crate::linear::file::HistoryWriter;
use crate::linear::operation::{Action, Operation, Outcome, Setting};

/// How long a client tries: longer than most faults. Every fifth gives up soon, so that some outcomes stay
/// unknown.
const PATIENCE: Duration = Duration::from_secs(6);
const SHORT_PATIENCE: Duration = Duration::from_millis(700);
const TRY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout of the final reads, and of resolving unanswered writes.
const LAST_PATIENCE: Duration = Duration::from_secs(60);
/// The age at which a client resolves an unanswered write, well within the 15 minutes that keys are kept.
const ASK_AGAIN_AFTER_NS: u64 = 300_000_000_000;
/// Masters that a job may have.
const MASTERS: u32 = 3;

/// What all clients share.
pub struct Shared {
    /// The servers' API addresses.
    pub servers: Vec<String>,
    /// If set, allocations and releases go through this client, which pipelines them.
    pub library: Option<slotkeeper::client::Client>,
    pub setting: Setting,
    /// Seed of the choices.
    pub seed: u64,
    /// Where the history goes.
    pub history: HistoryWriter,
    /// How long each client waits after an operation.
    pub pause: Duration,
    /// Reads may be stale, which the check must find.
    pub stale_reads: bool,
    /// Tells the clients to stop after their current operation.
    pub stop: AtomicBool,
    /// Whether a fault is active.
    pub in_fault: AtomicBool,
    /// By part: the jobs and ids of the allocations that clients can release.
    pub known: Vec<Mutex<Vec<(u8, Uuid)>>>,
    pub violations: Mutex<Vec<String>>,
}

impl Shared {
    fn known(&self, part: u16) -> std::sync::MutexGuard<'_, Vec<(u8, Uuid)>> {
        self.known[usize::from(part)].lock().expect("no client panics while it holds the list")
    }

    fn violation(&self, what: String) {
        tracing::error!("{what}");
        self.violations.lock().expect("no client panics while it holds the list").push(what);
    }
}

/// One client.
pub struct Client {
    number: u16,
    part: u16,
    caller: Caller,
    random: StdRng,
    keys: u64,
    candidate: Candidate,
    patience: Duration,
    /// Writes without an answer, with their keys.
    unanswered: Vec<(u64, Operation)>,
    shared: Arc<Shared>,
}

impl Client {
    /// Client `number`, which works on one part.
    pub fn new(shared: &Arc<Shared>, number: u16) -> Self {
        Self {
            number,
            part: number % shared.setting.parts,
            caller: Caller::with_timeout(&shared.servers, usize::from(number), TRY_TIMEOUT),
            random: StdRng::seed_from_u64(shared.seed.wrapping_mul(1_000).wrapping_add(u64::from(number))),
            keys: 0,
            candidate: Candidate::default(),
            patience: if number % 5 == 3 { SHORT_PATIENCE } else { PATIENCE },
            unanswered: Vec::new(),
            shared: shared.clone(),
        }
    }

    /// Works until the storm is over.
    pub async fn run(mut self) {
        while !self.shared.stop.load(Ordering::SeqCst) {
            if self.must_ask_again() {
                self.ask_again().await;
            }
            let action = self.draw();
            self.perform(action).await;
            if !self.shared.pause.is_zero() {
                // Paces the load.
                tokio::time::sleep(self.shared.pause).await;
            }
        }
        self.ask_again().await;
    }

    fn must_ask_again(&self) -> bool {
        let oldest = self.unanswered.first().map(|(_, operation)| operation.began_ns);
        oldest.is_some_and(|began_ns| self.shared.history.now_ns() - began_ns > ASK_AGAIN_AFTER_NS)
    }

    /// Resends each unanswered write with its key, to learn its outcome. The write may take effect only now.
    async fn ask_again(&mut self) {
        let patience = std::mem::replace(&mut self.patience, LAST_PATIENCE);
        for (key, mut operation) in std::mem::take(&mut self.unanswered) {
            match self.ask(&operation.action, key).await {
                None => self.shared.violation(format!(
                    "client {} asked again for {:?} and got no answer in {LAST_PATIENCE:?}",
                    self.number, operation.action
                )),
                Some(answer) => {
                    if let Some(outcome) = self.read(&operation.action, &answer) {
                        operation.tries += answer.tries;
                        operation.revision = revision_of(&answer);
                        operation.outcome = outcome;
                        // A late answer also ends the operation, so the final reads must reflect it.
                        operation.ended_ns = Some(self.shared.history.now_ns());
                    }
                }
            }
            self.shared.history.record(&operation);
        }
        self.patience = patience;
    }

    /// Reads everything of every part, when the storm is over.
    pub async fn read_all(mut self) -> Result<(), String> {
        self.patience = LAST_PATIENCE;
        for part in 0..self.shared.setting.parts {
            self.part = part;
            let jobs = (0..self.shared.setting.jobs).map(|job| Action::ReadJob { job });
            for action in jobs.chain([Action::ReadQueue, Action::Election { call: Call::ReadRecords }]) {
                if !self.perform(action).await {
                    return Err("the cluster does not answer at the end".to_owned());
                }
            }
        }
        Ok(())
    }

    fn draw(&mut self) -> Action {
        if self.random.random_ratio(1, 4) {
            return Action::Election { call: self.candidate.draw(&mut self.random) };
        }
        let job = self.random.random_range(0..self.shared.setting.jobs);
        let master = self.random.random_range(0..MASTERS);
        match self.random.random_range(0..100) {
            0..40 => {
                // After a refusal, the library would pause its pipelining.
                let all = self.random.random_ratio(2, 3) && self.shared.library.is_none();
                Action::Allocate { job, slots: self.random.random_range(1..=3), all }
            }
            40..65 => self.draw_release(job).unwrap_or(Action::ReadJob { job }),
            65..77 => Action::Renew { job, master },
            77..80 => Action::PutMaster { job, master },
            80..90 => Action::ReadJob { job },
            90..95 => Action::ReadQueue,
            _ => Action::PutMaximum { maximum: self.random.random_range(2..=10) },
        }
    }

    /// Releases up to three slots of one job. They sometimes stay on the list, to test a repeated release.
    fn draw_release(&mut self, job: u8) -> Option<Action> {
        let count = self.random.random_range(1..=3);
        let keeps = self.random.random_ratio(1, 10);
        let mut known = self.shared.known(self.part);
        let ids: Vec<Uuid> =
            known.iter().filter(|(holder, _)| *holder == job).map(|(_, id)| *id).take(count).collect();
        if !keeps {
            known.retain(|(_, id)| !ids.contains(id));
        }
        (!ids.is_empty()).then_some(Action::Release { job, ids })
    }

    /// Runs and records one operation. Returns whether its outcome is known.
    async fn perform(&mut self, action: Action) -> bool {
        let faulty_before = self.shared.in_fault.load(Ordering::SeqCst);
        let began_ns = self.shared.history.now_ns();
        self.keys += 1;
        let key = self.keys;
        let answer = self.ask(&action, key).await;
        let ended_ns = self.shared.history.now_ns();
        let outcome = match &answer {
            None => Outcome::Unknown,
            Some(answer) => self.read(&action, answer).unwrap_or(Outcome::Unknown),
        };
        let is_known = outcome != Outcome::Unknown;
        if let Outcome::Election { told } = &outcome {
            self.candidate.note(self.number, told);
        }
        if let (
            Action::Allocate { job, .. } | Action::ReadJob { job },
            Outcome::Granted { slots } | Outcome::Shown { slots },
        ) = (&action, &outcome)
        {
            let is_read = matches!(action, Action::ReadJob { .. });
            let mut known = self.shared.known(self.part);
            for held in slots {
                // What a read shows is on the list already, unless the answer to its request was lost.
                if !is_read || (self.random.random_ratio(1, 4) && !known.contains(&(*job, held.id))) {
                    known.push((*job, held.id));
                }
            }
        }
        let revision = answer.as_ref().and_then(revision_of);
        let operation = Operation {
            part: self.part,
            client: self.number,
            began_ns,
            ended_ns: is_known.then_some(ended_ns),
            tries: answer.map_or(0, |answer| answer.tries),
            revision: revision.filter(|_| is_known),
            in_fault: faulty_before || self.shared.in_fault.load(Ordering::SeqCst),
            action,
            outcome,
        };
        if !is_known && operation.is_write() && !key.is_multiple_of(4) {
            self.unanswered.push((key, operation));
        } else {
            self.shared.history.record(&operation);
        }
        is_known
    }

    /// Sends the request. A write derives its idempotency key from `key`.
    async fn ask(&mut self, action: &Action, key: u64) -> Option<Answer> {
        let part = self.part;
        let job = |job: &u8| parts::job_path(part, *job);
        match action {
            Action::Allocate { job: number, slots, all } => {
                let path = format!("{}/allocations", job(number));
                self.write(("POST", &path), key, &parts::allocation_body(part, *slots, *all)).await
            }
            Action::Release { job: number, ids } => {
                let path = format!("{}/release", job(number));
                self.write(("POST", &path), key, &json!({"allocation_ids": ids})).await
            }
            Action::ReadJob { job: number } => {
                let path = format!("{}/allocations?limit=1000&{}", job(number), self.freshness());
                self.caller.read(&path, self.patience).await
            }
            Action::PutMaximum { maximum } => {
                let body = json!({"maximum": {"slots": maximum}});
                self.write(("PUT", &parts::queue_path(part)), key, &body).await
            }
            Action::ReadQueue => {
                let path = format!("{}?{}", parts::queue_path(part), self.freshness());
                self.caller.read(&path, self.patience).await
            }
            Action::PutMaster { job: number, master } => {
                self.write(("PUT", &job(number)), key, &parts::job_body(part, *master)).await
            }
            Action::Renew { job: number, master } => {
                let path = format!("{}/heartbeat", job(number));
                let body = json!({"job_master_id": parts::master_name(*master)});
                self.caller.unkeyed("POST", &path, &body, self.patience).await
            }
            Action::Election { call } => self.ask_election(call, key).await,
        }
    }

    async fn ask_election(&mut self, call: &Call, key: u64) -> Option<Answer> {
        let path = elections::path(self.part);
        match call {
            Call::Campaign { lease_ms } => {
                let body = json!({"candidate": self.number.to_string(), "lease": format!("{lease_ms}ms")});
                self.caller.unkeyed("POST", &format!("{path}/campaign"), &body, self.patience).await
            }
            Call::Resign { term } => {
                self.write(("POST", &format!("{path}/resign")), key, &json!({"term": term})).await
            }
            Call::Read => self.caller.read(&format!("{path}?{}", self.freshness()), self.patience).await,
            Call::ReadRecords => {
                self.caller.read(&format!("{path}/records?{}", self.freshness()), self.patience).await
            }
            Call::Write { term, key: record, value: Some(value), if_version } => {
                let body = json!({"term": term, "value": value.to_string(), "if_version": if_version});
                self.write(("PUT", &format!("{path}/records/{record}")), key, &body).await
            }
            Call::Write { term, key: record, value: None, if_version } => {
                let condition =
                    if_version.map(|version| format!("&if_version={version}")).unwrap_or_default();
                let path = format!("{path}/records/{record}?term={term}{condition}");
                self.write(("DELETE", &path), key, &json!({})).await
            }
        }
    }

    fn freshness(&self) -> &'static str {
        if self.shared.stale_reads { "consistency=stale" } else { "consistency=linearizable" }
    }

    async fn write(&mut self, call: (&str, &str), key: u64, body: &Value) -> Option<Answer> {
        let key = format!("client-{}-{key}", self.number);
        let answer = self.send(call, &key, body).await?;
        if answer.is_done() && self.random.random_ratio(1, 10) {
            let again = self.send(call, &key, body).await;
            if let Some(again) = again.filter(|again| again.body != answer.body) {
                self.shared.violation(format!(
                    "the key `{key}` gave `{}` first and `{}` later",
                    answer.body, again.body
                ));
            }
        }
        Some(answer)
    }

    async fn send(&mut self, call: (&str, &str), key: &str, body: &Value) -> Option<Answer> {
        let path: Vec<_> = call.1.split('/').collect();
        let (Some(library), [.., job, verb @ ("allocations" | "release")]) =
            (&self.shared.library, &path[..])
        else {
            return self.caller.write(call, key, body, self.patience).await;
        };

        // The library stops pipelining when calls come near their timeout, as short ones do on a busy machine.
        let client = library.with_limits(LAST_PATIENCE, LAST_PATIENCE / 2).with_idempotency_key(key);
        let text = body.to_string();
        let answer = if *verb == "release" {
            client
                .release(job, &serde_json::from_str(&text).expect("it is a release"))
                .await
                .map(|done| json!(done))
        } else {
            client
                .request_slots(job, &serde_json::from_str(&text).expect("it is a request"))
                .await
                .map(|done| json!(done))
        };
        let (status, body) = match answer {
            Ok(body) => (200, body),
            Err(slotkeeper::client::ClientError::Refused(problem)) => (problem.status, json!(problem)),
            Err(_) => return None,
        };
        Some(Answer { status, body, revision: None, replayed: false, tries: 1 })
    }

    /// What the answer says. `None`, and a violation, if the contract does not allow it.
    fn read(&self, action: &Action, answer: &Answer) -> Option<Outcome> {
        let outcome = match action {
            Action::Election { call } => elections::told(call, answer).map(|told| Outcome::Election { told }),
            _ if answer.is_done() => done(action, &answer.body),
            _ => refused(action, answer.code()),
        };
        if outcome.is_none() {
            self.shared.violation(format!(
                "client {} asked {action:?} and was answered {} {}",
                self.number, answer.status, answer.body
            ));
        }
        outcome
    }
}

/// The revision in which a write took effect, or of what was read.
fn revision_of(answer: &Answer) -> Option<u64> {
    answer.body["revision"].as_u64().or(answer.revision)
}

fn done(action: &Action, body: &Value) -> Option<Outcome> {
    let number = |value: &Value| u32::try_from(value.as_u64()?).ok();
    Some(match action {
        Action::Allocate { .. } => Outcome::Granted { slots: parts::held_slots(&body["allocations"])? },
        Action::Release { .. } => {
            body["unknown"].as_array()?.is_empty().then_some(())?;
            Outcome::Done
        }
        Action::ReadJob { .. } => Outcome::Shown { slots: parts::held_slots(&body["items"])? },
        Action::PutMaximum { .. } | Action::ReadQueue => {
            let (maximum, used) = (number(&body["maximum"]["slots"])?, number(&body["used"]["slots"])?);
            Outcome::Queue { maximum, used }
        }
        Action::PutMaster { .. } => Outcome::Job { slots: number(&body["slots_allocated"])? },
        Action::Renew { .. } => Outcome::Done,
        Action::Election { .. } => return None,
    })
}

fn refused(action: &Action, code: &str) -> Option<Outcome> {
    let is_allowed = matches!(
        (action, code),
        (Action::Allocate { .. }, "insufficient_resources")
            | (Action::PutMaximum { .. }, "queue_above_maximum")
            | (Action::Renew { .. }, "stale_job_master")
    );
    is_allowed.then_some(Outcome::Refused)
}

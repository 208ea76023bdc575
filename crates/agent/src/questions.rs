//! The agent's tasks that serve logs, files and streams, pass signals on, and learn which jobs are deleted.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::OptionFuture;
use slotkeeper_api::ids::TaskManagerId;
use slotkeeper_api::workload::relay::{ANSWER_TIMEOUT, Finding, KEPT_JOBS_MAX, KeptJobs, Question, Topic};
use slotkeeper_base::logging::debug;
use slotkeeper_client::Client;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::assignments::QuestionSender;
use crate::contact::Contact;
use crate::launch::{Launches, Results};

/// The shortest and the longest time between two checks for deleted jobs.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const DELETION_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(300);

impl Contact {
    /// Runs for as long as the agent does. The leader limits the number of open questions.
    pub(crate) async fn answer_questions(
        self,
        mut inbox: mpsc::UnboundedReceiver<BTreeMap<u64, Question>>,
        results: Results,
        launches: Weak<Launches>,
    ) {
        let mut answering = JoinSet::new();
        while let Some(questions) = inbox.recv().await {
            while answering.try_join_next().is_some() {}
            for question in questions {
                let client = self.surroundings.client.with_limits(ANSWER_TIMEOUT, ANSWER_TIMEOUT);
                let answer = answer(client, self.id.clone(), question, results.clone(), launches.clone());
                answering.spawn(answer.boxed());
            }
        }
    }

    pub(crate) fn pass_questions(&self, questions: BTreeMap<u64, Question>, to: &QuestionSender) {
        let Some((last, _)) = questions.last_key_value() else { return };
        // An agent that has lost its id must not answer for the agent that has it.
        if self.position.borrow().registration.is_some() {
            self.polls.last_question.store(*last, Ordering::Relaxed);
            let _it_has_no_launchers = to.send(questions);
        }
    }

    /// Runs for as long as the agent does. It asks only if it has results of a batch, and a heartbeat's
    /// answer says that a job may have been deleted.
    pub(crate) async fn remove_deleted_results(self, results: Results) {
        let mut checked = None;
        let mut checked_at = Instant::now();
        loop {
            self.sleep_with_jitter(DELETION_CHECK_INTERVAL).await;
            let version = *self.polls.jobs_version.borrow();
            // A task of a deleted job may end later, so a check counts only for the results that it has seen.
            let current = Some((version, results.kept_bytes()));
            if checked == current && checked_at.elapsed() < DELETION_CHECK_INTERVAL_MAX {
                continue;
            }

            checked = current;
            checked_at = Instant::now();
            for job_ids in results.jobs_with_batches().chunks(KEPT_JOBS_MAX) {
                let kept = KeptJobs { job_ids: job_ids.to_vec() };
                match self.surroundings.client.deleted_work(self.id.as_str(), &kept).await {
                    Ok(deleted) => results.remove(deleted),
                    Err(error) => {
                        debug!(%error, "the check for deleted jobs failed");
                        checked = None;
                    }
                }
            }
        }
    }
}

/// For a stream, it goes on until that ends.
async fn answer(
    client: Client,
    agent: TaskManagerId,
    (number, question): (u64, Question),
    results: Results,
    launches: Weak<Launches>,
) {
    let mut serving = None;
    let finding = match question.topic {
        Topic::Signal { ids, name } => {
            launches.upgrade().map_or(Finding::Missing, |launches| launches.signal(&ids, &name))
        }
        Topic::Stream { id, stream_id, target } => {
            match launches.upgrade().map(|launches| launches.entrance(id.0)) {
                Some(Ok(entrance)) => {
                    let stream = client.connect_stream(agent.as_str(), stream_id).await;
                    serving = stream.ok().map(|stream| entrance.serve(stream, target).boxed());
                    if serving.is_some() { Finding::Count(1) } else { Finding::Missing }
                }
                Some(Err(problem)) => Finding::Failed(problem),
                None => Finding::Missing,
            }
        }
        Topic::WebUi { id, stream_id, port } => {
            let connecting = launches.upgrade().map(|launches| launches.connect_web_ui(id.0, port));
            match OptionFuture::from(connecting).await {
                Some(Ok(web_ui)) => {
                    let stream = client.connect_stream(agent.as_str(), stream_id).await;
                    serving = stream.ok().map(|stream| web_ui.serve(stream).boxed());
                    if serving.is_some() { Finding::Count(1) } else { Finding::Missing }
                }
                Some(Err(error)) => Finding::Failed(error.to_string()),
                None => Finding::Missing,
            }
        }
        Topic::Token { id } => match launches.upgrade() {
            Some(launches) => launches.store_deferred_token(id.0).await,
            None => Finding::Missing,
        },
        _ => results.answer(question).await,
    };
    if let Err(error) = client.answer_question(agent.as_str(), number, finding).await {
        debug!(%error, "an answer is not taken");
    }
    if let Some(serving) = serving {
        serving.await;
    }
}

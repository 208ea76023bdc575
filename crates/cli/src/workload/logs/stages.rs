//! `slotkeeper logs` for a run: the output of each stage, with the stage's name before each line.
//!
//! Stages are printed in their order. With `--follow`, the stages that run side by side are printed side by
//! side, so that a long stage does not hold back the output of another.

use std::cell::Cell;
use std::time::Duration;

use slotkeeper_api::workload::batches::BatchProgress;
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineStage, SKIPPED};
use tokio_util::sync::CancellationToken;

use super::Logs;
use super::reading::Session;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::workload::runs::{self, StageFailures};

struct Stages<'a> {
    verb: &'a Logs,
    run: &'a Pipeline,
    context: &'a Context,
    /// One for each stage. It is cancelled when the output of the stage has ended.
    ends: Vec<CancellationToken>,
    output_closed: CancellationToken,
}

/// What was printed of one stage.
struct Printed {
    has_process: bool,
    /// The highest fencing token that `--follow` has seen.
    last_token: u64,
}

pub(super) async fn print(verb: &Logs, run: &Pipeline, context: &Context) -> Result<(), Failure> {
    let ends = run.stages.iter().map(|_| CancellationToken::new()).collect();
    let stages = Stages { verb, run, context, ends, output_closed: CancellationToken::new() };
    let prints = (0..run.stages.len()).map(|position| stages.print_in_turn(position));
    let results = futures::future::join_all(prints).await;

    let mut failures = StageFailures::default();
    let mut has_process = false;
    for (stage, result) in run.stages.iter().zip(results) {
        let Some(printed) = result.and_then(|result| failures.keep(stage, result)) else { continue };
        has_process |= printed.has_process;
        if stages.follows() && !stages.output_closed.is_cancelled() {
            failures.keep(stage, stages.check_not_retried(stage, printed.last_token).await);
        }
    }

    failures.check(&format!("the output of pipeline `{}` is not whole", run.pipeline_id))?;
    if has_process || stages.output_closed.is_cancelled() { Ok(()) } else { Err(nothing(verb, run)) }
}

fn nothing(verb: &Logs, run: &Pipeline) -> Failure {
    let id = &run.pipeline_id;
    let attempt = verb.attempt.map(|number| format!(" attempt {number} of")).unwrap_or_default();
    let task = verb.task.map_or_else(|| "a task".to_owned(), |index| format!("task {index}"));
    let is_active = matches!(run.status.as_deref(), Some("waiting" | "running"));
    let hint = if is_active && !verb.follow && verb.attempt.is_none() {
        "`--follow` waits for the stages".to_owned()
    } else {
        format!("`slotkeeper jobs tasks {id}` shows the tasks")
    };
    Failure::new(Exit::Refused, format!("no stage of pipeline `{id}` has started{attempt} {task}"))
        .with_hint(hint)
}

impl Stages<'_> {
    /// `--attempt` waits for no further process.
    fn follows(&self) -> bool {
        self.verb.follow && self.verb.attempt.is_none()
    }

    /// `None` if another stage has found the output closed.
    async fn print_in_turn(&self, position: usize) -> Option<Result<Printed, Failure>> {
        let _end = self.ends[position].drop_guard_ref();
        let print = async {
            let verb = self.wait_for_turn(position).await?;
            self.print_stage(&self.run.stages[position], &verb).await
        };
        tokio::select! {
            biased;
            () = self.output_closed.cancelled() => None,
            printed = print => Some(printed),
        }
    }

    /// Returns the options for the stage's job.
    async fn wait_for_turn(&self, position: usize) -> Result<Logs, Failure> {
        let job = runs::job_id(&self.run.stages[position])?;
        let mut verb = Logs { subject: job.to_owned(), ..self.verb.clone() };

        let mut dependencies = Vec::new();
        if self.follows() {
            let batch = self.context.client.batch(job).await?;
            dependencies.extend(batch.dependencies.into_iter().map(|other| other.job_id));
            // `--tail` leaves out only what was written before this command.
            let BatchProgress { running, succeeded, failed, cancelled, .. } = batch.progress;
            if running + succeeded + failed + cancelled == 0 {
                verb.tail = None;
            }
        }

        for (earlier, end) in self.run.stages[..position].iter().zip(&self.ends) {
            let is_beside =
                self.verb.follow && runs::is_unfinished(earlier) && !dependencies.contains(&earlier.job_id);
            if !is_beside {
                end.cancelled().await;
            }
        }
        Ok(verb)
    }

    async fn print_stage(&self, stage: &PipelineStage, verb: &Logs) -> Result<Printed, Failure> {
        let session = Session::new(self.context, verb.follow, verb.all_streams).for_stage(&stage.stage);
        let last_token = Cell::new(0);
        let printing = async {
            if !self.follows() {
                return super::print_job(verb, &session).await;
            }
            // The turn of an unfinished stage may come hours later, and during an outage.
            let listed = if runs::is_unfinished(stage) {
                super::search(verb, 0, Duration::ZERO, &session).await?
            } else {
                self.context.client.processes(&verb.subject, verb.task, 0).await?
            };
            last_token.set(super::follow(verb, listed, &session).await?);
            Ok(())
        };
        let result = session.run(printing).await;
        if session.is_output_closed() {
            self.output_closed.cancel();
        }

        let has_process = match result {
            Err(failure) if failure.kind == FailureKind::NoProcess => {
                if verb.attempt.is_none() && self.has_run(verb, &failure).await? {
                    return Err(failure);
                }
                if verb.attempt.is_none() && verb.task.is_none() {
                    self.context.printer.talk(&format!("note: stage {} has not run", stage.stage));
                }
                false
            }
            result => result.map(|()| true)?,
        };
        if has_process && stage.status.as_deref() == Some(SKIPPED) {
            session.warn("its output is from before a retry, after which it was skipped");
        }
        Ok(Printed { has_process, last_token: last_token.get() })
    }

    /// Tells a stage that has no output from one whose output is gone.
    async fn has_run(&self, verb: &Logs, no_process: &Failure) -> Result<bool, Failure> {
        let client = &self.context.client;
        let batch = client.batch(&verb.subject).await?;
        let is_out_of_reach = no_process.exit == Exit::Unavailable && batch.progress.running > 0;
        if is_out_of_reach || batch.attempts_dropped > 0 {
            return Ok(true);
        }
        Ok(!client.all_batch_attempts(&verb.subject, verb.task).await?.is_empty())
    }

    /// A user may have retried the stage while the others were followed.
    async fn check_not_retried(&self, stage: &PipelineStage, last_token: u64) -> Result<(), Failure> {
        let later = self.context.client.processes(stage.job_id.as_str(), self.verb.task, last_token).await?;
        if later.items.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Refused, "a retry has started further processes")
            .with_hint("run the command again"))
    }
}

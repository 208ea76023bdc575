//! `slotkeeper jobs cancel`, `hold`, `resume` and `signal`.

use slotkeeper_api::workload::batch_controls::BatchPatch;
use slotkeeper_api::workload::stop::signal_name;

use super::pipeline::{self, Changed};
use super::summary;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::jobs::selection::{self, Selection};

/// Batches, or one task of each.
#[derive(Debug, clap::Args)]
pub(crate) struct Tasks {
    #[command(flatten)]
    jobs: Selection,
    /// Only this task
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
}

pub(crate) async fn cancel(Tasks { jobs, task }: &Tasks, context: &Context) -> Result<(), Failure> {
    let ids = jobs.ids(context).await?;
    if jobs.is_filter() {
        context.confirm(&format!("Cancel {}?", selection::named(&ids)))?;
    }
    let cancel = async |id: &str| {
        let answer = match task {
            Some(task) => Ok(context.client.cancel_task(id, *task).await?),
            None => context.client.cancel_batch(id).await,
        };
        let changed = match answer {
            Ok(batch) => Changed::Batch(Box::new(batch)),
            Err(error) => {
                pipeline::instead_of_job(id, error, context).await?;
                Changed::Pipeline(context.client.cancel_pipeline(id).await?)
            }
        };
        Ok(changed.with_summary())
    };
    selection::for_each(jobs, &ids, context, cancel).await
}

pub(crate) async fn hold(jobs: &Selection, hold: bool, context: &Context) -> Result<(), Failure> {
    let mut patch = BatchPatch::default();
    patch.hold = Some(hold);
    let hold = async |id: &str| {
        let batch = context.client.patch_batch(id, &patch).await?;
        let sentence = summary(&batch);
        Ok((batch, sentence))
    };
    selection::for_each(jobs, &jobs.ids(context).await?, context, hold).await
}

/// Send a signal to the first process of each running task
#[derive(Debug, clap::Args)]
pub(crate) struct Signal {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
    /// HUP, INT, QUIT, USR1, USR2, ALRM, TERM, URG or XCPU
    #[arg(value_name = "SIGNAL", value_parser = signal_name)]
    name: String,
    /// Only this task
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
}

pub(crate) async fn signal(Signal { id, name, task }: &Signal, context: &Context) -> Result<(), Failure> {
    let sent = context.client.signal_job(id, name, *task).await?;
    let sentence = format!("{} of the processes of job {id} have got SIG{name}", sent.processes);
    if !sent.unreachable.is_empty() {
        let agents: Vec<_> = sent.unreachable.iter().map(|agent| format!("`{agent}`")).collect();
        let message = format!("{sentence}, but not those on {}", agents.join(", "));
        return Err(Failure::new(Exit::Unavailable, message).with_hint("their agents must run"));
    }
    if sent.processes == 0 {
        let subject = task.map_or_else(|| format!("job {id}"), |task| format!("task {task} of job {id}"));
        return Err(Failure::new(Exit::Refused, format!("{subject} has no running process")));
    }
    context.printer.done(&sent, &sentence);
    Ok(())
}

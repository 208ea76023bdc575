//! `slotkeeper cp` for a run: one folder for each stage.

use std::path::Path;

use slotkeeper_api::workload::batches::{Batch, BatchStatus};
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineStage, SKIPPED};

use super::{Cp, wanted};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::workload::runs::{self, StageFailures};

/// Copies from every stage that has the path. Returns the numbers of files and bytes.
pub(super) async fn copy(verb: &Cp, run: &Pipeline, context: &Context) -> Result<(u64, u64), Failure> {
    let mut failures = StageFailures::default();
    let mut stages = Vec::new();
    for stage in run.stages.iter().filter(|stage| stage.status.as_deref() != Some(SKIPPED)) {
        let batch = async { Ok(context.client.batch(runs::job_id(stage)?).await?) };
        stages.extend(failures.keep(stage, batch.await).map(|batch| (stage, batch)));
    }

    // As for a job, `RUN:` means the declared results if there are any.
    let wants_results = verb.source.1.is_empty() && stages.iter().any(|(_, batch)| !batch.results.is_empty());
    let mut total = None;
    for (stage, batch) in &stages {
        if wants_results && batch.results.is_empty() && batch.progress.status == BatchStatus::Succeeded {
            context.printer.talk(&format!("note: stage {} declares no result", stage.stage));
            continue;
        }

        if let Some((files, bytes)) =
            failures.keep(stage, copy_stage(verb, stage, batch, context).await).flatten()
        {
            let total = total.get_or_insert((0, 0));
            *total = (total.0 + files, total.1 + bytes);
        }
    }

    let id = &run.pipeline_id;
    failures.check(&format!("the copy of pipeline `{id}` is not complete"))?;
    total.ok_or_else(|| {
        let task = verb.task.map(|index| format!(" in task {index}")).unwrap_or_default();
        let path = if verb.source.1.is_empty() { "files".to_owned() } else { format!("{:?}", verb.source.1) };
        Failure::new(Exit::Refused, format!("no stage of pipeline `{id}` has {path}{task}"))
    })
}

/// `None` if the stage lacks the task or the path.
async fn copy_stage(
    verb: &Cp,
    stage: &PipelineStage,
    batch: &Batch,
    context: &Context,
) -> Result<Option<(u64, u64)>, Failure> {
    let job = runs::job_id(stage)?;
    // The name comes from another machine, and must not lead out of the local directory.
    if Path::new(&stage.stage).file_name() != Some(stage.stage.as_ref()) {
        return Err(Failure::new(Exit::Refused, "its name is no file name"));
    }

    let path = &verb.source.1;
    let has_several_tasks = wanted::has_several_tasks(batch);
    match verb.task {
        Some(index) if context.client.batch_task(job, index).await?.is_none() => return Ok(None),
        // If only some tasks have succeeded, the copy takes those, and names the others.
        None if batch.progress.succeeded == 0 => {
            let problem = format!("the status is {}", batch.progress.status.as_str());
            return Err(Failure::new(Exit::Refused, problem).with_hint("`--task N` copies what is there"));
        }
        _ => {}
    }

    let of_stage = Cp {
        source: (job.to_owned(), path.clone()),
        // The last slash makes it a directory to copy into.
        local: verb.local.join(format!("{}/", stage.stage)),
        task: verb.task,
        all_tasks: verb.all_tasks || (verb.task.is_none() && has_several_tasks),
        stage: Some(stage.stage.clone()),
    };
    match super::copy_job(&of_stage, context).await {
        Err(failure) if failure.kind == FailureKind::NoSuchFile && !path.is_empty() => {
            context.printer.talk(&format!("note: stage {} has no {path:?}", stage.stage));
            Ok(None)
        }
        Err(failure) if failure.kind == FailureKind::NotStored && batch.results.is_empty() => {
            context.printer.talk(&format!("note: stage {} has no such stored file for you", stage.stage));
            Ok(None)
        }
        copied => {
            let copied = copied?;
            let sentence = format!("{} into {:?}", super::summary(copied), of_stage.local);
            of_stage.talk(&sentence, context);
            Ok(Some(copied))
        }
    }
}

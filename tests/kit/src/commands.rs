//! Sets the optional parts of commands that a test has built with a shorthand.

use std::sync::Arc;

use slotkeeper_state::{
    BatchAction, BatchCommand, BatchOptions, Command, JobDetailsPatch, JobPatch, JobWrite, QueueChange,
    QueueLimits, QueueName,
};

/// A put or a patch of a job, which also sets its owner or its name.
pub fn with_job_details(mut command: Command, given: JobDetailsPatch) -> Command {
    match &mut command {
        Command::PutJob { details, .. }
        | Command::WriteJob { write: JobWrite::Patch(JobPatch { details, .. }), .. } => *details = given,
        other => panic!("{other:?} has no details"),
    }
    command
}

/// The submission of a batch, with options.
pub fn with_options(command: Command, options: Arc<BatchOptions>) -> Command {
    let Command::Batch(BatchCommand { job, action: BatchAction::Submit(spec, _) }) = command else {
        panic!("{command:?} submits no batch")
    };
    Command::Batch(BatchCommand { job, action: BatchAction::Submit(spec, options) })
}

/// A change of queues, which gives one of them limits.
pub fn with_limits(mut change: QueueChange, name: &QueueName, limits: QueueLimits) -> Command {
    let (_, config) = change.put.iter_mut().find(|(put, _)| put == name).expect("the change puts the queue");
    config.limits = limits;
    Command::ChangeQueues(change)
}

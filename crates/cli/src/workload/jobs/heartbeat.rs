//! `slotkeeper jobs heartbeat`.

use slotkeeper_api::ids::JobMasterId;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::JobHeartbeat;

use crate::context::Context;
use crate::failure::Failure;

/// Renew a job's lease
#[derive(Debug, clap::Args)]
pub(crate) struct Heartbeat {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
    /// Id of the job's current master
    #[arg(long, value_name = "ID")]
    job_master_id: JobMasterId,
}

pub(super) async fn run(heartbeat: &Heartbeat, context: &Context) -> Result<(), Failure> {
    let request = JobHeartbeat { job_master_id: heartbeat.job_master_id.clone() };
    let answer = context.client.job_heartbeat(&heartbeat.id, &request).await?;
    let lives =
        answer.lease_ms.map_or("for ever".to_owned(), |ms| format!("another {}", DurationText { ms }));
    context.printer.done(&answer, &format!("job `{}` lives {lives}", answer.job_id));
    Ok(())
}

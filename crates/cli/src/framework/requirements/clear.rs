//! `slotkeeper requirements clear`.

use slotkeeper_api::framework::requirements::Declaration;
use slotkeeper_api::ids::{JobMasterId, RequirementVersion};

use super::show;
use crate::context::Context;
use crate::failure::Failure;

/// Remove all of a job's requirements and release their slots
#[derive(Debug, clap::Args)]
pub(crate) struct Clear {
    /// Job id
    #[arg(value_name = "JOB")]
    job: String,
    /// Act as this job master; refused if another one has replaced it
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
}

pub(super) async fn run(clear: &Clear, context: &Context) -> Result<(), Failure> {
    context.confirm(&format!("Clear the declaration of job `{}` and release its slots?", clear.job))?;
    let stands = context.client.requirements(&clear.job).await?;
    let mut request = Declaration::new(RequirementVersion(stands.version.0 + 1), Vec::new());
    request.job_master_id = clear.job_master_id.clone();
    let declared = context.client.declare(&clear.job, &request).await;
    let declared = declared.map_err(Failure::of_what_stands)?;
    show(context, &declared);
    Ok(())
}

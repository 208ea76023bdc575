//! `slotkeeper requirements get`.

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::watch::{self, WatchOption};

/// Show a job's requirements with their granted and pending slots
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Job id
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    watch: WatchOption,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    watch::show(context, get.watch, |context| async move {
        let declared = context.client.requirements(&get.job).await?;
        show(&context, &declared);
        Ok(())
    })
    .await
}

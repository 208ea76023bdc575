//! `slotkeeper finalize-upgrade`.

use super::context::Context;
use super::failure::Failure;

/// Turns on the features of this release once every server runs it; there is no rollback afterwards
#[derive(Debug, clap::Args)]
pub(super) struct FinalizeUpgrade {}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let answer = context.client.finalize_upgrade().await?;
    let (previous, level) = (answer.previous_feature_level, answer.feature_level);
    let sentence = if previous == level {
        format!("the cluster is at feature level {level}; there is nothing to finalize")
    } else {
        format!("the upgrade is finalized: feature level {previous} is now {level}")
    };
    context.printer.done(&answer, &sentence);
    Ok(())
}

//! `slotkeeper finalize-upgrade`.

use super::context::Context;
use super::exit::Exit;
use super::failure::Failure;
use crate::api::ProblemCode;
use crate::client::ClientError;

/// Turns on the features of this release once every server runs it; there is no rollback afterwards
#[derive(Debug, clap::Args)]
pub(super) struct FinalizeUpgrade {}

pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let answer = context.client.finalize_upgrade().await.map_err(explain)?;
    let (previous, level) = (answer.previous_feature_level, answer.feature_level);
    let sentence = if previous == level {
        format!("the cluster is at feature level {level}; there is nothing to finalize")
    } else {
        format!("the upgrade is finalized: feature level {previous} is now {level}")
    };
    context.printer.done(&answer, &sentence);
    Ok(())
}

/// A server of the first release does not have the endpoint.
fn explain(error: ClientError) -> Failure {
    if error.code() != Some(ProblemCode::NotFound) {
        return error.into();
    }
    let message =
        "the server that answered runs an earlier release, which can not finalize an upgrade (not_found)";
    Failure::new(Exit::Refused, message)
        .with_hint("upgrade every server first; `slotkeeper members list` shows the members")
}

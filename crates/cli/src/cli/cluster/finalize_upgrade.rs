//! `slotkeeper finalize-upgrade`.

use std::io::IsTerminal as _;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::UpgradeFinalized;

use crate::cli::context::Context;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;

/// Enable this release's features once every server runs it; there is no rollback afterwards
#[derive(Debug, clap::Args)]
pub(crate) struct FinalizeUpgrade {}

pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    // A script needs no `--yes`: the command loses no data.
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        context.confirm("Finalize the upgrade? No server can go back to the earlier release afterwards.")?;
    }
    let answer = finalize(context).await?;
    let (previous, level) = (answer.previous_feature_level, answer.feature_level);
    let sentence = if previous == level {
        format!("the cluster is at feature level {level}; there is nothing to finalize")
    } else {
        format!("the upgrade is finalized: feature level {previous} is now {level}")
    };
    context.printer.done(&answer, &sentence);
    Ok(())
}

/// A server of the first release does not have the endpoint, so the others are asked: a newer one names the
/// old members.
async fn finalize(context: &Context) -> Result<UpgradeFinalized, Failure> {
    match context.client.finalize_upgrade().await {
        Err(error) if error.code() == Some(ProblemCode::NotFound) => {}
        answer => return Ok(answer?),
    }
    for server in &context.servers {
        match context.client_of(vec![server.clone()])?.finalize_upgrade().await {
            Err(error) if error.code() == Some(ProblemCode::NotFound) => {}
            answer => return Ok(answer?),
        }
    }
    let message =
        "the server that answered runs an earlier release, which can not finalize an upgrade (not_found)";
    Err(Failure::new(Exit::Refused, message)
        .with_hint("upgrade every server first; `slotkeeper members list` shows the members"))
}

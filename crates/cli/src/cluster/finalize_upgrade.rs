//! `slotkeeper finalize-upgrade`.

use std::io::IsTerminal as _;

use slotkeeper_state::FeatureLevel;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::monitoring::status::members_behind;

/// Enable this release's features once every server runs it; there is no rollback afterwards
#[derive(Debug, clap::Args)]
pub(crate) struct FinalizeUpgrade {}

pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    // A script needs no `--yes`: the command loses no data.
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        context.confirm("Finalize the upgrade? No server can go back to the earlier release afterwards.")?;
    }
    let answer = context.client.finalize_upgrade().await?;
    let (previous, level) = (answer.previous_feature_level, answer.feature_level);

    // A leader that is not upgraded yet takes its own level for the newest.
    if level < FeatureLevel::NEWEST.0
        && let Some(members) = members_behind(&context.client.cluster().await?)
    {
        let message =
            format!("the cluster stays at feature level {level}: {members}; upgrade every server first");
        return Err(Failure::new(Exit::Refused, message));
    }

    let sentence = if previous == level {
        format!("the cluster is at feature level {level}; there is nothing to finalize")
    } else {
        format!("the upgrade is finalized: feature level {previous} is now {level}")
    };
    context.printer.done(&answer, &sentence);
    Ok(())
}

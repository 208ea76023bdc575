//! `slotkeeper members promote`.

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Promote a learner to a voter
#[derive(Debug, clap::Args)]
pub(crate) struct Promote {
    /// Node id
    node_id: u64,
    /// Lost member to replace; the same change removes it permanently
    #[arg(long, value_name = "OLD_ID")]
    replace: Option<u64>,
}

pub(super) async fn run(promote: &Promote, context: &Context) -> Result<(), Failure> {
    let member = match promote.replace {
        Some(old_id) => context.client.replace_member(promote.node_id, old_id).await?,
        None => context.client.promote_member(promote.node_id).await?,
    };
    changed(context, &member);
    Ok(())
}

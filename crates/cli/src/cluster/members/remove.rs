//! `slotkeeper members remove`.

use serde::Serialize;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::{Member, MemberChanged};

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Remove a member; its id is never reused
#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Node id
    node_id: u64,
}

/// A node that was no member to begin with; like a member that was removed, it has no role.
#[derive(Serialize)]
struct NoMember {
    node_id: u64,
    role: Option<()>,
}

/// Checks the membership first. The response can be lost, especially when the leader removes itself, and the
/// retry then finds no such member. Ids are never reused, so that means success.
pub(super) async fn run(remove: &Remove, context: &Context) -> Result<(), Failure> {
    context.confirm(&format!("Remove node {} from the cluster?", remove.node_id))?;
    let members = context.client.cluster().await?.members;
    let Some(member) = members.into_iter().find(|member| member.node_id == remove.node_id) else {
        let no_member = NoMember { node_id: remove.node_id, role: None };
        let sentence = format!("node {} is no member; there is nothing to do", remove.node_id);
        context.printer.done(&no_member, &sentence);
        return Ok(());
    };
    let removed = match context.client.remove_member(remove.node_id).await {
        Err(error) if error.code() == Some(ProblemCode::UnknownMember) => {
            let Member { node_id, api_addr, peer_addr, .. } = member;
            MemberChanged { node_id, api_addr, peer_addr, role: None }
        }
        answered => answered?,
    };
    changed(context, &removed);
    Ok(())
}

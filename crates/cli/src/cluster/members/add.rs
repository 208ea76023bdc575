//! `slotkeeper members add`.

use slotkeeper_api::cluster::AddMember;

use super::changed;
use crate::context::Context;
use crate::failure::Failure;

/// Add a running server as a learner
#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// The server's API address
    #[arg(long, value_name = "HOST:PORT")]
    api_addr: String,
    /// The server's peer (Raft) address
    #[arg(long, value_name = "HOST:PORT")]
    peer_addr: String,
}

pub(super) async fn run(add: &Add, context: &Context) -> Result<(), Failure> {
    let request = AddMember { api_addr: add.api_addr.clone(), peer_addr: add.peer_addr.clone() };
    changed(context, &context.client.add_member(&request).await?);
    Ok(())
}

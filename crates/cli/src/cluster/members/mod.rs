//! `slotkeeper members`: lists and changes the cluster's membership, with one file per subcommand.

mod add;
pub(crate) mod list;
mod promote;
mod remove;

use slotkeeper_api::cluster::{MemberChanged, MemberRole};

use crate::context::Context;
use crate::failure::Failure;

/// Show and change the cluster's membership
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Members {
    List(list::List),
    Add(add::Add),
    Promote(promote::Promote),
    Remove(remove::Remove),
}

pub(crate) async fn run(verb: &Members, context: &Context) -> Result<(), Failure> {
    match verb {
        Members::List(list) => list::run(list, context).await,
        Members::Add(add) => add::run(add, context).await,
        Members::Promote(promote) => promote::run(promote, context).await,
        Members::Remove(remove) => remove::run(remove, context).await,
    }
}

fn changed(context: &Context, member: &MemberChanged) {
    let now = match member.role {
        Some(MemberRole::Voter) => "is a voter",
        Some(MemberRole::Learner) => "is a learner",
        None => "is no member any more",
    };
    context.printer.done(member, &format!("node {} at {} {now}", member.node_id, member.api_addr));
}

//! `slotkeeper elections`: shows, wins, gives up and deletes elections. `records` has the verbs for their
//! records.

mod records;

use slotkeeper_api::framework::elections::{Campaign, Election};
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::units::DurationText;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{Details, Table};
use crate::output::watch::{self, WatchOption};
use crate::prefix;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Elections {
    /// List elections
    List,
    /// Show one election
    Get {
        /// The election
        #[arg(value_name = "ELECTION")]
        name: String,
        #[command(flatten)]
        watch: WatchOption,
    },
    Campaign(CampaignVerb),
    /// Give up the lease of a term, so that another candidate can win at once
    Resign {
        /// The election
        #[arg(value_name = "ELECTION")]
        name: String,
        /// The term that `campaign` printed
        #[arg(long)]
        term: u64,
    },
    /// Delete an election with all its records
    Delete {
        /// The election
        #[arg(value_name = "ELECTION")]
        name: String,
    },
    /// List, show, write and delete the records of an election
    Records {
        #[command(subcommand)]
        verb: records::Records,
    },
}

/// Try to win an election, or renew the lease; exit with 1 if the candidate loses
#[derive(Debug, clap::Args)]
pub(crate) struct CampaignVerb {
    /// The election
    #[arg(value_name = "ELECTION")]
    name: String,
    /// Identifies the process; no two processes may use the same text
    #[arg(long, value_name = "TEXT")]
    candidate: String,
    /// How long the lease lasts unless this command is repeated
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "10s")]
    lease: DurationText,
    /// How long to wait for another candidate's lease to expire, at most 60s
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    wait: Option<DurationText>,
    /// Lose the election when this allocation ends
    #[arg(long, value_name = "ID", value_parser = prefix::allocation_text)]
    allocation_id: Option<String>,
    /// The queue that owns a tenant's new election [default: that of the allocation, or the token's first]
    #[arg(long)]
    queue: Option<slotkeeper_api::ids::QueueName>,
}

pub(crate) async fn run(verb: &Elections, context: &Context) -> Result<(), Failure> {
    match verb {
        Elections::List => context.printer.list(&context.client.all_elections().await?, table),
        Elections::Get { name, watch } => {
            let show = |context: Context| async move {
                context.printer.data(&context.client.election(name).await?, details);
                Ok(())
            };
            watch::show(context, *watch, show).await?;
        }
        Elections::Campaign(verb) => campaign(verb, context).await?,
        Elections::Resign { name, term } => {
            context.printer.data(&context.client.resign(name, *term).await?, details)
        }
        Elections::Delete { name } => {
            context.confirm(&format!("Delete election `{name}` and all its records?"))?;
            let deleted = context.client.delete_election(name).await?;
            context
                .printer
                .done(&deleted, &format!("election `{name}` is deleted (revision {})", deleted.revision));
        }
        Elections::Records { verb } => records::run(verb, context).await?,
    }
    Ok(())
}

async fn campaign(verb: &CampaignVerb, context: &Context) -> Result<(), Failure> {
    let allocation_id = match &verb.allocation_id {
        Some(given) => Some(AllocationId(prefix::allocation(given, None, context).await?)),
        None => None,
    };

    let mut request = Campaign::new(verb.candidate.clone(), verb.lease);
    request.wait = verb.wait;
    request.allocation_id = allocation_id;
    request.queue = verb.queue.clone();

    let election = context.client.campaign(&verb.name, &request).await?;
    context.printer.data(&election, details);
    match &election.leader {
        Some(leader) if *leader == verb.candidate => Ok(()),
        Some(leader) => Err(format!("`{leader}` holds the election")),
        None => Err("the revoked lease of the last holder has not run out".to_owned()),
    }
    .map_err(|message| {
        Failure::new(Exit::Refused, message).with_hint("`--wait 60s` waits for the lease to end")
    })
}

fn lease(election: &Election) -> Option<DurationText> {
    election.leader.as_ref().map(|_| DurationText { ms: election.lease_ms })
}

fn details(election: &Election) -> String {
    Details::default()
        .with("election", &election.name)
        .with("leader", election.leader.as_deref().unwrap_or_default())
        .with("term", election.term)
        .with_some("lease", lease(election))
        .with_some("allocation", election.allocation_id)
        .render()
}

fn table(elections: &[Election]) -> String {
    let mut table = Table::new(&["ELECTION", "LEADER", "TERM", "LEASE"]);
    for election in elections {
        table.row([
            election.name.clone(),
            election.leader.clone().unwrap_or_default(),
            election.term.to_string(),
            lease(election).map(|lease| lease.to_string()).unwrap_or_default(),
        ]);
    }
    table.render()
}

//! `slotkeeper elections records`.

use slotkeeper_api::framework::elections::{PutRecord, Record};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::{Details, Table};

/// Characters of a value that the list shows.
const PREVIEW_CHARS: usize = 60;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Records {
    /// List the records of an election
    List {
        /// The election
        #[arg(value_name = "ELECTION")]
        name: String,
        /// Only keys that begin with this
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
    },
    /// Show one record
    Get(Which),
    /// Write a record
    Put {
        #[command(flatten)]
        which: Which,
        /// Text of at most 64 KiB
        value: String,
        #[command(flatten)]
        fence: Fence,
    },
    /// Delete a record
    Delete {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        fence: Fence,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Which {
    /// The election
    #[arg(value_name = "ELECTION")]
    name: String,
    /// The record
    key: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Fence {
    /// The term in which the caller holds the election
    #[arg(long)]
    term: u64,
    /// Only if the record has this version; 0 means absent
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

pub(super) async fn run(verb: &Records, context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    match verb {
        Records::List { name, prefix } => {
            let records = client.records(name, prefix.as_deref().unwrap_or_default()).await?;
            printer.list(&records.items, table);
        }
        Records::Get(Which { name, key }) => {
            printer.data(&client.record(name, key).await?, |read| details(&read.record));
        }
        Records::Put { which: Which { name, key }, value, fence } => {
            let mut put = PutRecord::new(fence.term, value.clone());
            put.if_version = fence.if_version;
            let written = client.put_record(name, key, &put).await?;
            printer.done(&written, &format!("record `{key}` has version {}", written.version));
        }
        Records::Delete { which: Which { name, key }, fence } => {
            let deleted = client.delete_record(name, key, fence.term, fence.if_version).await?;
            printer.done(&deleted, &format!("record `{key}` is deleted (revision {})", deleted.revision));
        }
    }
    Ok(())
}

fn details(record: &Record) -> String {
    Details::default()
        .with("key", &record.key)
        .with("version", record.version)
        .with("value", &record.value)
        .render()
}

fn table(records: &[Record]) -> String {
    let mut table = Table::new(&["KEY", "VERSION", "BYTES", "VALUE"]);
    for Record { key, value, version } in records {
        let preview = match value.char_indices().nth(PREVIEW_CHARS) {
            Some((end, _)) => format!("{}...", &value[..end]),
            None => value.clone(),
        };
        table.row([key.clone(), version.to_string(), value.len().to_string(), preview]);
    }
    table.render()
}

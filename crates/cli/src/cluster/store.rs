//! `slotkeeper store`: the state of the store, and what it has lost.

use indicatif::HumanBytes;
use slotkeeper_api::cluster::store::{CopyState, LostFile, StoreCopy, StoreKind, StoreStatus};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{Details, Table};

/// The leader reads each file again, which must fit into the time of one request.
const FILES_PER_REQUEST: usize = 20;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Store {
    /// Show the store's kind and use, each server's copy, and what is lost
    Status,
    /// Give up the lost history files, and delete their jobs
    ForgetLost,
}

pub(crate) async fn run(verb: &Store, context: &Context) -> Result<(), Failure> {
    let status = context.client.store().await?;
    match verb {
        Store::Status => context.printer.data(&status, details),
        Store::ForgetLost => forget_lost(status, context).await?,
    }
    Ok(())
}

async fn forget_lost(mut status: StoreStatus, context: &Context) -> Result<(), Failure> {
    if !status.available {
        let message = "the leader has no working store, so it cannot tell which files are lost";
        return Err(
            Failure::new(Exit::Unavailable, message).with_hint("`slotkeeper status` shows the alarms")
        );
    }
    let files = std::mem::take(&mut status.lost_files);
    if files.is_empty() {
        context.printer.done(&status, "no file is known to be lost");
        return Ok(());
    }

    let jobs: u64 = files.iter().map(|file| file.jobs).sum();
    context.confirm(&format!(
        "Delete the jobs of the lost history files for good, with their logs and results (files: {}, jobs: {jobs})?",
        files.len()
    ))?;
    for some in files.chunks(FILES_PER_REQUEST) {
        let keys = some.iter().map(|file| file.key.clone()).collect();
        status = context.client.forget_lost_files(keys).await.map_err(Failure::of_what_stands)?;
    }

    if !status.lost_files.is_empty() {
        let message = "those files are forgotten, but further files are lost";
        return Err(Failure::new(Exit::Refused, message).with_hint("run the command again"));
    }
    context.printer.done(&status, "the lost files are forgotten, and the ids of their jobs are free");
    Ok(())
}

fn details(status: &StoreStatus) -> String {
    let state = match (status.configured, status.available, status.full) {
        (false, ..) => return Details::default().with("state", "the cluster has no store").render(),
        (_, false, _) => "unavailable",
        (_, _, true) => "full",
        _ => "available",
    };
    let kind = status.kind.map(|kind| match kind {
        StoreKind::Replicated => "replicated",
        StoreKind::Folder => "folder",
        StoreKind::S3 => "s3",
        _ => "unknown",
    });
    let summary = Details::default()
        .with_some("kind", kind)
        .with_some("location", status.location.as_ref())
        .with_some("id", status.store_id.as_ref())
        .with("state", state)
        .with("used", format!("{} of {}", HumanBytes(status.used_bytes), HumanBytes(status.size_bytes)))
        .with("retention", status.retention)
        .with("lost files", status.lost_files.len())
        .render();

    let mut parts = vec![summary];
    if !status.copies.is_empty() {
        parts.push(copies_table(&status.copies).render());
    }
    if !status.lost_files.is_empty() {
        parts.push(table(&status.lost_files).render());
    }
    if !status.damaged_objects.is_empty() {
        let mut damaged = Table::new(&["DAMAGED OBJECT"]);
        status.damaged_objects.iter().for_each(|key| damaged.row(std::slice::from_ref(key)));
        parts.push(damaged.render());
    }
    parts.join("\n")
}

fn copies_table(copies: &[StoreCopy]) -> Table {
    let mut table = Table::new(&["NODE", "COPY", "PENDING", "REPAIRED", "ROOM", "PROBLEM"]);
    for copy in copies {
        let state = match copy.state {
            CopyState::Complete => "complete",
            CopyState::CatchingUp => "catching up",
            CopyState::Unreachable => "unreachable",
            CopyState::Failed => "failed",
            _ => "unknown",
        };
        table.row(&[
            copy.node_id.to_string(),
            state.to_owned(),
            copy.pending_objects.to_string(),
            HumanBytes(copy.copied_bytes).to_string(),
            copy.room_bytes.map_or("-".to_owned(), |bytes| HumanBytes(bytes).to_string()),
            copy.problem.clone().unwrap_or("-".to_owned()),
        ]);
    }
    table
}

fn table(files: &[LostFile]) -> Table {
    let mut table = Table::new(&["JOBS", "FIRST END", "LAST END", "FILE"]);
    for file in files {
        table.row(&[
            file.jobs.to_string(),
            file.first_ended_at.to_string(),
            file.last_ended_at.to_string(),
            file.key.clone(),
        ]);
    }
    table
}

//! `slotkeeper backup`, `restore` and `inspect`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use slotkeeper_api::cluster::store::CopyState;
use slotkeeper_server::backup::{self, BackupError, Contents, RestoreOptions};
use slotkeeper_server::store_backup::ArchiveWriter;
use slotkeeper_state::StorePlace;

use super::store_download::download_store;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::{Printer, spinner};
use crate::output::table::Details;

const STORE_CONTENT: &str = "the folders, logs and results of jobs, and the older history";

/// Write a consistent, checksummed backup of a running cluster
///
/// It includes a replicated store: the folders, secrets, logs and results of jobs, and the older history.
#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// File to write; an existing one is replaced only by a whole, verified backup
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Fail unless the cluster has a replicated store; no backup includes a shared folder or a bucket
    #[arg(long)]
    with_store: bool,
    /// Leave out a replicated store; such a backup does not count for the backup alerts
    #[arg(long, conflicts_with = "with_store")]
    without_store: bool,
}

/// Verify a backup, or the data directory of a stopped server, and show what it holds
#[derive(Debug, clap::Args)]
pub(crate) struct Inspect {
    /// Backup file or data directory
    #[arg(value_name = "PATH")]
    path: PathBuf,
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let is_usage = matches!(error, BackupError::Usage(_) | BackupError::Unreadable { .. });
        Self::new(if is_usage { Exit::Usage } else { Exit::Refused }, error.to_string())
    }
}

pub(crate) async fn run(options: &Backup, context: &Context) -> Result<(), Failure> {
    let file = &options.file;
    if file.as_os_str() == "-" || (file.exists() && !file.is_file()) {
        return Err(Failure::usage(format!("`{}` is not a regular file", file.display())));
    }
    if file.exists() {
        context.confirm(&format!("Replace {}?", file.display()))?;
    }
    let partial = file.with_added_extension(format!("{:08x}.partial", rand::random::<u32>()));
    let written = tokio::select! {
        written = download(&partial, options, context) => written,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Unavailable, "interrupted; no backup was written")),
    };
    // After a success the file has its final name already.
    let _ = std::fs::remove_file(&partial);
    let contents = written?;
    context.printer.data(&contents, details);
    if let Some(note) = left_out(&contents) {
        context.printer.talk(&format!("note: {note}"));
    }
    if contents.lacks_replicated_store() {
        return Ok(());
    }

    // A state without a replicated store is whole, even if the cluster has recorded one since.
    if let Err(error) = context.client.confirm_backup(true).await {
        context
            .printer
            .talk(&format!("warning: the backup is complete, but the cluster has not noted it: {error}"));
    }
    Ok(())
}

async fn warn_of_unreachable_copies(context: &Context) -> Result<(), Failure> {
    let store = context.client.store().await?;
    for copy in store.copies.iter().filter(|copy| copy.state == CopyState::Unreachable) {
        context.printer.talk(&format!(
            "warning: node {} does not answer; if another server's folder `store` was replaced by an older \
             copy, this backup can lack objects",
            copy.node_id
        ));
    }
    Ok(())
}

fn left_out(contents: &Contents) -> Option<String> {
    let remedy = match &contents.store {
        _ if contents.store_objects.is_some() => return None,
        Some(StorePlace::Replicated) => "it does not count for the backup alerts".to_owned(),
        Some(StorePlace::Shared(location)) => format!("it is at `{location}`"),
        None => return None,
    };
    Some(format!("this backup leaves out the store, with {STORE_CONTENT}; {remedy}"))
}

pub(super) fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Unavailable, format!("{}: {error}", path.display()))
}

async fn download(partial: &Path, options: &Backup, context: &Context) -> Result<Contents, Failure> {
    let path = &options.file;
    let failed = |error| unwritable(path, &error);
    let create = || File::options().read(true).write(true).create_new(true).mode(0o600).open(partial);
    let mut file = create().map_err(failed)?;
    let (progress, mut bytes) = (spinner("downloading"), 0);
    let mut stream = context.client.backup().await?;
    while let Some(piece) = stream.next().await? {
        file.write_all(&piece).map_err(failed)?;
        bytes += piece.len() as u64;
        progress.set_message(format!("downloading: {}", HumanBytes(bytes)));
    }

    progress.set_message("verifying");
    let mut contents = backup::verify(partial)?;
    if options.with_store && !contents.lacks_replicated_store() {
        let hint = "leave out `--with-store`, and copy a shared folder or a bucket with its own tools";
        return Err(Failure::new(Exit::Refused, "the cluster has no replicated store").with_hint(hint));
    }

    // The state comes first, so that the store has all that it names.
    let mut damaged = Vec::new();
    if contents.lacks_replicated_store() && !options.without_store {
        warn_of_unreachable_copies(context).await?;
        std::fs::remove_file(partial).map_err(failed)?;
        let mut archive = ArchiveWriter::new(create().map_err(failed)?, file).map_err(failed)?;
        damaged = download_store(&mut archive, path, &progress, context).await?;
        file = archive.finish().map_err(failed)?;

        progress.set_message("verifying");
        contents = backup::verify(partial)?;
    }

    file.sync_all().map_err(failed)?;
    if let Some(first) = damaged.first() {
        // An earlier backup at `path` may have the last intact copies.
        let incomplete = path.with_added_extension("incomplete");
        std::fs::rename(partial, &incomplete).map_err(failed)?;
        let message =
            format!("missing or damaged objects in the store: {}, such as `{first}`", damaged.len());
        let hint = format!("{} has all the rest, and can be restored", incomplete.display());
        return Err(Failure::new(Exit::Refused, message).with_hint(hint));
    }

    std::fs::rename(partial, path).map_err(failed)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
    Ok(contents)
}

pub(crate) fn restore(options: &RestoreOptions, printer: Printer) -> Result<(), Failure> {
    let progress = spinner("restoring");
    let contents = backup::restore(options)?;
    drop(progress);
    printer.data(&contents, details);
    match &contents.store {
        Some(StorePlace::Replicated) if contents.store_objects.is_none() => printer.talk(&format!(
            "warning: this backup lacks the store, with {STORE_CONTENT}; the cluster starts with an empty one, \
             unless you copy an old server's folder `store` into the new data directory"
        )),
        Some(StorePlace::Shared(location)) => printer.talk(&format!(
            "note: the server is going to use the store `{location}`; for a trial, give `--store` a copy or `off`"
        )),
        _ => {}
    }
    if contents.counts.get("pools").is_some_and(|count| *count > 0) {
        printer.talk(
            "note: the pools are paused; run `slotkeeper pools resume` once the old cluster is gone for good",
        );
    }
    let (batches, schedules) = contents.waiting;
    if batches + schedules > 0 {
        printer.talk(&format!(
            "note: work that may have run since the backup is on hold (batches: {batches}, schedules: {schedules}); \
             when the server runs, cancel the batches that must not run again, and run `slotkeeper resume-restored`"
        ));
    }
    let (directory, api, peer) = (options.data_dir.display(), &options.api_addr, &options.peer_addr);
    printer
        .talk(&format!("next: run `slotkeeper server --data-dir {directory} --api-addr {api} --peer-addr {peer}` with your TLS and token options"));
    printer.talk(
        "a cluster from `--init` first needs its CA instead: see \"Restoring the CA\" in docs/operating/security.md",
    );
    Ok(())
}

pub(crate) fn inspect(Inspect { path }: &Inspect, printer: Printer) -> Result<(), Failure> {
    let progress = spinner("reading");
    let contents = backup::inspect(path)?;
    drop(progress);
    printer.data(&contents, details);
    contents.problems.first().map_or(Ok(()), |problem| Err(Failure::new(Exit::Refused, problem)))
}

fn details(contents: &Contents) -> String {
    let server = contents.server.as_ref();
    let voters = server.map(|server| {
        server.voters.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>()
    });
    let details = Details::default()
        .with_some("cluster", contents.cluster_id.as_ref())
        .with_some("node", server.map(|server| server.node_id))
        .with_some("voters", voters.map(|voters| voters.join(" ")))
        .with_some("last log index", server.map(|server| server.last_log_index))
        .with("revision", contents.revision)
        .with("written at", contents.written_at)
        .with("feature level", contents.feature_level)
        .with("restore epoch", contents.restore_epoch)
        .with("last fencing token", contents.last_fencing_token)
        .with_some("store objects", contents.store_objects);
    contents
        .counts
        .iter()
        .fold(details, |details, (name, count)| details.with(&name.replace('_', " "), count))
        .render()
}

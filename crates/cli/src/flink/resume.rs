//! What `flink up` keeps of an earlier cluster with the same name.
//!
//! Flink prefers a recorded plan to a new jar, and a recorded checkpoint to a given path. So `up` wins the
//! cluster's election and deletes the records that would override its options. The record `restore` stays
//! until a job replaces it, so a start that fails at any step loses nothing.

use std::time::Duration;

use slotkeeper_api::flink::FlinkRestorePoint;
use slotkeeper_api::framework::elections::Campaign;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::Client;

use super::cluster::Cluster;
use super::options::Up;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

const LEASE: Duration = Duration::from_secs(30);
const CAMPAIGN_WAIT: Duration = Duration::from_secs(5);

/// What the new JobManagers start with.
#[derive(Debug, Default)]
pub(super) struct Start {
    /// The earlier cluster's id, if its recovery data stays in use.
    pub(super) kept_id: Option<String>,
    pub(super) restore: Option<FlinkRestorePoint>,
}

/// Refuses a cluster that is up already.
pub(super) async fn read_earlier(up: &Up, context: &Context) -> Result<Option<Cluster>, Failure> {
    let name = &up.name;
    let earlier = Cluster::read(&context.client, &context.servers, name).await?;
    if earlier.as_ref().is_some_and(|known| known.has_controller) {
        let failure = Failure::new(Exit::Refused, format!("`{name}` is an application of `flink apply`"));
        return Err(failure.with_hint("change it with `slotkeeper flink apply FILE`"));
    }
    if earlier.as_ref().is_some_and(|known| known.is_declared || known.status.web_ui.is_some()) {
        let failure = Failure::new(Exit::Refused, format!("the Flink cluster `{name}` is up already"));
        return Err(failure.with_hint(format!("`slotkeeper flink down {name} --keep-jobs` stops it")));
    }
    Ok(earlier)
}

/// Prepares the records of `earlier` for the new cluster, and calls `declare`.
pub(super) async fn take_over(
    up: &Up,
    context: &Context,
    earlier: Cluster,
    version: &str,
    declare: impl AsyncFnOnce(Start) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (client, election) = (&context.client, up.name.election());
    let keys = record_keys(client, &election).await?;
    let has_state = has_jobs(&earlier, &keys) || earlier.status.restore.is_some();
    if has_state && !up.fresh {
        refuse_conflicts(up, &earlier, &keys)?;
    }
    if !up.is_application() && !up.fresh && earlier.status.result.is_none() {
        return declare(Start { kept_id: earlier.status.cluster_id, restore: None }).await;
    }
    if !has_state || (up.fresh && up.recovery_path().is_none()) {
        client.delete_election(&election).await?;
        return declare(Start::default()).await;
    }
    let term = win_election(up, client).await?;
    let declared = async { declare(clear_records(up, context, version, term).await?).await }.await;
    // The lease also ends by itself.
    let _ = client.resign(&election, term).await;
    declared
}

fn refuse_conflicts(up: &Up, earlier: &Cluster, keys: &[String]) -> Result<(), Failure> {
    let has_checkpoint =
        earlier.status.result.is_none() && keys.iter().any(|key| key.contains(".checkpoint."));
    let (kept, to_resume) = match (earlier.is_application(), up.is_application()) {
        (true, false) => ("the state of an application", "give `--jar`"),
        (false, true) => ("the jobs of a session", "leave out `--jar`"),
        _ if has_checkpoint && up.recovery_path().is_some() => {
            ("a checkpoint, which Flink would prefer to the given path", "leave out the path")
        }
        _ => return Ok(()),
    };
    let failure = Failure::new(Exit::Refused, format!("the Flink cluster `{}` has kept {kept}", up.name));
    Err(failure.with_hint(format!("{to_resume} to resume, or add `--fresh` to start without what was kept")))
}

async fn win_election(up: &Up, client: &Client) -> Result<u64, Failure> {
    let mut campaign = Campaign::new(format!("flink-up-{:016x}", rand::random::<u64>()), LEASE);
    campaign.wait = Some(CAMPAIGN_WAIT.into());
    let deadline = tokio::time::Instant::now() + Duration::from_millis(up.wait.ms).max(LEASE);
    while tokio::time::Instant::now() < deadline {
        let election = client.campaign(&up.name.election(), &campaign).await?;
        if election.leader.as_ref() == Some(&campaign.candidate) {
            return Ok(election.term);
        }
    }
    let message = format!("an earlier JobManager of `{}` still holds its lease", up.name);
    Err(Failure::new(Exit::Unavailable, message).with_hint("nothing has changed; run the command again"))
}

async fn clear_records(up: &Up, context: &Context, version: &str, term: u64) -> Result<Start, Failure> {
    let (client, election) = (&context.client, up.name.election());
    // Read again, because another `flink up` may have held the lease first.
    let Some(earlier) = read_earlier(up, context).await? else { return Ok(Start::default()) };
    let keys = record_keys(client, &election).await?;
    // Another Flink version reads a checkpoint's files, but not the Java objects that the records point to.
    let needs_files =
        earlier.status.restore.is_some() && earlier.status.flink_version.as_deref() != Some(version);
    let keeps_job = has_jobs(&earlier, &keys) && up.recovery_path().is_none() && !needs_files;
    for key in &keys {
        let is_kept = match key.split_once('.') {
            Some((kind, _)) => kind == "job" && keeps_job,
            None => !["failure", "result", "status"].contains(&key.as_str()),
        };
        if !is_kept {
            client.delete_record(&election, key, term, None).await?;
        }
    }
    if let Some(kept) = earlier.status.restore.as_ref().map(|point| printable(&point.path)) {
        context.printer.talk(&match up.recovery_path() {
            Some(path) => format!("starting from {path}; the last state stays in {kept}"),
            None => format!("resuming from {kept}"),
        });
    }
    Ok(Start {
        kept_id: earlier.status.cluster_id.filter(|_| keeps_job),
        restore: earlier.status.restore.filter(|_| up.recovery_path().is_none()),
    })
}

/// Whether Flink would recover a job from these records.
fn has_jobs(earlier: &Cluster, keys: &[String]) -> bool {
    earlier.status.result.is_none()
        && keys.iter().any(|key| key.starts_with("plan.") || key.starts_with("job."))
}

async fn record_keys(client: &Client, election: &str) -> Result<Vec<String>, Failure> {
    Ok(client.records(election, "").await?.items.into_iter().map(|record| record.key).collect())
}

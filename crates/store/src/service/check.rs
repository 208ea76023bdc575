//! Every server checks that it can use the store.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::sync::locked;
use slotkeeper_state::{ClusterStore, SessionNumber};
use tokio::time::{Instant, sleep};

use super::health::Health;
use super::{Host, LOG_TARGET, ServiceError, StoreService};
use crate::{SharedStore, Store, StoreError};

const TERM_KEY: &str = "term";
const PROBE_KEY: &str = "probe";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// For a new leader, whose first requests may wait for the store.
const SHORT_PAUSE: Duration = Duration::from_millis(20);
/// So many checks in a row must miss the leader's term, because a new leader needs a moment to write it.
const MISSES_MAX: u32 = 6;
/// Another cluster that still runs writes its term again well within this time.
const OTHER_CLUSTER_PAUSE: Duration = Duration::from_secs(120);

pub async fn run(service: Arc<StoreService>, host: Arc<dyn Host>) {
    let mut misses = 0;
    loop {
        let checked_at = session(host.as_ref());
        let checked = check_once(host.as_ref(), &service).await;
        if let Ok(has_term) = checked {
            misses = if has_term { 0 } else { misses + 1 };
            *locked(&service.is_not_shared) = misses >= MISSES_MAX;
        }

        let is_well = misses == 0 && service.problem().is_none();
        let pause = match checked {
            Err(ServiceError::NotLeader(_)) => SHORT_PAUSE,
            _ if is_well => CHECK_INTERVAL,
            _ => CHECK_INTERVAL / 2,
        };
        pause_after(checked_at, pause, host.as_ref()).await;
    }
}

fn session(host: &dyn Host) -> SessionNumber {
    host.replica().read().session()
}

/// Ends early when this server begins to lead, because it may have a store to record.
async fn pause_after(checked_at: SessionNumber, pause: Duration, host: &dyn Host) {
    let until = Instant::now() + pause;
    while Instant::now() < until && !(host.is_leader() && session(host) != checked_at) {
        let is_settled = *host.replica().read().store() != ClusterStore::Undecided;
        sleep(if is_settled { pause / 4 } else { SHORT_PAUSE }).await;
    }
}

/// Returns whether this server sees what the leader stores.
async fn check_once(host: &dyn Host, service: &StoreService) -> Result<bool, ServiceError> {
    let updated = if host.is_leader() {
        service.stores.update_record(host).await
    } else {
        service.stores.look_at_new_place().await;
        Ok(false)
    };
    if !host.is_leader() || updated == Ok(true) {
        *locked(&service.session) = None;
    }
    if updated.is_err() {
        return service.note_read(updated);
    }
    // Before its first log entry, a server would take itself for a lone one, and miss its own folder.
    let has_joined = host.replica().read().cluster().is_some();
    if !has_joined || !service.is_used_by(host) || service.stores.known() == ClusterStore::Undecided {
        return Ok(true);
    }

    locked(&service.health).get_or_insert_with(|| Health::new(Instant::now()));
    let follows = host.knows_leader() && !host.is_leader();
    let store = match (service.stores.known(), service.stores.own_location()) {
        // A leader without the option hands over to a server that can use its store, which then records it.
        (ClusterStore::Unrecorded, Some(location)) if follows => {
            Store::Shared(service.stores.shared(location)?)
        }
        _ => service.store()?,
    };
    match store {
        Store::Shared(store) => check_shared(host, service, &store).await,
        Store::Replicated(store) => {
            // The leader reports on the copies of the others.
            service.note_read(if host.is_leader() { store.check().await } else { Ok(()) })?;
            service.note_write(Ok(true))
        }
    }
}

/// Reads the leader's term from the store, which the leader first writes there.
async fn check_shared(
    host: &dyn Host,
    service: &StoreService,
    store: &SharedStore,
) -> Result<bool, ServiceError> {
    let (cluster, term) = host.cluster_and_term();
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    let term = format!("{cluster} {term}\n");

    let stored = service.note_read(read_term(service, store).await)?;
    let has_term = stored.as_ref().is_some_and(|stored| stored == term.as_bytes());
    if stored.is_some_and(|stored| !stored.starts_with(cluster.as_bytes())) {
        if !service.has_other_cluster(host) {
            tracing::warn!(target: LOG_TARGET, "another cluster has used the store; this one removes nothing while that goes on");
        }
        *locked(&service.other_cluster_at) = Some(host.clock().now());
    }

    let has_failed_write = locked(&service.write_problem).is_some();
    if !host.is_leader() {
        // If a former leader forgot its failure, leadership would circle on a store that refuses all writes.
        if has_failed_write {
            service.note_write(store.put(PROBE_KEY, "".into()).await)?;
        }
        return Ok(has_term || !host.knows_leader());
    }
    if !has_term || has_failed_write {
        service.note_write(store.put(TERM_KEY, term.into()).await)?;
    }
    Ok(true)
}

async fn read_term(service: &StoreService, store: &SharedStore) -> Result<Option<bytes::Bytes>, StoreError> {
    if service.stores.known().record().is_none() {
        store.prepare(false).await?;
    }
    store.check_marker().await?;
    store.get(TERM_KEY).await
}

impl StoreService {
    pub(super) fn has_other_cluster(&self, host: &dyn Host) -> bool {
        locked(&self.other_cluster_at).is_some_and(|at| host.clock().now() < at + OTHER_CLUSTER_PAUSE)
    }
}

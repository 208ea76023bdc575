//! Connects the handlers to the store's service.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::workload::output::PATH_BYTES_MAX;
use slotkeeper_api::workload::secrets::{EnvFile, SECRETS_MAX, StoredSecret, StoredSecrets};
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_base::clock::Clock;
use slotkeeper_leader::Intent;
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::{
    ClusterId, Command, Job, JobId, Name, QueueName, StoreRecord, is_variable_name, limits,
};
use slotkeeper_store::StoreError;
use slotkeeper_store::service::{Host, OpenStore, ServiceError, no_store};

use crate::access::folders::is_bound_to_owner;
use crate::response::error::Refusal;
use crate::{App, AuthMode, BarrierFailure};

/// Refuses a cluster without a store, and a server that does not lead.
pub(crate) fn open(app: &App) -> Result<OpenStore, Refusal> {
    let service = app.store.as_ref().ok_or_else(no_store)?;
    Ok(service.open(Arc::new(app.clone()))?)
}

/// - Alarm `store_uploads_queued`: Uploads [wait for their
///   turn](../operating/store.md#when-the-store-is-slow-full-or-unavailable).
pub(crate) fn alarms(app: &App) -> Vec<Alarm> {
    let mut alarms =
        app.store.as_ref().map(|service| service.alarms(Arc::new(app.clone()))).unwrap_or_default();
    let queued = app.transfers.queued();
    if queued > 0 {
        let detail = format!(
            "{queued} chunks of results or folders wait for their turn, because the link to the leader or to the \
             store is busy; nothing is lost, but tasks with required results keep their slots meanwhile"
        );
        alarms.push(Alarm { code: "store_uploads_queued".to_owned(), detail });
    }
    alarms
}

/// The secrets that a request names, if `person` has stored them for `queue`.
pub(crate) fn secrets_in(
    queue: &QueueName,
    person: Option<&Name>,
    env_files: &BTreeMap<String, EnvFile>,
) -> Result<StoredSecrets, Refusal> {
    check_count("env_files", env_files.len(), SECRETS_MAX)?;

    let mut secrets = StoredSecrets::new();
    for (name, EnvFile { secret_id, path, .. }) in env_files {
        if !is_variable_name(name) || name.len() > limits::NAME_BYTES_MAX {
            let problem = "a name has up to 128 letters, digits, `_`, `.` and `-`";
            return Err(Refusal::invalid("env_files", problem));
        }

        if path.as_ref().is_some_and(|path| path.len() > PATH_BYTES_MAX) {
            return Err(Refusal::invalid("env_files", format!("a path has at most {PATH_BYTES_MAX} bytes")));
        }

        let dir = secret_id.parse().ok().map(|id| StoredDir { queue: queue.clone(), id });
        let unknown = || {
            let problem =
                format!("queue `{queue}` has no such secret for `{name}`; upload it as the job's owner");
            Refusal::invalid("env_files", problem)
        };
        let dir = dir.filter(|dir| is_bound_to_owner(dir, person)).ok_or_else(unknown)?;
        secrets.insert(name.clone(), StoredSecret { dir, path: path.clone() });
    }
    Ok(secrets)
}

impl Host for App {
    fn replica(&self) -> &Replica {
        &self.services.replica
    }

    fn job(&self, id: &JobId) -> Option<Arc<Job>> {
        self.state().jobs().get(id).cloned()
    }

    fn clock(&self) -> &dyn Clock {
        self.services.clock.as_ref()
    }

    fn member_count(&self) -> usize {
        self.services.cluster.picture().members.len()
    }

    fn cluster_and_term(&self) -> (Option<ClusterId>, u64) {
        let picture = self.services.cluster.picture();
        (picture.cluster_id, picture.term)
    }

    fn is_leader(&self) -> bool {
        self.leads()
    }

    fn knows_leader(&self) -> bool {
        self.leader_id().is_some()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ServiceError>> {
        let confirmed = async {
            self.services.cluster.read_barrier().await.map_err(|failure| match failure {
                BarrierFailure::NotLeader | BarrierFailure::NoQuorum => {
                    ServiceError::NotLeader(failure.to_string())
                }
                BarrierFailure::Stopped => ServiceError::Stopped,
            })
        };
        confirmed.boxed()
    }

    fn set_store(&self, record: Option<Arc<StoreRecord>>) -> BoxFuture<'_, Result<(), StoreError>> {
        let submitted = async {
            match self.submit(None, Intent::Command(Command::SetStore(record))).await {
                Ok(_) => Ok(()),
                Err(refusal) if refusal.code() == ProblemCode::NoLeader => Err(StoreError::NotLeader),
                Err(refusal) => {
                    Err(StoreError::Unavailable(format!("the cluster cannot record it: {}", refusal.code())))
                }
            }
        };
        submitted.boxed()
    }

    fn enforces_shares(&self) -> bool {
        self.security.auth != AuthMode::Off
    }

    fn note_used_share(&self, what: &'static str, queue: &QueueName) {
        self.shares.note_refusal(what, queue, self.services.clock.now());
    }
}

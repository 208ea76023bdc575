//! Writes the files of the new cluster's first server: a single member, whose log starts after the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use bytes::Bytes;
use slotkeeper_state::codec;
use uuid::Uuid;

use super::plan::{RandomSource, RecoveryPlan};
use super::source_dir::fresh_id;
use crate::adapter::state_machine::{meta_bytes, snapshot_id};
use crate::errors::RecoveryError;
use crate::identity::LocalNode;
use crate::replica::Replica;
use crate::rpc::messages::Adoption;
use crate::types::{NodeAddress, SnapshotMeta, StoredMembership, Vote, log_id};
use slotkeeper_raft_log::{DataDir, DataDirOptions, Done, LogOptions, LogStore, SnapshotStore, StorageError};

/// The only member of the new cluster.
const FIRST_NODE: u64 = 1;

pub(crate) fn write(
    plan: &RecoveryPlan,
    replica: &Replica,
    (cluster_id, last_log, vote_term): (Uuid, (u64, u64), u64),
    fresh: &RandomSource,
) -> Result<(), RecoveryError> {
    let incarnation = fresh_id(fresh);
    let directory =
        DataDir::open(&plan.into, DataDirOptions::new(move || incarnation)).map_err(RecoveryError::Target)?;
    let address =
        NodeAddress { api_addr: plan.api_addr.clone(), peer_addr: plan.peer_addr.clone(), incarnation };
    fill(&directory, replica, (cluster_id, last_log, vote_term), &address).map_err(RecoveryError::Target)
}

fn fill(
    directory: &DataDir,
    replica: &Replica,
    (cluster_id, (term, index), vote_term): (Uuid, (u64, u64), u64),
    address: &NodeAddress,
) -> Result<(), StorageError> {
    let refused = |reason: String| StorageError::Refused { reason };
    let members = BTreeMap::from([(FIRST_NODE, address.clone())]);
    let (api_addr, peer_addr) = (address.api_addr.clone(), address.peer_addr.clone());
    let local = LocalNode::new(directory.clone(), api_addr, peer_addr, None)?;
    let adoption = Adoption { cluster_id, node_id: FIRST_NODE, members: members.clone(), is_founding: false };
    local.adopt(&adoption)?.map_err(|refusal| refused(refusal.to_string()))?;
    local.note_member()?;
    let voters = vec![BTreeSet::from([FIRST_NODE])];
    let membership =
        openraft::Membership::new(voters, members).map_err(|error| refused(error.to_string()))?;
    let last_log_id = Some(log_id(term, index));
    let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };
    let view = replica.snapshot();
    let snapshots = SnapshotStore::open(directory)?;
    snapshots.save(snapshot_id(last_log_id), &meta_bytes(&meta), &|writer| view.write_to(writer, &|| ()))?;
    let store = LogStore::open(directory, LogOptions::default())?;
    let vote =
        codec::encode(&Vote::new(vote_term, FIRST_NODE)).map_err(|error| refused(error.to_string()))?;
    durably(|done| store.save_vote(vote.into(), done))?;
    durably(|done| store.purge_through(index, term, Bytes::new(), done))?;
    store.shutdown();
    Ok(())
}

/// Submits a request and waits until it is durable.
pub(crate) fn durably(submit: impl FnOnce(Done)) -> Result<(), StorageError> {
    let (answer, result) = mpsc::channel();
    submit(Box::new(move |done| drop(answer.send(done))));
    result.recv().unwrap_or(Err(StorageError::Closed))
}

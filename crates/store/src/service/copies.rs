//! What only a replicated store has: the state of each server's copy, and the reads of a backup.

use std::time::Duration;

use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{CopyState, ObjectPage, StoreCopy, StoredObject};
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_raft::store::{CopyReport, Lookup, ReplicatedStore, Room, StoreReport};

use super::{OpenStore, ServiceError, alarm};
use crate::objects;

/// A new leader needs a moment to compare the copies.
const COMPARISON_GRACE: Duration = Duration::from_secs(60);

pub(super) fn status_of(report: CopyReport) -> StoreCopy {
    let mut copy = StoreCopy::default();
    copy.node_id = report.node_id;
    copy.state = match &report {
        CopyReport { is_unreachable: true, .. } => CopyState::Unreachable,
        CopyReport { problem: Some(_), .. } => CopyState::Failed,
        CopyReport { is_complete: true, .. } => CopyState::Complete,
        _ => CopyState::CatchingUp,
    };
    copy.pending_objects = report.pending_objects;
    copy.copied_bytes = report.copied_bytes;
    copy.room_bytes = report.room.map(Room::bytes);
    copy.problem = report.problem;
    copy
}

/// Why a copy needs attention. A server that is only down has another alarm.
fn concern(copy: &CopyReport) -> Option<String> {
    match &copy.problem {
        _ if copy.is_unreachable => {
            (copy.pending_objects > 0).then(|| "it does not answer, and misses new objects".to_owned())
        }
        Some(problem) => Some(problem.clone()),
        None if copy.room == Some(Room::NoInodes) => {
            Some("its disk has too few free inodes for new objects; see `df -i`".to_owned())
        }
        None if copy.is_lost => {
            Some("its folder `store` is missing or an older copy, and is being refilled".to_owned())
        }
        None => (copy.uncompared_for >= COMPARISON_GRACE).then(|| "it is catching up".to_owned()),
    }
}

/// - Alarm `store_degraded`: The replicated store [lacks copies](../operating/store.md#repairs).
pub(super) fn alarms(report: &StoreReport) -> Vec<Alarm> {
    let degraded = report.copies.iter().filter_map(|copy| {
        let detail = format!("node {} has no complete copy of the store: {}", copy.node_id, concern(copy)?);
        Some(alarm("store_degraded", detail))
    });
    degraded.collect()
}

impl OpenStore {
    /// Empty unless the store is replicated.
    pub(super) fn report(&self) -> StoreReport {
        self.service.stores.replicated().map(|store| store.report()).unwrap_or_default()
    }

    fn replicated(&self) -> Result<ReplicatedStore, ServiceError> {
        let detail = "the cluster's store is not replicated; copy its folder or bucket instead";
        self.service.stores.replicated().ok_or_else(|| ServiceError::new(ProblemCode::NoStore, detail))
    }

    pub async fn objects_after(&self, after: &str) -> Result<ObjectPage, ServiceError> {
        if after.len() > objects::KEY_BYTES_MAX {
            return Err(ServiceError::invalid("after_key", "it is longer than any key"));
        }
        let page = self.replicated()?.list("", after).await?;
        let items = page.objects.into_iter().map(|object| StoredObject {
            key: object.key,
            bytes: object.bytes,
            written_at: slotkeeper_api::units::Timestamp { unix_ms: object.written_ms },
        });
        Ok(ObjectPage { items: items.collect(), next_after_key: page.next })
    }

    pub async fn object(&self, key: &str) -> Result<Bytes, ServiceError> {
        if !objects::is_key(key) {
            return Err(ServiceError::invalid("object_key", "it is no key of the store"));
        }
        match self.replicated()?.get(key).await? {
            Lookup::Found(content) => Ok(content.bytes),
            Lookup::Missing => {
                self.suspect(key);
                Err(ServiceError::new(ProblemCode::NotFound, "the store has no such object"))
            }
            Lookup::Damaged => Err(ServiceError::new(ProblemCode::OutputRemoved, "every copy is damaged")),
        }
    }
}

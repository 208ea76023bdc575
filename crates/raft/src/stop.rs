//! The stop signal of a node: the first reason for which it leaves the cluster.

use slotkeeper_base::logging;
use tokio::sync::watch;

use crate::errors::StopReason;

/// Holds `None` while the node takes part.
pub(crate) type Stop = watch::Sender<Option<StopReason>>;

/// Signals that the node stops. Later reasons are ignored.
pub(crate) fn end(stop: &Stop, reason: StopReason) {
    let is_first = stop.send_if_modified(|standing| {
        let is_first = standing.is_none();
        if is_first {
            *standing = Some(reason.clone());
        }
        is_first
    });
    if is_first && !matches!(reason, StopReason::Shutdown) {
        logging::error!(%reason, "this node no longer takes part");
    }
}

//! A handle that does not keep the leader module alive.

use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;

use crate::context::Shared;
use crate::handle::Leader;
use crate::round::inbox::InboxReceivers;

/// A weak reference to a [`Leader`].
#[derive(Clone)]
pub(crate) struct WeakLeader {
    shared: Weak<Shared>,
    inbox: InboxReceivers,
    stop: CancellationToken,
}

impl WeakLeader {
    /// Returns the handle, unless the node has shut down.
    pub(crate) fn upgrade(&self) -> Option<Leader> {
        let shared = self.shared.upgrade()?;
        Some(Leader { shared, inbox: self.inbox.clone(), stop: self.stop.clone() })
    }
}

impl Leader {
    /// A weak handle, for components that the leader itself keeps alive.
    pub(crate) fn downgrade(&self) -> WeakLeader {
        WeakLeader {
            shared: Arc::downgrade(&self.shared),
            inbox: self.inbox.clone(),
            stop: self.stop.clone(),
        }
    }
}

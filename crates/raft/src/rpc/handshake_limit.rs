//! Limit on peer connections that have not yet identified themselves as a member.
//!
//! At the limit the oldest is closed, so idle connections cannot lock out a member.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use tokio::task::AbortHandle;

/// Held by the task of a connection until a member has sent a request on it.
#[derive(Debug, Default)]
pub(crate) struct PendingHandshake(Arc<()>);

impl PendingHandshake {
    /// For [`HandshakeLimit::enter`], once the task runs.
    pub(crate) fn watch(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }
}

/// Unidentified connections, oldest first.
#[derive(Debug, Default)]
pub(crate) struct HandshakeLimit(VecDeque<(Weak<()>, AbortHandle)>);

impl HandshakeLimit {
    pub(crate) fn enter(&mut self, handshake: Weak<()>, connection: AbortHandle) {
        self.0.retain(|(handshake, _)| handshake.strong_count() > 0);
        self.0.push_back((handshake, connection));
    }

    /// Closes the oldest one; says whether there was one.
    pub(crate) fn close_oldest(&mut self) -> bool {
        while let Some((handshake, connection)) = self.0.pop_front() {
            if handshake.strong_count() > 0 {
                connection.abort();
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn the_oldest_one_makes_room_and_a_member_never_does() {
        let (mut connections, mut handshakes) = (JoinSet::new(), HandshakeLimit::default());
        for number in 0..4 {
            let handshake = PendingHandshake::default();
            let watched = handshake.watch();
            let handshake = (number != 1).then_some(handshake);
            let connection = connections.spawn(async move {
                let _strange = handshake;
                std::future::pending::<()>().await;
            });
            handshakes.enter(watched, connection);
        }
        for _ in 0..3 {
            assert!(handshakes.close_oldest());
            assert!(connections.join_next().await.unwrap().unwrap_err().is_cancelled());
        }
        assert!(!handshakes.close_oldest());
        assert_eq!(connections.len(), 1);
    }
}

//! Connections to the peer port on which nobody has spoken as a member yet.
//!
//! What it promises: whoever opens connections and leaves them takes no place from a member, because the oldest of them makes room.
//! What it must not do: decide who is a member. Tested below and in `tests/server/waiting.rs`.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use tokio::task::AbortHandle;

/// Held by the task of a connection until somebody has spoken on it as a member.
#[derive(Debug, Default)]
pub(crate) struct Strange(Arc<()>);

impl Strange {
    /// For [`Strangers::enter`], once the task runs.
    pub(crate) fn watch(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }
}

/// The oldest first.
#[derive(Debug, Default)]
pub(crate) struct Strangers(VecDeque<(Weak<()>, AbortHandle)>);

impl Strangers {
    pub(crate) fn enter(&mut self, strange: Weak<()>, connection: AbortHandle) {
        self.0.retain(|(strange, _)| strange.strong_count() > 0);
        self.0.push_back((strange, connection));
    }

    /// Closes the oldest one; says whether there was one.
    pub(crate) fn close_oldest(&mut self) -> bool {
        while let Some((strange, connection)) = self.0.pop_front() {
            if strange.strong_count() > 0 {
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
        let (mut connections, mut strangers) = (JoinSet::new(), Strangers::default());
        for number in 0..4 {
            let strange = Strange::default();
            let watched = strange.watch();
            let strange = (number != 1).then_some(strange);
            let connection = connections.spawn(async move {
                let _strange = strange;
                std::future::pending::<()>().await;
            });
            strangers.enter(watched, connection);
        }
        for _ in 0..3 {
            assert!(strangers.close_oldest());
            assert!(connections.join_next().await.unwrap().unwrap_err().is_cancelled());
        }
        assert!(!strangers.close_oldest());
        assert_eq!(connections.len(), 1);
    }
}

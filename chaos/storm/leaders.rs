//! Leadership history as each server reports it. Two leaders in one term are a violation.
//!
//! A leader that came and went between two samples is missed. Its term is still counted, as are terms without
//! a leader.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::http::{Call, Caller};

/// The leader of each term that was seen.
#[derive(Default)]
pub struct Leaders {
    by_term: Mutex<BTreeMap<u64, u64>>,
    newest_term: AtomicU64,
    conflicts: Mutex<Vec<String>>,
}

impl Leaders {
    /// Asks every server again and again, until the task is ended.
    pub async fn watch(&self, servers: &[String]) {
        let caller = Caller::with_timeout(servers, 0, Duration::from_millis(500));
        loop {
            self.look(&caller, servers).await;
            // The sampling interval.
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    }

    /// Polls all servers for the newest term. On a busy machine, the last sample may be several terms old.
    pub async fn newest_term(&self, servers: &[String]) -> u64 {
        self.look(&Caller::new(servers, 0), servers).await;
        self.newest_term.load(Ordering::Relaxed)
    }

    async fn look(&self, caller: &Caller, servers: &[String]) {
        let call = Call { method: "GET", path: "/v1/cluster?consistency=stale", key: None, body: None };
        for server in servers {
            let Some(answer) = caller.once(server, &call).await else { continue };
            if let Some(term) = answer.body["term"].as_u64() {
                self.note(term, answer.body["leader_id"].as_u64());
            }
        }
    }

    fn note(&self, term: u64, leader: Option<u64>) {
        self.newest_term.fetch_max(term, Ordering::Relaxed);
        let Some(leader) = leader else { return };
        let mut by_term = self.by_term.lock().expect("no looker panics while it holds the terms");
        let known = *by_term.entry(term).or_insert(leader);
        if known != leader {
            let conflict = format!("term {term} has the leaders {known} and {leader}");
            self.conflicts.lock().expect("no looker panics while it holds the list").push(conflict);
        }
    }

    /// How often another term with a leader was seen.
    pub fn changes(&self) -> usize {
        self.by_term.lock().expect("no looker panics while it holds the terms").len().saturating_sub(1)
    }

    /// Terms with two leaders.
    pub fn conflicts(&self) -> Vec<String> {
        self.conflicts.lock().expect("no looker panics while it holds the list").clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_term_has_begun_also_if_nobody_looked_since_and_nobody_leads_in_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            let body = r#"{"term":7,"leader_id":null}"#;
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        let leaders = Leaders::default();
        leaders.note(3, Some(1));
        assert_eq!(leaders.newest_term(&[server]).await, 7);
        assert_eq!(leaders.changes(), 0);
    }
}

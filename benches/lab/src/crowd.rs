//! Unmeasured background traffic: idle connections, slow connections, and a tenant far over its quota.
//!
//! Closed connections are reopened to keep their number constant. Failures to connect are reported.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

type Failed = Box<dyn Error>;

/// Connections that are opened at once; more would only meet a full backlog.
const OPENED_AT_ONCE: usize = 200;
/// A slow client sends one byte of its request in this time.
const SLOW_BYTE: Duration = Duration::from_secs(1);
/// Slow clients start evenly over the server's request timeout, so that they do not all reconnect at once.
const SLOW_BEGIN_WITHIN: Duration = Duration::from_secs(5);
/// A heartbeat of an unknown TaskManager.
const HEARTBEAT: &str = "POST /v1/task-managers/nobodys/heartbeat HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
    content-length: 26\r\n\r\n{\"epoch\":1,\"generation\":0}";
/// The pause after a refused connection.
const PAUSE: Duration = Duration::from_millis(100);

/// Connections that are open until this is dropped.
pub struct Crowd {
    tasks: JoinSet<()>,
    counts: Arc<Counts>,
    /// Whether the greedy tenant sends requests.
    may_ask: watch::Sender<bool>,
}

#[derive(Default)]
struct Counts {
    opened: AtomicU64,
    failed: AtomicU64,
    served: AtomicU64,
}

impl Crowd {
    /// Opens `idle` silent connections to one server, and `slow` ones that never finish their request.
    pub async fn gather(address: &str, idle: usize, slow: usize) -> Result<Self, Failed> {
        raise_open_files((idle + slow + 1_000) as u64)?;
        let mut crowd = Self::nobody();
        for number in 0..idle + slow {
            let (address, counts) = (address.to_owned(), crowd.counts.clone());
            let phase =
                (number >= idle).then(|| SLOW_BEGIN_WITHIN.mul_f64((number - idle) as f64 / slow as f64));
            crowd.tasks.spawn(async move { stay(&address, phase, &counts).await });
            if number % OPENED_AT_ONCE == OPENED_AT_ONCE - 1 {
                crowd.wait_until_opened(number + 1).await;
            }
        }
        crowd.wait_until_opened(idle + slow).await;
        tokio::time::sleep(if slow > 0 { SLOW_BEGIN_WITHIN } else { Duration::ZERO }).await;
        Ok(crowd)
    }

    /// Repeats `request` on each connection while [`Self::let_ask`] allows it, and ignores the answers.
    pub fn greedy(address: &str, request: &str, connections: usize) -> Self {
        let mut crowd = Self::nobody();
        for _ in 0..connections {
            let (address, request, counts) = (address.to_owned(), request.to_owned(), crowd.counts.clone());
            let mut may_ask = crowd.may_ask.subscribe();
            crowd.tasks.spawn(async move { ask_for_ever(&address, &request, &counts, &mut may_ask).await });
        }
        crowd
    }

    fn nobody() -> Self {
        Self { tasks: JoinSet::new(), counts: Arc::default(), may_ask: watch::Sender::new(false) }
    }

    /// Resumes or pauses the greedy tenant. Requests in flight still complete.
    pub fn let_ask(&self, may_ask: bool) {
        self.may_ask.send_replace(may_ask);
    }

    /// Waits until `count` attempts to connect have succeeded or failed.
    async fn wait_until_opened(&self, count: usize) {
        let count = count as u64;
        while self.counts.opened.load(Ordering::Relaxed) + self.counts.failed.load(Ordering::Relaxed) < count
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Connections that could not be opened.
    pub fn failed(&self) -> u64 {
        self.counts.failed.load(Ordering::Relaxed)
    }

    /// Answers that a greedy tenant got.
    pub fn served(&self) -> u64 {
        self.counts.served.load(Ordering::Relaxed)
    }
}

fn raise_open_files(wanted: u64) -> Result<(), Failed> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    if limit.maximum.is_some_and(|maximum| maximum < wanted) {
        return Err(format!("the crowd needs {wanted} open files (ulimit -Hn)").into());
    }
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum })?)
}

/// Keeps one connection open. With `slow_after` it begins an endless request after that delay.
async fn stay(address: &str, slow_after: Option<Duration>, counts: &Counts) {
    loop {
        let Ok(mut stream) = TcpStream::connect(address).await else {
            counts.failed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        counts.opened.fetch_add(1, Ordering::Relaxed);
        let mut nothing = [0; 1_024];
        let Some(phase) = slow_after else {
            // The server closes a connection that never sent a request, so send one heartbeat first.
            let _ = stream.write_all(HEARTBEAT.as_bytes()).await;
            while stream.read(&mut nothing).await.is_ok_and(|length| length > 0) {}
            continue;
        };
        tokio::time::sleep(phase).await;
        for byte in
            b"GET /v1/cluster HTTP/1.1\r\nhost: localhost\r\nx-slow: ".iter().chain(b"a".iter().cycle())
        {
            tokio::time::sleep(SLOW_BYTE).await;
            if stream.write_all(&[*byte]).await.is_err() {
                break;
            }
        }
    }
}

async fn ask_for_ever(address: &str, request: &str, counts: &Counts, may_ask: &mut watch::Receiver<bool>) {
    loop {
        let Ok(mut stream) = TcpStream::connect(address).await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let mut answer = vec![0; 16 << 10];
        // An answer to such a request is small and comes in one piece.
        while may_ask.wait_for(|may_ask| *may_ask).await.is_ok()
            && stream.write_all(request.as_bytes()).await.is_ok()
        {
            match stream.read(&mut answer).await {
                Ok(length) if length > 0 => counts.served.fetch_add(1, Ordering::Relaxed),
                _ => break,
            };
        }
    }
}

//! Probe clients that measure refusals (429 and 503): their latency, and whether each has a retry delay.
//!
//! The load generator competes with the servers for CPU, which distorts its own timings. Probes send rarely,
//! so they avoid that wait and add no load.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::LocalSet;

use crate::figures::p99;

/// Concurrent probes.
const PROBERS: usize = 8;
/// The pause between a probe's requests.
const PAUSE: Duration = Duration::from_millis(20);
const BODY: &str = r#"{"slots":1}"#;
/// A longer answer counts as a broken connection.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The refusals that the probes received.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Refusals {
    pub without_retry_after: u64,
    /// The latency of each refusal, in milliseconds.
    pub times_ms: Vec<f64>,
}

impl Refusals {
    /// Counts an answer by its head.
    fn count(&mut self, head: &str, took: Duration) {
        let mut lines = head.lines();
        let status = lines.next().and_then(|line| line.split(' ').nth(1));
        if !matches!(status, Some("429" | "503")) {
            return;
        }
        self.times_ms.push(took.as_secs_f64() * 1e3);
        let tells = lines.any(|line| line.to_ascii_lowercase().starts_with("retry-after:"));
        self.without_retry_after += u64::from(!tells);
    }

    /// The number of refusals.
    pub fn seen(&self) -> usize {
        self.times_ms.len()
    }

    /// The p99 of the refusals in milliseconds; 0 if there are none.
    pub fn p99_ms(&self) -> f64 {
        p99(self.times_ms.clone())
    }
}

/// Requests slots on several connections and counts the refusals, until it is dropped.
pub async fn probe(address: &str, refusals: &Rc<RefCell<Refusals>>) {
    let all = LocalSet::new();
    for _ in 0..PROBERS {
        let (address, refusals) = (address.to_owned(), Rc::clone(refusals));
        all.spawn_local(async move { probe_alone(&address, &refusals).await });
    }
    all.await;
}

async fn probe_alone(address: &str, refusals: &Rc<RefCell<Refusals>>) {
    loop {
        // Reconnects after an error. The main load counts broken connections.
        let _ = ask(address, refusals).await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask(address: &str, refusals: &Rc<RefCell<Refusals>>) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    loop {
        let asked = Instant::now();
        let answer = exchange(&mut stream, &request(address)).await?;
        refusals.borrow_mut().count(answer.split("\r\n\r\n").next().unwrap_or_default(), asked.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
}

/// Names an unknown job, so that it takes no slot. Has a new key, so that a full key table refuses it.
fn request(address: &str) -> String {
    static MADE: AtomicU64 = AtomicU64::new(0);
    let (key, length) = (MADE.fetch_add(1, Ordering::Relaxed), BODY.len());
    format!(
        "POST /v1/jobs/nobodys/allocations HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         idempotency-key: probe-{key}\r\ncontent-length: {length}\r\n\r\n{BODY}"
    )
}

/// Sends one request and waits for its whole answer.
pub async fn exchange(stream: &mut TcpStream, request: &str) -> std::io::Result<String> {
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    loop {
        if stream.read_buf(&mut answer).await? == 0 || answer.len() > ANSWER_BYTES_MAX {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if let Some(length) = whole_length(&answer)
            && answer.len() >= length
        {
            return Ok(String::from_utf8_lossy(&answer[..length]).into_owned());
        }
    }
}

/// The length of the answer with its body, or `None` while its head is incomplete.
fn whole_length(answer: &[u8]) -> Option<usize> {
    let head = answer.windows(4).position(|four| four == b"\r\n\r\n")? + 4;
    let text = String::from_utf8_lossy(&answer[..head]).to_ascii_lowercase();
    let length =
        text.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    Some(head + length.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{Duration, Refusals, whole_length};

    #[test]
    fn a_refusal_that_does_not_say_when_to_come_again_is_counted() {
        let mut refusals = Refusals::default();
        let took = Duration::from_millis(7);
        refusals.count("HTTP/1.1 200 OK\r\ncontent-length: 0", took);
        refusals.count("HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1", took);
        refusals.count("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0", took);
        assert_eq!(refusals, Refusals { without_retry_after: 1, times_ms: vec![7.0, 7.0] });
        assert_eq!(refusals.p99_ms(), 7.0);
    }

    #[test]
    fn an_answer_is_whole_with_its_body() {
        assert_eq!(whole_length(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n"), None);
        assert_eq!(whole_length(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab"), Some(43));
        assert_eq!(whole_length(b"HTTP/1.1 204 No Content\r\n\r\n"), Some(27));
    }
}

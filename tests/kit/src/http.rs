//! Independent HTTP client for black-box checks.
//!
//! It shares no code with the product's client, so a bug there cannot hide here. A write is retried with the
//! same idempotency key until its outcome is known or the deadline passes. A timeout is an unknown outcome.
//!
//! With `SLOTKEEPER_TLS_CA` it uses TLS, and with `SLOTKEEPER_TOKEN_FILE` a token.

use std::sync::{Arc, LazyLock, OnceLock, RwLock};
use std::time::{Duration, Instant};

use serde_json::Value;

/// One answer.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    /// The body; `Null` if it was not JSON.
    pub body: Value,
    /// Header `slotkeeper-revision`.
    pub revision: Option<u64>,
    /// Header `slotkeeper-replayed`.
    pub replayed: bool,
    /// How often the request was sent before this answer.
    pub tries: u32,
}

impl Answer {
    /// Whether the request was done.
    pub fn is_done(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The problem code of a refusal.
    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or("")
    }

    /// Whether the service itself says that another try may end differently.
    fn is_retryable(&self) -> bool {
        self.body["retryable"].as_bool().unwrap_or(self.status >= 500)
    }
}

/// A request that can be sent to any server.
pub struct Call<'a> {
    pub method: &'a str,
    /// Path and query.
    pub path: &'a str,
    pub key: Option<&'a str>,
    pub body: Option<&'a Value>,
}

/// What a caller needs for a secured cluster.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The CA, as PEM.
    pub ca: Option<String>,
    /// An admin token.
    pub token: Option<String>,
}

/// Credentials by address prefix; the last match wins. The first entry comes from the environment and matches
/// all servers.
pub static ACCESS: LazyLock<RwLock<Vec<(String, Access)>>> = LazyLock::new(|| {
    let read = |name| {
        std::env::var_os(name).map(|path| std::fs::read_to_string(path).expect("the file can be read"))
    };
    RwLock::new(vec![(
        String::new(),
        Access { ca: read("SLOTKEEPER_TLS_CA"), token: read("SLOTKEEPER_TOKEN_FILE") },
    )])
});

fn client(timeout: Duration, ca: Option<&str>) -> reqwest::Client {
    let builder = crate::http_client().timeout(timeout).redirect(reqwest::redirect::Policy::none());
    let builder = match ca.map(|pem| reqwest::Certificate::from_pem(pem.as_bytes()).expect("the CA is PEM")) {
        // The limit includes the handshake.
        Some(ca) => builder.add_root_certificate(ca).connect_timeout(Duration::from_secs(2)),
        None => builder.connect_timeout(Duration::from_millis(300)),
    };
    builder.build().expect("the client needs nothing from the system")
}

/// Talks to any of several servers.
#[derive(Debug, Clone)]
pub struct Caller {
    servers: Vec<String>,
    next: usize,
    timeout: Duration,
    plain: reqwest::Client,
    secure: Arc<OnceLock<reqwest::Client>>,
}

impl Caller {
    /// A caller that begins with server number `first`.
    pub fn new(servers: &[String], first: usize) -> Self {
        Self::with_timeout(servers, first, Duration::from_secs(5))
    }

    /// Like `new`, with a `timeout` for each attempt.
    pub fn with_timeout(servers: &[String], first: usize, timeout: Duration) -> Self {
        Self {
            servers: servers.to_vec(),
            next: first,
            timeout,
            plain: client(timeout, None),
            secure: Arc::default(),
        }
    }

    /// Sends once to one server, `HOST:PORT` or `http://HOST:PORT`; `None` if the answer did not arrive.
    pub async fn once(&self, server: &str, call: &Call<'_>) -> Option<Answer> {
        let method =
            reqwest::Method::from_bytes(call.method.as_bytes()).expect("the callers name real methods");
        let host = server.split_once("://").map_or(server, |(_, host)| host);
        let known = ACCESS
            .read()
            .expect("no holder of the lock panics")
            .iter()
            .rfind(|(start, _)| host.starts_with(start))
            .cloned();
        let (_, Access { ca, token }) = known.unwrap_or_default();
        let mut request = match &ca {
            Some(ca) => self
                .secure
                .get_or_init(|| client(self.timeout, Some(ca)))
                .request(method, format!("https://{host}{}", call.path)),
            None => self.plain.request(method, format!("http://{host}{}", call.path)),
        };
        if let Some(token) = token {
            request = request.bearer_auth(token.trim());
        }
        if let Some(key) = call.key {
            request = request.header("idempotency-key", key);
        }
        if let Some(body) = call.body.filter(|body| !body.is_null()) {
            request = request.json(body);
        }
        let response = request.send().await.ok()?;
        let header = |name: &str| {
            response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
        };
        let revision = header("slotkeeper-revision").and_then(|text| text.parse().ok());
        let replayed = header("slotkeeper-replayed").as_deref() == Some("true");
        let status = response.status().as_u16();
        let bytes = response.bytes().await.ok()?;
        let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
        Some(Answer { status, body, revision, replayed, tries: 1 })
    }

    /// A write under `key`, tried until its outcome is known; `None` if that did not happen within
    /// `patience`.
    pub async fn write(
        &mut self,
        (method, path): (&str, &str),
        key: &str,
        body: &Value,
        patience: Duration,
    ) -> Option<Answer> {
        self.until_known(&Call { method, path, key: Some(key), body: Some(body) }, patience).await
    }

    /// A call without a key, such as a heartbeat.
    pub async fn unkeyed(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
        patience: Duration,
    ) -> Option<Answer> {
        self.until_known(&Call { method, path, key: None, body: Some(body) }, patience).await
    }

    /// A linearizable read, tried until it is answered.
    pub async fn read(&mut self, path: &str, patience: Duration) -> Option<Answer> {
        self.until_known(&Call { method: "GET", path, key: None, body: None }, patience).await
    }

    async fn until_known(&mut self, call: &Call<'_>, patience: Duration) -> Option<Answer> {
        let deadline = Instant::now() + patience;
        let mut tries = 0;
        let mut pause = Duration::from_millis(5);
        while Instant::now() < deadline {
            let server = self.servers[self.next % self.servers.len()].clone();
            tries += 1;
            match self.once(&server, call).await {
                Some(answer) if answer.is_done() || !answer.is_retryable() => {
                    return Some(Answer { tries, ..answer });
                }
                _ => self.next += 1,
            }
            // Bounded back-off between tries; the loop's condition is the answer itself.
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(100));
        }
        None
    }
}

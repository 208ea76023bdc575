//! Client options: server addresses, timeouts, and the injected clock and randomness.
//!
//! A valid address is an `http` or `https` URL with an authority and no path.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The port of the API when an address names none.
pub const API_PORT_DEFAULT: u16 = 7400;

/// An address that no request could be sent to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{address}` is not the address of a server: {problem}")]
pub struct ServerAddressError {
    /// The text as it was given.
    pub address: String,
    /// What is wrong with it.
    pub problem: &'static str,
}

/// A single try gets so much time at least, however many servers there are.
const TRY_TIMEOUT_LEAST: Duration = Duration::from_millis(500);
/// In a cluster of five servers that still serves, at most two hang. More shares would fail on a slow leader.
const DEADLINE_SHARES_MAX: u32 = 3;

/// Addresses and time limits of a client.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// The servers, each `http://HOST:PORT`, `HOST:PORT` or `HOST`; at least one. Any replica serves any
    /// call. Without a scheme, an address means `https` if the client has CAs, or if it has a token and the
    /// address is beyond loopback.
    pub servers: Vec<String>,
    /// How long a connection may take to open. Default 1 s.
    pub connect_timeout: Duration,
    /// How long one try may take, beyond the wait that the call itself asks for. Default 5 s.
    pub try_timeout: Duration,
    /// How long a call may take over all its tries, beyond the wait that it asks for. Default 15 s.
    pub deadline: Duration,
    /// The pause before the first repetition that is not an immediate change of the server. Default 20 ms.
    pub backoff_start: Duration,
    /// The longest pause between two tries. Default 500 ms.
    pub backoff_max: Duration,
}

impl ClientOptions {
    /// The default time limits with these servers.
    pub fn new(servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            servers: servers.into_iter().map(Into::into).collect(),
            connect_timeout: Duration::from_secs(1),
            try_timeout: Duration::from_secs(5),
            deadline: Duration::from_secs(15),
            backoff_start: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
        }
    }

    /// Sets the deadline of a call. Each attempt gets a share, so that a hung server leaves time for the
    /// others.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        let servers = u32::try_from(self.servers.len().max(1)).unwrap_or(u32::MAX);
        let share = deadline / servers.min(DEADLINE_SHARES_MAX);
        self.try_timeout = self.try_timeout.min(share.max(TRY_TIMEOUT_LEAST)).min(deadline);
        self.connect_timeout = self.connect_timeout.min(deadline);
        self
    }
}

/// The clock and the randomness of a client.
#[derive(Clone)]
pub struct ClientDeps {
    /// The monotonic clock.
    pub now: Arc<dyn Fn() -> Instant + Send + Sync>,
    /// 64 random bits at each call: jitter, the first server, idempotency keys.
    pub random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl ClientDeps {
    /// Takes a clock and a source of randomness.
    pub fn new(
        now: impl Fn() -> Instant + Send + Sync + 'static,
        random: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        Self { now: Arc::new(now), random: Arc::new(random) }
    }
}

impl fmt::Debug for ClientDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientDeps")
    }
}

/// The address of `text` as `SCHEME://HOST:PORT`.
///
/// # Errors
/// If the text is empty, has another scheme, has a path, or its port is not a number.
pub fn normalized_address(text: &str) -> Result<String, ServerAddressError> {
    let refused = |problem| ServerAddressError { address: text.to_owned(), problem };
    let trimmed = text.trim();
    let (scheme, authority) = match trimmed.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(refused("the scheme must be `http` or `https`")),
        None => ("http", trimmed),
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    if authority.is_empty() {
        return Err(refused("the host is missing"));
    }
    if authority.contains(|c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '@' | ',')) {
        return Err(refused("only a host and a port are allowed"));
    }
    let (host, port) = split_port(authority);
    let port = match port {
        None => API_PORT_DEFAULT,
        Some(port) => port.parse().map_err(|_| refused("the port is not a number from 0 to 65535"))?,
    };
    if host.is_empty() {
        return Err(refused("the host is missing"));
    }
    // A URL parser would read the number as an IPv4 address.
    if host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(refused("a number alone is no host; write HOST:PORT"));
    }
    if host.contains(['"', '\'', ';']) {
        return Err(refused("a host has no quotes or semicolons; separate servers with commas"));
    }
    Ok(format!("{scheme}://{host}:{port}"))
}

/// Host and port of an authority; the colons of an IPv6 address in brackets belong to the host.
fn split_port(authority: &str) -> (&str, Option<&str>) {
    let after_host = authority.rfind(']').map_or(0, |bracket| bracket + 1);
    match authority[after_host..].find(':') {
        None => (authority, None),
        Some(colon) => (&authority[..after_host + colon], Some(&authority[after_host + colon + 1..])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_stands_still_leaves_time_for_the_others() {
        let tries = |deadline_ms| {
            let options =
                ClientOptions::new(["a", "b", "c"]).with_deadline(Duration::from_millis(deadline_ms));
            options.try_timeout.as_millis()
        };
        assert_eq!([60_000, 9_000, 900, 100].map(tries), [5_000, 3_000, 500, 100]);
        let alone = ClientOptions::new(["a"]).with_deadline(Duration::from_secs(3));
        assert_eq!(alone.try_timeout, Duration::from_secs(3));
    }

    #[test]
    fn five_servers_leave_a_slow_leader_as_much_time_as_three() {
        let options = ClientOptions::new(["a", "b", "c", "d", "e"]).with_deadline(Duration::from_secs(9));
        assert_eq!(options.try_timeout, Duration::from_secs(3));
    }

    #[test]
    fn an_address_may_leave_out_the_scheme_and_the_port() {
        let normalized = |text| normalized_address(text).unwrap();
        assert_eq!(normalized("http://10.0.0.1:7400"), "http://10.0.0.1:7400");
        assert_eq!(normalized("http://10.0.0.1:7400/"), "http://10.0.0.1:7400");
        assert_eq!(normalized("server-1"), "http://server-1:7400");
        assert_eq!(normalized(" localhost:80 "), "http://localhost:80");
        assert_eq!(normalized("[::1]:99"), "http://[::1]:99");
        assert_eq!(normalized("[::1]"), "http://[::1]:7400");
    }

    #[test]
    fn an_address_that_no_request_could_reach_is_refused_with_the_reason() {
        for text in [
            "", "http://", ":7400", "a:b", "a:70000", "ftp://a", "https://", "a/b", "a b", "u@h", "7400",
            "a;b", "'a'",
        ] {
            let error = normalized_address(text).expect_err(text);
            assert!(error.to_string().contains("is not the address of a server"), "{error}");
        }
    }
}

//! Keeps other web pages, and other users of the machine, from the local port.

use std::net::SocketAddr;

use http::{HeaderMap, Uri, header, request};
use slotkeeper_base::sockets;

pub(super) enum Verdict {
    /// The path and query for the web UI.
    Pass(Uri),
    Redirect(String),
    Refuse,
}

/// Checks the requests of one connection.
pub(super) struct Admission {
    pub(super) key: String,
    pub(super) address: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Admission {
    pub(super) fn check(&self, head: &request::Parts) -> Verdict {
        // A service worker would outlive the command, and control the next program on this port.
        if !has_own_origin(&head.headers) || head.headers.contains_key("service-worker") {
            return Verdict::Refuse;
        }

        let target = head.uri.path_and_query().map_or("", |target| target.as_str()).trim_start_matches('/');
        let rest = match self.after_key(target) {
            // The page's links are relative.
            Some("") => return Verdict::Redirect(format!("/{}/", self.key)),
            Some(rest) => rest,
            // `flink run -m` takes only a host and a port.
            None if !is_from_other_page(&head.headers) && sockets::is_own_user(self.peer, self.address) => {
                target
            }
            None => return Verdict::Refuse,
        };
        format!("/{}", rest.trim_start_matches('/')).parse().map_or(Verdict::Refuse, Verdict::Pass)
    }

    fn after_key<'a>(&self, target: &'a str) -> Option<&'a str> {
        let (given, rest) = target.split_at_checked(self.key.len())?;
        // Hashes are compared in constant time.
        (blake3::hash(given.as_bytes()) == blake3::hash(self.key.as_bytes())).then_some(rest)
    }
}

/// A page whose own name resolves to the loopback address sends that name in `Host`.
fn has_own_origin(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    sockets::is_loopback(host)
        && headers.get(header::ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

/// Links and images send no `Origin`, and Flink cancels a job even on a GET.
fn is_from_other_page(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site != "none" && site != "same-origin",
        // An old browser does not say where a request comes from.
        None => {
            headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        }
    }
}

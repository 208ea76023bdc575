//! Recovery probe: asks which server, if any, answers at a former member's address.
//!
//! The probe uses the HTTP API, because that is what clients would reach, and has a timeout per address.
//! Silence proves nothing: the member may be behind a partition.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use slotkeeper_api::headers::NODE;
use slotkeeper_raft::ProbeResult;

/// The connect timeout of a probe.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// The response timeout of a probe. It is long because the server first asks the other members.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Larger than any cluster description.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Detects a server at the address. A silent connection counts as one, because a paused process behaves that
/// way. A response from another program does not. Blocks.
pub(crate) fn probe(api_addr: &str) -> Option<ProbeResult> {
    let mut addresses = api_addr.to_socket_addrs().into_iter().flatten();
    let mut stream =
        addresses.find_map(|address| TcpStream::connect_timeout(&address, CONNECT_WITHIN).ok())?;
    let request = format!(
        "GET /v1/cluster?consistency=stale HTTP/1.1\r\nhost: {api_addr}\r\nconnection: close\r\n\r\n"
    );
    let mut answer = Vec::new();
    let asked = stream
        .set_read_timeout(Some(ANSWER_WITHIN))
        .and_then(|()| stream.write_all(request.as_bytes()))
        .and_then(|()| stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer));
    match asked {
        Ok(_) => named_in(&String::from_utf8_lossy(&answer)),
        Err(error) => {
            let is_silent = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
            is_silent.then_some(ProbeResult::Unnamed)
        }
    }
}

/// Every answer of a server names its node in a header. One that is starting does not know its cluster yet.
fn named_in(answer: &str) -> Option<ProbeResult> {
    // A server that requires TLS says only that.
    if !answer.to_ascii_lowercase().contains(NODE) && !answer.contains("this server needs TLS") {
        return None;
    }
    let cluster_id = answer.split_once("\"cluster_id\":\"").and_then(|(_, rest)| rest.split('"').next());
    let cluster_id = cluster_id.and_then(|id| id.parse().ok());
    Some(cluster_id.map_or(ProbeResult::Unnamed, ProbeResult::ServerOf))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use uuid::Uuid;

    use super::*;

    /// Answers one connection with `text`, and gives the address.
    fn answering(text: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 1024]);
            stream.write_all(text.as_bytes()).unwrap();
        });
        address
    }

    #[test]
    fn any_server_is_known_by_its_answer_and_nobody_else_is_taken_for_one() {
        let cluster_id = Uuid::from_u128(1);
        let body = format!("{{\"cluster_id\":\"{cluster_id}\",\"leader_id\":1}}");
        let head = "HTTP/1.1 200 OK\r\nSlotkeeper-Node: 1\r\n\r\n";
        assert_eq!(probe(&answering(format!("{head}{body}"))), Some(ProbeResult::ServerOf(cluster_id)));
        assert_eq!(probe(&answering(head.to_owned())), Some(ProbeResult::Unnamed));
        assert_eq!(probe(&answering(format!("HTTP/1.1 200 OK\r\n\r\n{body}"))), None);
        assert_eq!(probe(&answering("SSH-2.0\r\n".to_owned())), None);
        let gone = "127.0.0.1:1".to_owned();
        assert_eq!(probe(&gone), None);
    }
}

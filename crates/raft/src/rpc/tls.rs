//! Mutual TLS on the peer port, and plain text beside it during a change-over.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_base::tls::{self, PeerCertificate, ServerTls};
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use super::transport::BoxedStream;

/// Peers retry many times a second.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The stream to talk on, and the peer's certificate unless it is plain text.
pub(super) async fn accept(
    tls: &ServerTls,
    mut stream: BoxedStream,
) -> io::Result<(BoxedStream, Option<PeerCertificate>)> {
    let mut first = [0; tls::HELLO_BYTES];
    stream.read_exact(&mut first).await?;
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(io::Cursor::new(first).chain(reader), writer);
    if tls::is_hello(&first) {
        let (stream, certificate) = tls.accept_peer(stream).await?;
        Ok((Box::new(stream), Some(certificate)))
    } else if tls.is_required() {
        Err(io::Error::other("the peer does not use TLS"))
    } else {
        Ok((Box::new(stream), None))
    }
}

/// Logs a failed handshake.
pub(super) fn warn_rarely(peer: &str, error: &dyn std::fmt::Display) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = locked(&LAST);
    if last.is_none_or(|last| last.elapsed() >= WARN_EVERY) {
        *last = Some(Instant::now());
        logging::warn!(%peer, %error, "TLS between servers failed");
    }
}

#[cfg(test)]
mod tests;

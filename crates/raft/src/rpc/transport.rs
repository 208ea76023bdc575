//! Transport abstraction, so that a simulated network can replace TCP.
//!
//! A connection is an ordered, reliable byte stream. It ends when the peer goes away, even if the peer never
//! closes it.

use std::fmt;
use std::io;
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_base::dns::{Resolver, SystemResolver};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Both directions of a connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A connection of any transport.
pub type BoxedStream = Box<dyn ByteStream>;

/// Idle time before the first TCP keepalive probe.
#[cfg(target_os = "linux")]
const ASK_AFTER: Duration = Duration::from_secs(10);
/// Interval between TCP keepalive probes.
#[cfg(target_os = "linux")]
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// TCP user timeout: the connection closes after this long without an acknowledgement.
#[cfg(target_os = "linux")]
const GONE_AFTER: Duration = Duration::from_secs(30);

/// Opens connections and listens for them.
#[async_trait]
pub trait Transport: Send + Sync + fmt::Debug {
    /// Connects to `address`. The caller sets the deadline.
    async fn connect(&self, address: &str) -> io::Result<BoxedStream>;

    /// Listens on `address`; port 0 takes a free one.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>>;

    /// The resolver for host names. With one, a node resolves and caches names in the background, and passes
    /// IP addresses to [`Self::connect`]. Without one, it passes every address unchanged.
    fn resolver(&self) -> Option<Arc<dyn Resolver>> {
        None
    }
}

/// Takes connections in.
#[async_trait]
pub trait PeerListener: Send {
    /// The next connection, and where it comes from.
    async fn accept(&mut self) -> io::Result<(BoxedStream, String)>;

    /// The address that others connect to, with the port that was taken.
    fn address(&self) -> io::Result<String>;
}

/// Disables Nagle's algorithm and enables keepalive. A dead machine never closes its connections, and they
/// would count against the connection limit.
fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    {
        use rustix::net::sockopt;
        sockopt::set_socket_keepalive(stream, true)?;
        sockopt::set_tcp_keepidle(stream, ASK_AFTER)?;
        sockopt::set_tcp_keepintvl(stream, ASK_AGAIN_AFTER)?;
        sockopt::set_tcp_user_timeout(stream, GONE_AFTER.as_millis() as u32)?;
    }
    Ok(())
}

/// TCP without delays.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpTransport;

#[async_trait]
impl Transport for TcpTransport {
    async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
        let stream = TcpStream::connect(address).await?;
        if stream.local_addr()? == stream.peer_addr()? {
            // Connecting to an unused ephemeral port can connect the socket to itself. The restarting peer
            // would then find its port taken.
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        set_up(&stream)?;
        Ok(Box::new(stream))
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>> {
        Ok(Box::new(TcpListener::bind(address).await?))
    }

    fn resolver(&self) -> Option<Arc<dyn Resolver>> {
        Some(Arc::new(SystemResolver))
    }
}

#[async_trait]
impl PeerListener for TcpListener {
    async fn accept(&mut self) -> io::Result<(BoxedStream, String)> {
        let (stream, remote) = TcpListener::accept(self).await?;
        set_up(&stream)?;
        Ok((Box::new(stream), remote.to_string()))
    }

    fn address(&self) -> io::Result<String> {
        Ok(self.local_addr()?.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[tokio::test]
    async fn who_asks_again_and_again_for_a_peer_that_is_gone_is_not_connected_to_itself() {
        // The kernel assigns even ports to connections in sequence, and odd ones to listeners on port 0.
        let any = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let address = SocketAddr::new(any.ip(), any.port() & !1).to_string();
        for _ in 0..15_000 {
            assert!(TcpTransport.connect(&address).await.is_err());
        }
    }
}

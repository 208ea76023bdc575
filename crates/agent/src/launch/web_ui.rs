//! The agent's end of `flink ui`: it connects a stream to a port on which the allocation itself listens.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use std::{fs, io};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rustix::process::Pid;
use slotkeeper_api::workload::streams::{Control, SILENCE_MAX, StreamEnd, WebPort};
use slotkeeper_base::sockets::{self, Socket};
use slotkeeper_base::sync::locked;
use slotkeeper_base::tls;
use slotkeeper_client::workload::stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use uuid::Uuid;

use super::Launches;
use super::user::as_other_owner;
use super::work_dir::AllocationDir;

/// Less than the leader waits for the agent's answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// `Tls.java` writes the key of the REST port into this file of the scratch directory.
const KEY_FILE: &str = "flink-key.pem";
const KEY_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum WebUiError {
    #[error("the JobManager cannot be reached: {0}")]
    NotRunning(&'static str),
    #[error("the JobManager's launcher has neither `flink = true` nor `exec = true`")]
    Launcher,
    #[error("port {0} does not belong to the leading JobManager")]
    ForeignPort(u16),
    #[error("the JobManager does not answer")]
    Timeout,
    #[error(
        "the TLS handshake with the JobManager has failed ({0}); `flink ui` has no client certificate for \
         a key store of your own, and needs a cipher with ECDHE and GCM in `security.ssl.algorithms`"
    )]
    Tls(io::Error),
    #[error("the JobManager cannot be reached: {0}")]
    Io(#[from] io::Error),
}

trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A connection to a JobManager's REST port.
pub(crate) struct WebUi(Box<dyn Connection>);

impl Launches {
    pub(crate) fn connect_web_ui(
        &self,
        id: Uuid,
        port: WebPort,
    ) -> BoxFuture<'static, Result<WebUi, WebUiError>> {
        let dir = self.jobmanager_dir(id);
        async move { timeout(CONNECT_TIMEOUT, WebUi::connect(dir?, port)).await.map_err(|_| WebUiError::Timeout)? }.boxed()
    }

    fn jobmanager_dir(&self, id: Uuid) -> Result<AllocationDir, WebUiError> {
        let (name, _) = self.table.running(id).map_err(WebUiError::NotRunning)?;
        let name = name.ok_or(WebUiError::Launcher)?;
        match locked(&self.launchers).get(&name) {
            Ok((launcher, _)) if launcher.is_flink || launcher.exec || launcher.any_command => {
                Ok(self.work_dir.allocation_dir(id))
            }
            _ => Err(WebUiError::Launcher),
        }
    }
}

impl WebUi {
    async fn connect(dir: AllocationDir, port: WebPort) -> Result<Self, WebUiError> {
        let found = spawn_blocking(move || {
            own_sockets(&dir).map(|own| (own, dir.read_scratch(KEY_FILE, KEY_BYTES_MAX)))
        });
        let (own, key) = found.await.map_err(io::Error::from)??;
        let address = find_address(port.number, &own).await?;
        let connection = connect_on_this_machine(address).await?;
        // Another process may have taken the port meanwhile.
        if find_address(port.number, &own).await? != address {
            return Err(WebUiError::ForeignPort(port.number));
        }

        if port.uses_tls {
            let secured = tls::connect_local(connection, key.as_deref()).await.map_err(WebUiError::Tls)?;
            return Ok(Self(Box::new(secured)));
        }
        Ok(Self(Box::new(connection)))
    }

    pub(crate) async fn serve(self, mut stream: Stream) {
        let closed = stream.closed.clone();
        let (source, sink) = tokio::io::split(self.0);
        // Flink may answer before it has read a whole request, and that answer must still arrive.
        let requests = stream.receiver.write_all(sink).then(|_| closed.cancelled());
        let sent = tokio::select! {
            sent = stream.sender.send_all(source) => sent,
            () = requests => return,
            () = closed.cancelled() => return,
        };

        let end = sent.err().map(|error| StreamEnd::failed(error.to_string()));
        stream.sender.control(Control::End(end.unwrap_or_default()));
        // The caller closes once it has all frames.
        let _never_confirmed = timeout(SILENCE_MAX, closed.cancelled()).await;
    }
}

/// The inodes of the sockets that the allocation's processes have open. Blocks.
fn own_sockets(dir: &AllocationDir) -> io::Result<BTreeSet<u64>> {
    let members = dir.tree()?.members();
    let mut inodes = sockets_of(&members);
    // Without CAP_SYS_PTRACE, only the work's user can list the open files of its processes.
    inodes.extend(as_other_owner(&dir.work(), || sockets_of(&members)).unwrap_or_default());
    Ok(inodes)
}

fn sockets_of(processes: &[Pid]) -> BTreeSet<u64> {
    let folders = processes.iter().flat_map(|pid| fs::read_dir(format!("/proc/{}/fd", pid.as_raw_pid())));
    let links = folders.flatten().flatten().flat_map(|entry| fs::read_link(entry.path()));
    links
        .filter_map(|link| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
        .collect()
}

async fn find_address(port: u16, own: &BTreeSet<u64>) -> Result<SocketAddr, WebUiError> {
    let sockets = spawn_blocking(move || sockets::on_port(port)).await.map_err(io::Error::from)?;
    own_address(&sockets, own).ok_or(WebUiError::ForeignPort(port))
}

/// Among the sockets of one port, the address at which only one of `own` can accept a connection.
fn own_address(sockets: &[Socket], own: &BTreeSet<u64>) -> Option<SocketAddr> {
    let listeners = sockets.iter().filter(|socket| socket.is_listening);
    let mut address = listeners.clone().find(|socket| own.contains(&socket.inode))?.local;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }

    let mut reachable =
        listeners.filter(|socket| socket.local == address || socket.local.ip().is_unspecified());
    reachable.all(|socket| own.contains(&socket.inode)).then_some(address)
}

async fn connect_on_this_machine(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // With IP_FREEBIND, a process can listen on another machine's address. Binding to that address fails.
    socket.bind(SocketAddr::new(address.ip(), 0))?;
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(host: &str, inode: u64) -> Socket {
        let local = SocketAddr::new(host.parse().unwrap(), 8081);
        Socket { local, remote: local, is_listening: true, uid: 0, inode }
    }

    #[test]
    fn an_address_is_refused_if_another_process_could_accept_the_connection() {
        for (own, other, expected) in [
            ("127.0.0.2", "127.0.0.3", Some("127.0.0.2")),
            ("::", "127.0.0.3", Some("127.0.0.1")),
            ("::", "127.0.0.1", None),
            ("::", "0.0.0.0", None),
            ("127.0.0.1", "127.0.0.1", None),
        ] {
            let found = own_address(&[listener(other, 2), listener(own, 1)], &BTreeSet::from([1]));
            assert_eq!(found.map(|address| address.ip().to_string()).as_deref(), expected, "{own} {other}");
        }
    }
}

//! The control channel of `slotkeeper dev kill` and `dev restart`.
//!
//! A development cluster listens on one Unix socket for each server, in the temporary folder and named after
//! the server's API port. A second terminal thus finds the cluster by `--servers`. Each connection carries
//! one JSON request and one JSON answer.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotkeeper_base::logging;
use slotkeeper_client::dev::control_socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::DevServer;

/// The longest message.
const MESSAGE_BYTES_MAX: u64 = 4_096;
/// How long a client may take to send its request.
const REQUEST_DEADLINE: Duration = Duration::from_secs(1);

/// One server of a development cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Leader,
    Node(u64),
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text {
            "leader" => Ok(Self::Leader),
            id => id.parse().map(Self::Node).map_err(|_| "expected a node id or `leader`"),
        }
    }
}

/// What a second terminal asks for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, clap::Subcommand)]
pub enum Request {
    /// Kill one server of a running development cluster, as a crash would
    Kill {
        /// Node id, as `status` shows it, or `leader`
        #[arg(value_name = "NODE")]
        target: Target,
    },
    /// Start a killed server again on its data; a running one is killed first
    Restart {
        /// Node id or `leader` [default: all killed servers]
        #[arg(value_name = "NODE")]
        target: Option<Target>,
    },
}

/// A server that a request killed or restarted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Affected {
    pub node_id: u64,
    pub api_addr: String,
}

/// The affected servers, or why the request was refused.
pub(crate) type Answer = Result<Vec<Affected>, String>;

/// The socket of the server at `address`, if that is a loopback address.
fn socket_path(address: &str) -> Option<PathBuf> {
    let address = address.trim().trim_start_matches("http://").trim_end_matches('/');
    let address = address.replace("localhost", "127.0.0.1");
    let address: SocketAddr = address.parse().or_else(|_| format!("{address}:7400").parse()).ok()?;
    address.ip().is_loopback().then(|| control_socket(address.port()))
}

/// Sends `request` to the development cluster that has one of `servers`.
///
/// # Errors
/// If no such cluster runs, or it ends before it answers.
pub async fn send(servers: &[String], request: Request) -> io::Result<Answer> {
    let mut failure = io::Error::other("these are not loopback addresses");
    for path in servers.iter().filter_map(|address| socket_path(address)) {
        match UnixStream::connect(&path).await {
            Ok(mut stream) => {
                write(&mut stream, &request).await?;
                return read(&mut stream).await;
            }
            Err(error) => failure = io::Error::new(error.kind(), format!("{}: {error}", path.display())),
        }
    }
    Err(failure)
}

async fn write(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn read<T: serde::de::DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// The sockets of a running cluster. Dropping it removes their files.
#[derive(Debug)]
pub(super) struct Control(Vec<(UnixListener, PathBuf)>);

impl Control {
    /// Listens where it can; the cluster is useful without a socket too.
    pub(super) fn listen(servers: &[DevServer]) -> Self {
        let bind = |path: PathBuf| {
            // This process has the port, so an existing file is left over from a killed one.
            let _ = std::fs::remove_file(&path);
            let bound = UnixListener::bind(&path).inspect_err(|error| {
                logging::warn!(%error, path = %path.display(), "`dev kill` and `dev restart` will not reach this cluster");
            });
            Some((bound.ok()?, path))
        };
        Self(servers.iter().filter_map(|server| bind(socket_path(&server.api_addr)?)).collect())
    }

    /// Waits for the next valid request.
    pub(super) async fn next(&self) -> (Request, Caller) {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        loop {
            let accepting = self.0.iter().map(|(listener, _)| Box::pin(listener.accept()));
            let Ok((mut stream, _)) = futures::future::select_all(accepting).await.0 else {
                // The process may be out of file descriptors for a while.
                tokio::time::sleep(REQUEST_DEADLINE).await;
                continue;
            };
            // The socket's mode depends on the umask.
            let is_own_user =
                stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw());
            if is_own_user && let Ok(Ok(request)) = timeout(REQUEST_DEADLINE, read(&mut stream)).await {
                return (request, Caller(stream));
            }
        }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        for (_, path) in &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// The connection of a request that is not answered yet.
#[derive(Debug)]
pub(super) struct Caller(UnixStream);

impl Caller {
    pub(super) async fn answer(mut self, answer: &Answer) {
        // The caller may have given up.
        let _ = write(&mut self.0, answer).await;
    }
}

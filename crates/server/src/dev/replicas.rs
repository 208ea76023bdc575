//! The servers of a development cluster, each of which can be killed and started again.
//!
//! A kill drops the node: it hands no leadership over, and its connections break.

use std::io;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{join_all, select_all, try_join_all};
use slotkeeper_base::sockets;
use slotkeeper_raft::{BoxedStream, PeerListener};
use tokio::time::{Instant, sleep};

use super::control::{Affected, Answer, Request, Target};
use crate::Extensions;
use crate::{
    ClusterStart, DevServer, Endpoint, Listeners, Node, NodeDeps, ServerConfig, ServerError, ServerOptions,
    open_files,
};

/// How long a request waits for an election, or for a killed node to free its ports and its folder.
const SETTLE_DEADLINE: Duration = Duration::from_secs(8);
const SETTLE_PAUSE: Duration = Duration::from_millis(20);

/// All servers.
pub(super) struct Replicas {
    servers: Vec<Server>,
    deps: NodeDeps,
    extensions: Extensions,
}

struct Server {
    config: ServerConfig,
    node_id: u64,
    /// `None` while it is killed.
    node: Option<Node>,
}

impl Replicas {
    pub(super) async fn start(
        servers: &[DevServer],
        folder: &Path,
        deps: &NodeDeps,
        extensions: Extensions,
    ) -> Result<Self, ServerError> {
        let starting = servers.iter().zip(1..).map(async |(server, number): (_, u32)| {
            let config = config(server, servers, &folder.join(format!("server-{number}")))?;
            let node = start_node(&config, deps, &extensions).await?;
            Ok::<_, ServerError>(Server { config, node_id: node.node_id(), node: Some(node) })
        });
        Ok(Self { servers: try_join_all(starting).await?, deps: deps.clone(), extensions })
    }

    /// Waits until a running server cannot go on.
    pub(super) async fn failed(&self) -> ServerError {
        let running: Vec<_> =
            self.servers.iter().filter_map(|server| Some(Box::pin(server.node.as_ref()?.failed()))).collect();
        if running.is_empty() { std::future::pending().await } else { select_all(running).await.0 }
    }

    /// Whether enough servers run to commit a write.
    pub(super) fn has_quorum(&self) -> bool {
        self.servers.iter().filter(|server| server.node.is_some()).count() * 2 > self.servers.len()
    }

    pub(super) fn cluster_id(&self) -> Option<slotkeeper_state::ClusterId> {
        self.servers.iter().find_map(|server| server.node.as_ref()?.cluster_id())
    }

    /// After this, no server starts a worker.
    pub(super) async fn stop_autoscaling(&mut self) {
        join_all(
            self.servers.iter_mut().filter_map(|server| server.node.as_mut()).map(Node::stop_autoscaling),
        )
        .await;
    }

    /// Stops the running servers in order.
    pub(super) async fn stop(mut self) {
        self.servers.iter_mut().filter_map(|server| server.node.as_mut()).for_each(Node::stop_watching);
        join_all(self.servers.into_iter().filter_map(|server| server.node).map(Node::stop)).await;
    }

    pub(super) async fn execute(&mut self, request: Request) -> Answer {
        let chosen: Vec<usize> = match request {
            Request::Kill { target } | Request::Restart { target: Some(target) } => {
                vec![self.find(target).await?]
            }
            Request::Restart { target: None } => {
                (0..self.servers.len()).filter(|index| self.servers[*index].node.is_none()).collect()
            }
        };
        let mut affected = Vec::new();
        for index in chosen {
            let server = &mut self.servers[index];
            server.kill().await;
            if matches!(request, Request::Restart { .. }) {
                let started = server.restart(&self.deps, &self.extensions).await;
                started.map_err(|error| format!("node {} does not start: {error}", server.node_id))?;
            }
            affected
                .push(Affected { node_id: server.node_id, api_addr: server.config.api.advertise.clone() });
        }
        Ok(affected)
    }

    async fn find(&self, target: Target) -> Result<usize, String> {
        if let Target::Node(id) = target {
            return self.servers.iter().position(|server| server.node_id == id).ok_or_else(|| {
                let ids: Vec<String> = self.servers.iter().map(|server| server.node_id.to_string()).collect();
                format!("there is no node {id}; the nodes are {}", ids.join(", "))
            });
        }
        let deadline = Instant::now() + SETTLE_DEADLINE;
        while self.has_quorum() && Instant::now() < deadline {
            if let Some(index) =
                self.servers.iter().position(|server| server.node.as_ref().is_some_and(Node::is_leading))
            {
                return Ok(index);
            }
            sleep(SETTLE_PAUSE).await;
        }
        Err("the cluster has no leader; `slotkeeper dev restart` starts the killed servers".to_owned())
    }
}

impl Server {
    /// Returns once the node has closed its ports.
    async fn kill(&mut self) {
        drop(self.node.take());
        let deadline = Instant::now() + SETTLE_DEADLINE;
        for endpoint in [&self.config.api, &self.config.peer] {
            while tokio::net::TcpListener::bind(&endpoint.listen).await.is_err() && Instant::now() < deadline
            {
                sleep(SETTLE_PAUSE).await;
            }
        }
    }

    async fn restart(&mut self, deps: &NodeDeps, extensions: &Extensions) -> Result<(), ServerError> {
        let deadline = Instant::now() + SETTLE_DEADLINE;
        loop {
            match start_node(&self.config, deps, extensions).await {
                // The killed node's threads may still hold the folder.
                Err(ServerError::Unavailable(_)) if Instant::now() < deadline => sleep(SETTLE_PAUSE).await,
                started => return started.map(|node| self.node = Some(node)),
            }
        }
    }
}

fn config(own: &DevServer, all: &[DevServer], folder: &Path) -> Result<ServerConfig, ServerError> {
    let endpoint = |address: &String| Endpoint { listen: address.clone(), advertise: address.clone() };
    let defaults = ServerConfig::from_options(ServerOptions {
        data_dir: Some(folder.to_owned()),
        ..Default::default()
    })?;
    Ok(ServerConfig {
        api: endpoint(&own.api_addr),
        peer: endpoint(&own.peer_addr),
        start: ClusterStart::InitialCluster(all.iter().map(|server| server.peer_addr.clone()).collect()),
        // A cluster to try things out needs little room.
        free_space_floor_bytes: Some(64 << 20),
        connections_max: Some(open_files::connections_of_each(super::SERVERS.into())),
        ..defaults
    })
}

async fn start_node(
    config: &ServerConfig,
    deps: &NodeDeps,
    extensions: &Extensions,
) -> Result<Node, ServerError> {
    let mut listeners = Listeners::bind(config, deps.transport.as_ref()).await?;
    if extensions.security.serves_only_own_user {
        listeners.peer = Box::new(OwnUserListener(listeners.peer));
    }
    Node::start_with(config.clone(), listeners, deps.clone(), extensions.clone()).await
}

/// A peer port that closes the connections of other Unix users, who could write to the log there.
struct OwnUserListener(Box<dyn PeerListener>);

#[async_trait]
impl PeerListener for OwnUserListener {
    async fn accept(&mut self) -> io::Result<(BoxedStream, String)> {
        let local = self.address()?.parse().map_err(io::Error::other)?;
        loop {
            let (stream, remote) = self.0.accept().await?;
            if remote.parse().is_ok_and(|peer| sockets::is_own_user(peer, local)) {
                return Ok((stream, remote));
            }
        }
    }

    fn address(&self) -> io::Result<String> {
        self.0.address()
    }
}

//! The CA that `--init` makes. Every server has its key in the folder `tls` of its data directory, and signs
//! its own certificates. No log, snapshot or backup has that folder.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use slotkeeper_base::clock::Clock;
use slotkeeper_base::files::write_private;
use slotkeeper_base::tls::issue;
use slotkeeper_client::access::saved::SavedCluster;

use crate::config::ServerConfig;
use crate::values::host_and_port;

/// Nothing renews the CA, so it outlasts the cluster.
const CA_DAYS: u16 = 36_500;
/// For tunnels, and for checks on the server itself.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, Clone)]
pub(crate) struct OwnCa(pub(crate) SavedCluster);

impl OwnCa {
    pub(crate) fn in_data_dir(data_dir: &Path) -> Self {
        Self(SavedCluster(data_dir.join("tls")))
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.0.0
    }

    pub(crate) fn key_file(&self) -> PathBuf {
        self.folder().join("ca-key.pem")
    }

    /// The server's key and its chain, in one file so that they change together.
    pub(crate) fn server_file(&self) -> PathBuf {
        self.folder().join("server.pem")
    }

    fn marker(&self) -> PathBuf {
        self.folder().join("README")
    }

    pub(crate) fn exists(&self) -> bool {
        self.key_file().exists()
    }

    /// Whether the server has accepted an invitation, and still holds the token with which it joins.
    pub(crate) fn has_join_token(&self) -> bool {
        self.0.exists()
    }

    /// Whether the server must not start without a CA.
    pub(crate) fn is_needed(&self) -> bool {
        self.marker().exists()
    }

    pub(crate) fn mark_needed(&self) -> io::Result<()> {
        write_private(
            &self.marker(),
            "This server needs its cluster's ca.pem and ca-key.pem in this folder.\n",
        )
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        let cluster = hex::encode(rand::random::<[u8; 8]>());
        let ca = issue::authority(&cluster, CA_DAYS).map_err(io::Error::other)?;
        self.store(&ca.certificate, &ca.key)
    }

    pub(crate) fn store(&self, certificate: &str, key: &str) -> io::Result<()> {
        self.mark_needed()?;
        write_private(&self.0.ca_file(), certificate)?;
        write_private(&self.key_file(), key)
    }

    pub(crate) fn copy_to(&self, other: &Self) -> io::Result<()> {
        other.store(&fs::read_to_string(self.0.ca_file())?, &fs::read_to_string(self.key_file())?)
    }
}

/// What a server's certificates say.
#[derive(Debug, Clone)]
pub(crate) struct Issuer {
    pub(crate) ca: OwnCa,
    hosts: Vec<String>,
    life: Duration,
    clock: Arc<dyn Clock>,
}

impl Issuer {
    pub(crate) fn new(
        ca: OwnCa,
        config: &ServerConfig,
        names: &[String],
        life: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let advertised = [&config.api.advertise, &config.peer.advertise].into_iter();
        let advertised = advertised.filter_map(|address| Some(host_and_port(address).ok()?.0));
        let mut hosts: Vec<_> = advertised.chain(LOOPBACK).map(str::to_owned).collect();
        hosts.extend_from_slice(names);
        hosts.dedup();
        Self { ca, hosts, life, clock }
    }

    /// Makes a new key and its certificate. Blocks.
    pub(crate) fn issue(&self) -> Result<(), String> {
        let ca_file = self.ca.0.ca_file();
        let own = issue::server_for(
            "server",
            &self.hosts,
            self.life,
            (&ca_file, &self.ca.key_file()),
            &*self.clock,
        );
        let own = own.map_err(|error| error.to_string())?;
        // An invitee finds the CA in the chain.
        let ca = fs::read_to_string(&ca_file).map_err(|error| error.to_string())?;
        write_private(&self.ca.server_file(), [own.key, own.certificate, ca].concat())
            .map_err(|error| error.to_string())
    }

    /// Whether half of the life is over, or the clock has been set back. The times are Unix seconds.
    pub(crate) fn is_due(&self, expires_at: i64, now: i64) -> bool {
        let life = i64::try_from(self.life.as_secs()).unwrap_or(i64::MAX);
        !(life / 2 + 1..=life.saturating_add(60)).contains(&(expires_at - now))
    }
}

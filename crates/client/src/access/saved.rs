//! What an invitee keeps of its cluster: a folder with the files `servers`, `ca.pem` and `token`.
//!
//! The file `preferred` names the server at which the next command starts, which is usually the leader.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use slotkeeper_api::access::invitations::{ClusterServers, InvitationAccepted};
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::files::read_text;
use slotkeeper_base::files::write_private;
use slotkeeper_base::tls::Authorities;

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientError, Credentials, CredentialsError, read_token};

/// How often a running program asks for the members.
pub const FOLLOW_INTERVAL: Duration = Duration::from_secs(3);
/// Until a server has answered. A command that needs no cluster must not wait long for one.
const FOLLOW_DEADLINE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct SavedCluster(pub PathBuf);

pub(crate) fn unusable(path: &Path, problem: impl ToString) -> CredentialsError {
    CredentialsError::Token { source_name: path.display().to_string(), problem: problem.to_string() }
}

/// The secret in `path`, which is made and stored if there is none. An invitee stores it before it asks, so
/// that a lost answer or a full disk loses no invitation.
pub fn stored_secret(path: &Path) -> io::Result<Secret> {
    read_token(path).or_else(|_| {
        let secret = Secret::generate();
        write_private(path, secret.expose()).map(|()| secret)
    })
}

impl SavedCluster {
    pub fn token_file(&self) -> PathBuf {
        self.0.join("token")
    }

    pub fn ca_file(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    pub fn exists(&self) -> bool {
        self.token_file().exists()
    }

    pub fn save(&self, accepted: &InvitationAccepted, token: &Secret) -> io::Result<()> {
        write_private(&self.ca_file(), &accepted.ca_pem)?;
        if !self.is_fixed() {
            self.save_servers(&accepted.servers)?;
        }
        // Last, because it says that the folder is whole.
        write_private(&self.token_file(), token.expose())
    }

    /// Whether `servers` names a tunnel or a load balancer, and so does not follow the members.
    pub fn is_fixed(&self) -> bool {
        self.0.join("fixed").exists()
    }

    /// The file `fixed` keeps the earlier addresses, in case the new ones are wrong.
    pub fn fix(&self, servers: &[String]) -> io::Result<()> {
        write_private(&self.0.join("fixed"), self.servers().unwrap_or_default().join("\n"))?;
        self.save_servers(servers)
    }

    pub fn unfix(&self) -> io::Result<()> {
        if self.is_fixed() { fs::rename(self.0.join("fixed"), self.0.join("servers")) } else { Ok(()) }
    }

    pub fn set_servers(&self, servers: &[String], is_fixed: bool) -> io::Result<()> {
        self.unfix()?;
        if is_fixed { self.fix(servers) } else { self.save_servers(servers) }
    }

    /// Whether an invitation names another CA than the stored one.
    pub fn is_other_cluster(&self, fingerprint: [u8; 32]) -> bool {
        Authorities::from_file(&self.ca_file()).is_ok_and(|own| !own.has_fingerprint(fingerprint))
    }

    fn save_servers(&self, servers: &[String]) -> io::Result<()> {
        write_private(&self.0.join("servers"), &(servers.join("\n") + "\n"))
    }

    pub fn servers(&self) -> Result<Vec<String>, CredentialsError> {
        let path = self.0.join("servers");
        let text = read_text(&path).map_err(|error| unusable(&path, error))?;
        let servers: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        if servers.is_empty() {
            return Err(unusable(&path, "it names no server"));
        }
        // The token must not leave TLS.
        if servers.iter().any(|server| server.contains("://")) {
            return Err(unusable(&path, "each line is HOST:PORT, without a scheme"));
        }
        Ok(servers)
    }

    /// `given` with this cluster's CA, and with its token unless `given` has one.
    pub fn credentials(&self, given: Credentials) -> Result<Credentials, CredentialsError> {
        let given = given.with_authorities(Authorities::from_file(&self.ca_file())?);
        if given.token().is_some() {
            return Ok(given);
        }
        let path = self.token_file();
        if path.metadata().is_ok_and(|file| file.permissions().mode() & 0o077 != 0) {
            return Err(unusable(&path, "other users can open this token; close it with `chmod 600`"));
        }
        given.with_token_file(&path)
    }

    fn preferred(&self) -> String {
        fs::read_to_string(self.0.join("preferred")).unwrap_or_default().trim().to_owned()
    }

    pub fn start_at_preferred(&self, client: &Client) {
        client.servers().prefer(&client.credentials().with_scheme(&self.preferred()), None);
    }

    async fn save_preferred(&self, client: &Client) {
        client.finish_search().await;
        let address = client.preferred_address();
        let address = address.trim_start_matches("https://");
        if address != self.preferred() && self.exists() {
            // A folder that cannot be written still serves.
            let _ = write_private(&self.0.join("preferred"), format!("{address}\n"));
        }
    }

    /// Makes `client` and this folder name the present members.
    pub async fn follow_once(&self, client: &Client) -> Result<(), ClientError> {
        let request = Request::new(Method::Get, Target::new(&["v1", "cluster", "servers"])?);
        let has_reached_cluster = client.observed_revision() > 0;
        let reader = if has_reached_cluster { client.clone() } else { client.with_deadline(FOLLOW_DEADLINE) };
        let ClusterServers { servers } = reader.with_stale_reads().call(request.clone()).await?;
        self.save_preferred(client).await;
        if self.is_fixed() {
            return Ok(());
        }
        let servers = if self.servers().is_ok_and(|known| known == servers) {
            servers
        } else {
            // A server that has just joined or left can have an outdated list.
            let ClusterServers { servers } = reader.call(request).await?;
            if !servers.is_empty() {
                // A folder that cannot be written still serves.
                let _ = self.save_servers(&servers);
            }
            servers
        };
        client.use_servers(&servers);
        Ok(())
    }

    /// As [`Self::follow_once`], with the `members` that the leader has named.
    pub async fn follow_named(&self, client: &Client, members: &[String]) {
        if !self.is_fixed() {
            client.use_servers(members);
            if !self.servers().is_ok_and(|known| known == members) {
                // A folder that cannot be written still serves.
                let _ = self.save_servers(members);
            }
        }
        self.save_preferred(client).await;
    }

    /// Scripts submit in loops, so a command that `submits` asks for the members only once a minute.
    pub async fn follow_after_command(&self, client: &Client, submits: bool) {
        let Ok(list) = fs::File::open(self.0.join("servers")) else { return };
        let age = list.metadata().and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
        if submits && age.is_some_and(|age| age < Duration::from_secs(60)) {
            return self.save_preferred(client).await;
        }

        let _the_next_command_tries_again = self.follow_once(client).await;
        let _the_folder_is_read_only = list.set_modified(std::time::SystemTime::now());
    }

    /// Follows the members for as long as `client` has another clone.
    pub async fn follow(self, client: Client) {
        while !client.is_last_clone() {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            if self.follow_once(&client).await.is_err() {
                // Another program may have learned more.
                client.use_servers(&self.servers().unwrap_or_default());
            }
        }
    }
}

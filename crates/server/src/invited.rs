//! `--init` and invitations: how a server gets its CA, its cluster and its vote without any file from outside.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::invitations::{AcceptInvitation, INVITATION_TTL, InvitationKind, InvitationLine};
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::clock::Clock;
use slotkeeper_base::files::write_private;
use slotkeeper_base::logging;
use slotkeeper_base::sockets::is_loopback;
use slotkeeper_client::{Client, ClientError, ConnectError};
use slotkeeper_http::AuthMode;
use slotkeeper_leader::{Intent, Leader};
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::token::Access;
use slotkeeper_state::{Command, CredentialCommand, Invitation, Invitee, LogicalTime, Name};

use crate::config::{ClusterStart, ConfigError, ServerConfig};
use crate::exit::ServerError;
use crate::own_ca::OwnCa;
use crate::replacing::sentence;
use crate::security::SecurityOptions;
use crate::values::{self, DurationText};
use crate::{ServerOptions, backup, text_file};

/// The keys of [`InvitationOptions`] in the configuration file.
pub(crate) const KEYS: [&str; 4] = ["init", "invite_file", "credential_ttl", "tls_name"];
const TLS_NAMES_MAX: usize = 100;
const CREDENTIAL_TTLS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(4)..=Duration::from_secs(3_650 * 86_400);
const ACCEPT_DEADLINE: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// An invitation, or why it cannot be used. That matters only to a machine that has not joined yet.
pub(crate) type GivenInvitation = Option<Result<InvitationLine, String>>;

/// The options of a cluster that makes its own credentials.
#[derive(Debug, Clone, Default, clap::Args, Deserialize)]
#[serde(default)]
pub struct InvitationOptions {
    /// Create a secured cluster with its own CA, and write `admin.invite` into the data directory
    #[arg(long, env = "SLOTKEEPER_INIT", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) init: bool,
    /// File with an invitation from `slotkeeper invite server`; SLOTKEEPER_INVITE may hold the invitation itself
    #[arg(long, env = "SLOTKEEPER_INVITE_FILE", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub(crate) invite_file: Option<PathBuf>,
    /// Life of the certificates and invited workers' tokens that renew themselves; the same on all servers
    /// [default: 90d]
    #[arg(long, env = "SLOTKEEPER_CREDENTIAL_TTL", value_name = "DURATION")]
    pub(crate) credential_ttl: Option<DurationText>,
    /// Further host in the certificate that the cluster issues, as of a load balancer; repeatable
    #[arg(long, env = "SLOTKEEPER_TLS_NAME", value_name = "HOST", value_delimiter = ',', num_args = 1..)]
    pub(crate) tls_name: Vec<String>,
    /// Set once the server is known to sign its own certificates.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) ca: Option<OwnCa>,
    #[arg(skip)]
    #[serde(skip)]
    is_ca_new: bool,
}

fn refused(option: &'static str, problem: impl ToString) -> ConfigError {
    ConfigError::Option { option, problem: problem.to_string() }
}

/// The invitation in `file`, or else in `SLOTKEEPER_INVITE`. `None` if there is neither.
pub fn given_invitation(file: Option<&Path>, kind: InvitationKind) -> GivenInvitation {
    let text = match file {
        Some(path) if path.to_string_lossy().contains("sk-invite-") && !path.exists() => {
            Err("`--invite-file` takes a path; the invitation itself goes into SLOTKEEPER_INVITE".to_owned())
        }
        Some(path) => text_file::read(path).map_err(|problem| format!("{}: {problem}", path.display())),
        // An empty one comes from a command that has failed.
        None => Ok(std::env::var_os("SLOTKEEPER_INVITE")?.to_string_lossy().into_owned()),
    };
    Some(text.and_then(|text| InvitationLine::parse(&text, kind).map_err(|error| error.to_string())))
}

/// The error names its subject, so `problem` does not repeat it.
pub(crate) fn unusable_invitation(problem: &str) -> ConfigError {
    refused(
        "the invitation",
        problem.strip_prefix("the invitation ").map_or(problem.to_owned(), |rest| format!("it {rest}")),
    )
}

fn is_host(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.parse::<std::net::IpAddr>().is_ok()
        || name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label)
}

fn other_cluster(data_dir: &Path) -> ServerError {
    let problem = format!(
        "is of another cluster than {}; to stay there, leave it out; to join, use an empty data directory",
        data_dir.display()
    );
    refused("the invitation", problem).into()
}

impl InvitationOptions {
    /// Fills unset options from the configuration file.
    pub(crate) fn with_file(self, path: Option<&Path>) -> Result<Self, ConfigError> {
        let read = |path: &Path| {
            let file = text_file::read(path).and_then(|text| text_file::from_toml::<Self>(&text));
            file.map_err(|problem| ConfigError::File { path: path.to_owned(), problem })
        };
        let file = path.map(read).transpose()?.unwrap_or_default();
        let credential_ttl = self.credential_ttl.or(file.credential_ttl);
        if credential_ttl.is_some_and(|ttl| !CREDENTIAL_TTLS.contains(&ttl.0)) {
            return Err(refused("--credential-ttl", "it is 4s to 3650d"));
        }
        let invite_file = self.invite_file.or(file.invite_file);
        let tls_name = if self.tls_name.is_empty() { file.tls_name } else { self.tls_name };
        if tls_name.len() > TLS_NAMES_MAX || !tls_name.iter().all(|name| is_host(name)) {
            return Err(refused("--tls-name", "takes up to 100 host names or IP addresses, without ports"));
        }
        Ok(Self { tls_name, init: self.init || file.init, invite_file, credential_ttl, ..self })
    }

    /// Checks the other options. An invitation stands for `--join`, which `--replace` needs.
    pub(crate) fn config(
        &self,
        mut options: ServerOptions,
    ) -> Result<(ServerConfig, GivenInvitation), ConfigError> {
        let invitation = given_invitation(self.invite_file.as_deref(), InvitationKind::Server);
        let merged = options.clone().with_file()?;
        let names_cluster =
            merged.initial_cluster.iter().flatten().chain(&merged.join).any(|text| !text.trim().is_empty());
        let is_invited = matches!(invitation, Some(Ok(_)));
        if self.init && (names_cluster || is_invited) {
            return Err(refused(
                "--init",
                "founds a cluster, so it excludes an invitation, --join and --initial-cluster",
            ));
        }
        if is_invited && names_cluster {
            return Err(refused(
                "the invitation",
                "names its cluster, so it excludes --join and --initial-cluster",
            ));
        }
        let has_ca = merged.data_dir.is_some_and(|data_dir| OwnCa::in_data_dir(&data_dir).exists());
        if !names_cluster && merged.replace.is_some() && (has_ca || invitation.is_some()) {
            options.join = Some(slotkeeper_client::access::contexts::DEFAULT_SERVER.to_owned());
        }
        let mut config = ServerConfig::load(options)?;
        if !names_cluster {
            config.start = ClusterStart::Existing;
        }
        Ok((config, invitation))
    }

    /// Gets the CA, if this server is to have one, and completes `config` and `security` for it.
    pub(crate) async fn prepare(
        &mut self,
        invitation: GivenInvitation,
        config: &mut ServerConfig,
        security: &mut SecurityOptions,
    ) -> Result<(), ServerError> {
        let ca = OwnCa::in_data_dir(&config.data_dir);
        let is_new = !config.data_dir.join("identity").exists();
        if security.tls_cert.is_some() {
            let conflicts = self.init || matches!(invitation, Some(Ok(_)));
            let conflict =
                || refused("--tls-cert", "excludes --init and an invitation, which make the certificates");
            return if conflicts { Err(conflict().into()) } else { Ok(()) };
        }

        match invitation {
            _ if self.init => self.create_cluster(&ca, is_new, config)?,
            // An earlier start has accepted an invitation, and may not have joined yet.
            Some(invitation) if is_new => match accept(invitation, &ca, config).await {
                Err(error) if ca.exists() && ca.has_join_token() => {
                    logging::warn!(%error, "joining as at the earlier start")
                }
                accepted => accepted?,
            },
            Some(Ok(line)) if ca.0.is_other_cluster(line.fingerprint) => {
                return Err(other_cluster(&config.data_dir));
            }
            Some(Ok(_)) if !ca.exists() && !ca.is_needed() => {
                return Err(refused(
                    "the invitation",
                    "needs an empty data directory; this one has a cluster",
                )
                .into());
            }
            _ => {}
        }

        if !ca.exists() {
            let problem = format!(
                "this cluster is secured; copy its ca.pem and ca-key.pem into {}, or make a new CA with --init \
                 (docs/operating/security.md, \"Restoring the CA\")",
                ca.folder().display()
            );
            return if ca.is_needed() && !is_new {
                Err(refused("--data-dir", problem).into())
            } else {
                Ok(())
            };
        }

        if ca.has_join_token() {
            let servers = ca.0.servers().map_err(|error| refused("--data-dir", error))?;
            config.start = ClusterStart::Join(servers.join(","));
            security.join_token_file = Some(ca.0.token_file());
        } else if config.start == ClusterStart::Existing {
            // The replacement is done.
            config.replace = None;
        }

        security.auth.get_or_insert(AuthMode::Required);
        security.tls_ca = Some(ca.0.ca_file());
        security.tls_cert = Some(ca.server_file());
        security.tls_key = Some(ca.server_file());
        self.ca = Some(ca);
        Ok(())
    }

    fn create_cluster(
        &mut self,
        ca: &OwnCa,
        is_new: bool,
        config: &mut ServerConfig,
    ) -> Result<(), ServerError> {
        if is_new {
            config.start = ClusterStart::InitialCluster(vec![config.peer.advertise.clone()]);
        }
        if ca.exists() {
            return Ok(());
        }
        if !is_new {
            let contents = backup::inspect(&config.data_dir).map_err(|error| refused("--init", error))?;
            if contents.server.is_none_or(|server| server.voters.len() != 1) {
                return Err(refused(
                    "--init",
                    "would cut this server off from the other members of its cluster",
                )
                .into());
            }
        }
        self.is_ca_new = true;
        ca.create().map_err(|error| ServerError::Unavailable(error.to_string()))
    }

    /// What writes `admin.invite`, if this server is to do that.
    pub(crate) fn first_admin(
        &self,
        data_dir: &Path,
        api_addr: &str,
        fingerprint: Option<[u8; 32]>,
    ) -> Option<FirstAdmin> {
        let line = InvitationLine {
            kind: InvitationKind::User,
            servers: vec![api_addr.to_owned()],
            fingerprint: fingerprint.filter(|_| self.init)?,
            secret: InvitationLine::new_secret(),
        };
        Some(FirstAdmin { path: data_dir.join("admin.invite"), line, is_ca_new: self.is_ca_new })
    }
}

async fn accept(
    invitation: Result<InvitationLine, String>,
    ca: &OwnCa,
    config: &ServerConfig,
) -> Result<(), ServerError> {
    let line = invitation.map_err(|problem| unusable_invitation(&problem))?;
    let own = [("--api-addr", &config.api.advertise), ("--peer-addr", &config.peer.advertise)];
    let is_remote = !line.servers.iter().any(|server| is_loopback(server));
    if let Some((option, address)) = own.into_iter().find(|(_, address)| is_remote && is_loopback(address)) {
        return Err(refused(
            option,
            format!("the other servers cannot reach {address}; name this machine's address"),
        )
        .into());
    }
    let token = Secret::generate();
    let request = AcceptInvitation {
        api_addr: Some(config.api.advertise.clone()),
        ..AcceptInvitation::new(&line, token.clone())
    };
    let accepted =
        Client::accept_invitation(&line, &request, ACCEPT_DEADLINE).await.map_err(|error| match error {
            ConnectError::Cluster(ClientError::Refused(problem)) => {
                refused("the invitation", &problem.detail).into()
            }
            ConnectError::Cluster(error) => {
                ServerError::Unavailable(format!("the invitation: {}", sentence(&error)))
            }
            other => refused("the invitation", other).into(),
        })?;
    let key = accepted.ca_key_pem.as_deref().unwrap_or_default();
    let stored = ca.0.save(&accepted, &token).and_then(|()| ca.store(&accepted.ca_pem, key));
    stored.map_err(|error| ServerError::Unavailable(error.to_string()))
}

/// Makes the invited learner `node_id` a voter, if that is given, and then gives up the token of the join.
pub(crate) async fn finish_join(client: Client, node_id: Option<u64>, ca: OwnCa) {
    let mut known = String::new();
    loop {
        let promoted = async {
            if let Some(node_id) = node_id {
                client.promote_member(node_id).await?;
            }
            client.revoke_own_token().await
        };
        match promoted.await {
            Ok(_) => break logging::info!("this server has joined its cluster"),
            Err(error) if error.code() == Some(ProblemCode::Unauthenticated) => {
                break logging::warn!(
                    "the token of the join has ended; if this server is a learner, promote it"
                );
            }
            Err(error) if std::mem::replace(&mut known, sentence(&error)) != known => {
                logging::info!(reason = known, "this server has no vote yet, and goes on asking");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_AFTER * 5).await;
    }
    if let Err(error) = std::fs::remove_file(ca.0.token_file()) {
        logging::warn!(%error, "the ended token of the join cannot be removed");
    }
}

/// The invitation of a cluster's first admin.
pub(crate) struct FirstAdmin {
    path: PathBuf,
    line: InvitationLine,
    /// No earlier context or invitation trusts a new CA.
    is_ca_new: bool,
}

impl FirstAdmin {
    fn is_needed(&self, replica: &Replica, now: LogicalTime) -> bool {
        let written = given_invitation(Some(&self.path), InvitationKind::User).and_then(Result::ok);
        let state = replica.read();
        let known = written.and_then(|line| state.invitation(&line.secret.hash()));
        let is_open = known.is_some_and(|known| known.obstacle(now).is_none());
        let mut tokens = state.tokens().all().values();
        let has_admin = tokens.any(|token| token.access == Access::Admin && token.expires_at.is_none());
        self.is_ca_new || !(is_open || has_admin)
    }

    /// Waits until this server leads, and writes the file unless the cluster has an admin.
    pub(crate) async fn invite(self, leader: Leader, replica: Replica, clock: Arc<dyn Clock>) {
        let name = Name::new("admin").expect("the name is valid");
        loop {
            let now = LogicalTime(clock.wall_ms());
            if leader.is_serving() {
                if !self.is_needed(&replica, now) {
                    return;
                }
                let invitation = Invitation {
                    hash: self.line.secret.hash(),
                    invitee: Invitee::Person { name: name.clone(), is_user: false, access: Access::Admin },
                    created_at: now,
                    expires_at: now.after(INVITATION_TTL.ms),
                    uses: 0,
                    is_revoked: false,
                };
                let command = Command::Credential(CredentialCommand::Invite(invitation.into()));
                if let Ok(outcome) = leader.hand_in_since(None, Intent::Command(command), None)
                    && outcome.await.is_ok_and(|outcome| outcome.result.is_ok())
                {
                    break;
                }
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        match write_private(&self.path, format!("{}\n", self.line.expose())) {
            Ok(()) => logging::info!("next, run: slotkeeper login --invite-file {}", self.path.display()),
            Err(error) => {
                logging::error!(%error, "there is no admin yet; start this server again with --init")
            }
        }
    }
}

//! The credentials of an invited agent. They are in the folder `credentials` of its work directory.
//!
//! The token is in every request, and ends. The key goes only into the request for the next token.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::invitations::{AcceptInvitation, InvitationLine, RenewToken};
use slotkeeper_api::access::tokens::{Secret, TokenDetails};
use slotkeeper_api::ids::TaskManagerId;
use slotkeeper_base::files::write_private;
use slotkeeper_base::logging::{error, info, warn};
use slotkeeper_client::access::saved::{FOLLOW_INTERVAL, SavedCluster, stored_secret};
use slotkeeper_client::{Client, ClientError, Credentials};

use super::{not_accepted, unwritable};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// A start waits no longer for the cluster, because it has kept work to take over.
const START_DEADLINE: Duration = Duration::from_secs(2);
/// A token is replaced after this part of its life.
const RENEW_AFTER_ONE_IN: u32 = 3;

#[derive(Debug, Clone)]
pub(crate) struct InvitedWorker {
    id: TaskManagerId,
    pub(crate) saved: SavedCluster,
}

enum NotRenewed {
    Revoked(String),
    Later(String),
}

impl InvitedWorker {
    pub(crate) fn new(id: TaskManagerId, work_dir: &Path) -> Self {
        Self { id, saved: SavedCluster(work_dir.join("credentials")) }
    }

    /// A copy of the folder on a machine with another id makes a key of its own.
    fn key_file(&self) -> PathBuf {
        self.saved.0.join(format!("key-{}", &blake3::hash(self.id.as_str().as_bytes()).to_hex()[..16]))
    }

    /// Says which invitation the worker has joined with. A revoked worker must not come back through it.
    fn joined_with(&self, line: &InvitationLine) -> (PathBuf, String) {
        (self.saved.0.join("invitation"), format!("{} {}\n", line.secret.token_id(), self.id))
    }

    pub(crate) fn context(&self, context: &Context) -> Result<Context, Failure> {
        context.of_saved(self.saved.clone(), Credentials::default())
    }

    /// Makes sure that the worker has credentials. Returns how long its token is new.
    pub(crate) async fn join(
        &self,
        invitation: Option<Result<InvitationLine, String>>,
        context: &Context,
    ) -> Result<Duration, Failure> {
        if !self.saved.exists() {
            let line = invitation.unwrap_or_else(|| Err("the invitation is missing".to_owned()));
            return self.accept(&line.map_err(Failure::usage)?, context).await;
        }
        // The key replaces a token that is lost.
        stored_secret(&self.saved.token_file()).map_err(unwritable)?;
        self.saved.unfix().map_err(unwritable)?;
        if let Some(fixed) = fixed_servers(&self.saved.servers().unwrap_or_default(), context)? {
            self.saved.fix(&fixed).map_err(unwritable)?;
        }

        let is_new = |line: &InvitationLine| {
            let (path, text) = self.joined_with(line);
            std::fs::read_to_string(path).ok() != Some(text)
        };
        let invitation = invitation.and_then(Result::ok).filter(is_new);
        let is_foreign =
            invitation.as_ref().is_some_and(|line| self.saved.is_other_cluster(line.fingerprint));
        let obstacle = match self.renew(&self.context(context)?.client.with_deadline(START_DEADLINE)).await {
            Ok(_) if is_foreign => {
                let hint = format!(
                    "to stay, leave it out; to move, drain this worker and remove {}",
                    self.saved.0.display()
                );
                return Err(Failure::usage(
                    "the invitation is of another cluster than the one that this worker has joined",
                )
                .with_hint(hint));
            }
            Ok(pause) => return Ok(pause),
            Err(obstacle) => obstacle,
        };

        let accepted = match invitation {
            Some(line) => Some(self.accept(&line, context).await),
            None => None,
        };
        match (accepted, obstacle) {
            (Some(Ok(pause)), _) => Ok(pause),
            (Some(Err(failure)), NotRenewed::Revoked(_)) => Err(failure),
            (None, NotRenewed::Revoked(cause)) => Err(Failure::usage(cause)),
            (accepted, NotRenewed::Later(cause)) => {
                let invitation = accepted.and_then(Result::err).map(|failure| failure.message);
                warn!(cause, invitation, "the token is not renewed yet");
                Ok(Duration::ZERO)
            }
        }
    }

    async fn accept(&self, line: &InvitationLine, context: &Context) -> Result<Duration, Failure> {
        let fixed = fixed_servers(&line.servers, context)?;
        let line = &InvitationLine {
            servers: fixed.clone().unwrap_or_else(|| line.servers.clone()),
            ..line.clone()
        };
        let token = Secret::generate();
        let request = AcceptInvitation {
            task_manager_id: Some(self.id.clone()),
            renewal_key: Some(stored_secret(&self.key_file()).map_err(unwritable)?),
            ..AcceptInvitation::new(line, token.clone())
        };
        let accepted = Client::accept_invitation(line, &request, context.deadline)
            .await
            .map_err(|error| not_accepted(error, Exit::Usage))?;
        let (path, text) = self.joined_with(line);
        self.saved.unfix().map_err(unwritable)?;
        self.saved.save(&accepted, &token).and_then(|()| write_private(&path, &text)).map_err(unwritable)?;
        fixed.map_or(Ok(()), |fixed| self.saved.fix(&fixed)).map_err(unwritable)?;
        info!("this worker has joined; its next start needs no invitation");
        Ok(pause_for(&accepted.details))
    }

    async fn renew(&self, client: &Client) -> Result<Duration, NotRenewed> {
        let later = |error: std::io::Error| NotRenewed::Later(error.to_string());
        // Until it is in use, each try asks for the same token. Two new ones would end the present one.
        let next = self.saved.0.join("next-token");
        let request = RenewToken {
            renewal_key: stored_secret(&self.key_file()).map_err(later)?,
            token: stored_secret(&next).map_err(later)?,
        };
        let details = client.renew_token(self.id.as_str(), &request).await.map_err(|error| match error {
            ClientError::Refused(problem) if problem.code == ProblemCode::Unauthenticated => {
                NotRenewed::Revoked(problem.detail)
            }
            other => NotRenewed::Later(format!("{other}: {}", other.cause())),
        })?;
        std::fs::rename(next, self.saved.token_file()).map_err(later)?;
        Ok(pause_for(&details))
    }

    /// Asks for the members unless the heartbeats have named them. Returns whether the token is refused, as
    /// after a suspension of the machine or a restore of the cluster.
    async fn follow(&self, client: &Client, members: Option<Vec<String>>) -> bool {
        let Some(members) = members else {
            let followed = self.saved.follow_once(client).await;
            return followed.is_err_and(|error| error.code() == Some(ProblemCode::Unauthenticated));
        };
        self.saved.follow_named(client, &members).await;
        false
    }

    /// Follows the members and renews the token, first after `pause`. It never ends.
    pub(crate) async fn maintain(self, client: Client, mut pause: Duration) {
        let mut renewed_at = Instant::now();
        let mut was_revoked = false;
        let mut named = client.watch_members();
        loop {
            let until_renewal = pause.saturating_sub(renewed_at.elapsed());
            let next_check = until_renewal.clamp(FOLLOW_INTERVAL / 6, FOLLOW_INTERVAL);
            let _nothing_has_changed = tokio::time::timeout(next_check, named.changed()).await;
            let members = named.borrow_and_update().clone();
            let is_refused = self.follow(&client, members).await;
            if !is_refused && renewed_at.elapsed() < pause {
                continue;
            }
            let renewed = self.renew(&client).await;
            let is_revoked = matches!(renewed, Err(NotRenewed::Revoked(_)));
            renewed_at = Instant::now();
            pause = match renewed {
                Ok(pause) => pause,
                Err(NotRenewed::Revoked(cause)) => {
                    if !was_revoked {
                        error!("{cause}");
                    }
                    FOLLOW_INTERVAL
                }
                Err(NotRenewed::Later(cause)) => {
                    warn!(cause, "the token is not renewed yet");
                    FOLLOW_INTERVAL
                }
            };
            was_revoked = is_revoked;
        }
    }
}

/// By the servers' clock alone, because this machine's may differ.
fn pause_for(token: &TokenDetails) -> Duration {
    let life_ms =
        token.expires_at.map_or(u64::MAX, |end| end.unix_ms.saturating_sub(token.created_at.unix_ms));
    Duration::from_millis(life_ms) / RENEW_AFTER_ONE_IN
}

/// The addresses of `--servers`, unless they name one of `members`: such a worker follows the others too.
fn fixed_servers(members: &[String], context: &Context) -> Result<Option<Vec<String>>, Failure> {
    let named = super::named_addresses(context)?;
    let follows = named.is_empty() || named.iter().any(|address| members.contains(address));
    Ok((!follows).then_some(named))
}

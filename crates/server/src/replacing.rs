//! `--replace OLD_ID`: automatic replacement of a lost member by a newly joined server.
//!
//! - The server retries through the ordinary API until it succeeds, and may be restarted at any point.
//! - Each obstacle is logged once, not on every retry.
//! - The leader arbitrates, so only one of two candidates wins.
//! - If the leader refuses for good, the server gives up. Otherwise a member that restarts later could lose
//!   its place to a waiting candidate.
//! - The old member is removed before the new one can vote only if both have the same address, because
//!   addresses are unique in a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::{AddMember, Member, MemberChanged, MemberRole, MemberState};
use slotkeeper_base::logging;
use slotkeeper_client::{Client, ClientError};

use crate::config::ConfigError;
use crate::exit::ServerError;

/// The pause between attempts.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The lost member to replace.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    old_id: u64,
    /// Whether this server removed the old voter, and so owns the vacancy. The voter count cannot tell,
    /// because two lost members may leave two vacancies.
    is_vacated: Arc<AtomicBool>,
    /// How many voters there were when this server asked for the removal.
    voters_before: Arc<AtomicUsize>,
}

impl Place {
    /// Targets member `old_id`, which may not be removed yet.
    pub(crate) fn of(old_id: u64) -> Self {
        Self { old_id, is_vacated: Arc::default(), voters_before: Arc::default() }
    }
}

/// The replacement of a lost member by this server.
pub(crate) struct Replacement {
    client: Client,
    new_id: u64,
    place: Place,
}

impl Replacement {
    /// Prepares member `new_id` to replace the old member.
    ///
    /// # Errors
    /// The two ids are equal.
    pub(crate) fn new(client: Client, new_id: u64, place: Place) -> Result<Self, ServerError> {
        if new_id == place.old_id {
            let problem = format!("this server is member {new_id} itself");
            return Err(ConfigError::Option { option: "--replace", problem }.into());
        }
        Ok(Self { client, new_id, place })
    }

    async fn take_place(&self) -> Result<MemberChanged, ClientError> {
        if self.place.is_vacated.load(Ordering::Relaxed) {
            self.client.promote_member(self.new_id).await
        } else {
            self.client.replace_member(self.new_id, self.place.old_id).await
        }
    }

    /// Retries until the replacement succeeds or is refused for good.
    pub(crate) async fn run(self) {
        let (mut known, old_id) = (String::new(), self.place.old_id);
        while let Err(error) = self.take_place().await {
            if error.code() == Some(ProblemCode::PlaceTaken) {
                logging::error!(reason = %sentence(&error), new = self.new_id, old = old_id,
                    "this server does not take the place and stays a learner; stop it, or start it again with the right --replace");
                return;
            }
            let reason = sentence(&error);
            if reason != known {
                logging::warn!(%reason, old = old_id, "the old member is not replaced yet; this server goes on trying");
                known = reason;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        logging::info!(node = self.new_id, old = old_id, "this server has replaced the old member");
    }
}

/// Formats an error with its cause.
pub(crate) fn sentence(error: &ClientError) -> String {
    let cause = error.cause();
    if cause.is_empty() { error.to_string() } else { format!("{error}: {cause}") }
}

/// Removes the old member before the new one joins, if it is gone and both have an address in common.
///
/// # Errors
/// A sentence for the operator.
pub(crate) async fn make_way(client: &Client, place: &Place, new: &AddMember) -> Result<(), String> {
    let old_id = place.old_id;
    let members = client.cluster().await.map_err(|error| sentence(&error))?.members;
    let has_address = |old: &Member| {
        old.node_id == old_id && (old.api_addr == new.api_addr || old.peer_addr == new.peer_addr)
    };
    let voters = members.iter().filter(|member| member.role == MemberRole::Voter).count();
    let Some(old) = members.into_iter().find(has_address) else {
        // If one voter is missing since this server asked, its removal succeeded and the response was lost.
        // Otherwise another server has replaced the member.
        if voters + 1 == place.voters_before.load(Ordering::Relaxed) {
            place.is_vacated.store(true, Ordering::Relaxed);
        }
        return Ok(());
    };
    if old.state != MemberState::Unreachable {
        return Err(format!("member {old_id} has an address of this server and answers; stop it first"));
    }
    let is_voter = old.role == MemberRole::Voter;
    place.voters_before.store(if is_voter { voters } else { 0 }, Ordering::Relaxed);
    client.remove_member(old_id).await.map_err(|error| sentence(&error))?;
    place.is_vacated.store(is_voter, Ordering::Relaxed);
    logging::info!(old = old_id, "the old member had an address of this server and is removed");
    Ok(())
}

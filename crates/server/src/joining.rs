//! Join request of a server with an empty data directory, optionally to replace an old member.
//!
//! The request uses the cluster's ordinary API and is safe to retry. The leader decides on it. While the
//! server waits, it logs the reason.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use slotkeeper_api::cluster::AddMember;
use slotkeeper_base::logging;
use slotkeeper_client::Credentials;
use slotkeeper_client::{Client, ClientDeps, ClientOptions};
use slotkeeper_raft::{Bootstrap, RequestMembership};
use tokio::sync::watch;

use crate::config::ConfigError;
use crate::deps::NodeDeps;
use crate::exit::ServerError;
use crate::invited::{InvitationOptions, finish_join};
use crate::replacing::{Place, Replacement, make_way, sentence};

/// A start that takes longer logs what it waits for.
const FIRST_WORD_AFTER: Duration = Duration::from_secs(2);
/// The interval between later messages. The cluster's responses are logged separately.
const NEXT_WORD_AFTER: Duration = Duration::from_secs(60);

/// Builds the join request to the cluster at `server`, with this node's API and peer addresses. `replace` is
/// the member to replace.
///
/// # Errors
/// `server` is not an address.
pub(crate) fn request(
    server: &str,
    (deps, credentials): (&NodeDeps, &Credentials),
    (api_addr, peer_addr): (&str, &str),
    replace: Option<Place>,
) -> Result<RequestMembership, ServerError> {
    let (clock, random) = (deps.clock.clone(), deps.random.clone());
    let client_seams = ClientDeps::new(move || clock.now(), move || random());
    let client =
        Client::with_credentials(ClientOptions::new(server.split(',')), client_seams, credentials.clone())
            .map_err(|error| ConfigError::Option { option: "--join", problem: error.to_string() })?;
    let member = AddMember { api_addr: api_addr.to_owned(), peer_addr: peer_addr.to_owned() };
    Ok(Arc::new(move || {
        let (client, member, replace) = (client.clone(), member.clone(), replace.clone());
        async move {
            if let Some(place) = replace {
                make_way(&client, &place, &member).await?;
            }
            client.add_member(&member).await.map(drop).map_err(|error| sentence(&error))
        }
        .boxed()
    }))
}

/// What is left to do for a server that has become a learner: it takes the place of a lost member, or else an
/// invited one asks for its vote.
pub(crate) fn finish(
    api_addr: &str,
    (deps, credentials): (&NodeDeps, &Credentials),
    (node_id, place): (u64, Option<Place>),
    invitations: &InvitationOptions,
) -> Result<BoxFuture<'static, ()>, ServerError> {
    let invited = invitations.ca.clone().filter(|ca| ca.0.exists());
    if place.is_none() && invited.is_none() {
        return Ok(async {}.boxed());
    }
    let clock = deps.clock.clone();
    let random = deps.random.clone();
    let client_deps = ClientDeps::new(move || clock.now(), move || random());
    // This server knows whether its own port has TLS.
    let scheme = if credentials.authorities().is_some() { "https" } else { "http" };
    let options = ClientOptions::new([format!("{scheme}://{api_addr}")]);
    let client = Client::with_credentials(options, client_deps, credentials.clone())
        .map_err(|error| ServerError::Unavailable(error.to_string()))?;
    let learner = place.is_none().then_some(node_id);
    let replacement = place.map(|place| Replacement::new(client.clone(), node_id, place)).transpose()?;
    Ok(async move {
        if let Some(replacement) = replacement {
            replacement.run().await;
        }
        if let Some(ca) = invited {
            finish_join(client, learner, ca).await;
        }
    }
    .boxed())
}

/// Wraps `bootstrap`, so that it publishes in `reason` why the cluster has not accepted this server yet.
pub(crate) fn telling(bootstrap: Bootstrap, reason: watch::Sender<String>) -> Bootstrap {
    let Bootstrap::Join(request) = bootstrap else { return bootstrap };
    Bootstrap::Join(Arc::new(move || {
        let (asked, reason) = (request(), reason.clone());
        async move {
            let answer = asked.await;
            if let Err(refusal) = &answer {
                reason
                    .send_replace(format!("this server is not taken in yet, and goes on asking: {refusal}"));
            }
            answer
        }
        .boxed()
    }))
}

/// Logs the current `reason` for the wait, first soon and then rarely, until dropped.
pub(crate) async fn log_waiting(reason: watch::Receiver<String>) -> Infallible {
    let mut pause = FIRST_WORD_AFTER;
    loop {
        tokio::time::sleep(pause).await;
        let sentence = reason.borrow().clone();
        logging::info!("{sentence}");
        pause = NEXT_WORD_AFTER;
    }
}

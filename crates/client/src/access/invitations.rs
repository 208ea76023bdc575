//! Client calls for invitations, and for the renewal of an invited worker's token.

use std::time::Instant;

use slotkeeper_api::access::invitations::{
    AcceptInvitation, CreateInvitation, InvitationAccepted, InvitationCreated, InvitationDetails,
    InvitationLine, RenewToken,
};
use slotkeeper_api::access::tokens::{TokenDetails, TokenRevoked};
use slotkeeper_base::tls::Authorities;

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientDeps, ClientError, ClientOptions, ConnectError, Credentials};

impl Client {
    /// Sends `request` to a server that has shown the CA of this invitation.
    #[doc(hidden)] // Internal.
    pub async fn accept_invitation(
        line: &InvitationLine,
        request: &AcceptInvitation,
        deadline: std::time::Duration,
    ) -> Result<InvitationAccepted, ConnectError> {
        let credentials = Credentials::default().with_authorities(Authorities::pinned(line.fingerprint));
        let options = ClientOptions::new(&line.servers).with_deadline(deadline);
        let client =
            Self::with_credentials(options, ClientDeps::new(Instant::now, rand::random), credentials)?;
        let target = Target::new(&["v1", "invitations", &line.secret.token_id(), "accept"])?;
        Ok(client.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await?)
    }

    /// Creates an invitation.
    pub async fn invite(&self, request: &CreateInvitation) -> Result<InvitationCreated, ClientError> {
        self.call(
            Request::new(Method::Post, Target::new(&["v1", "invitations"])?).with_body(request)?.unkeyed(),
        )
        .await
    }

    /// All invitations.
    pub async fn all_invitations(&self) -> Result<Vec<InvitationDetails>, ClientError> {
        self.all_pages("invitations", None).await
    }

    /// Revokes an invitation.
    pub async fn revoke_invitation(&self, id: &str) -> Result<InvitationDetails, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "invitations", id])?).unkeyed()).await
    }

    #[doc(hidden)] // Internal.
    pub async fn renew_token(&self, id: &str, request: &RenewToken) -> Result<TokenDetails, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "token"])?;
        self.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await
    }

    /// Revokes this client's token.
    pub async fn revoke_own_token(&self) -> Result<TokenRevoked, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "whoami"])?).unkeyed()).await
    }
}

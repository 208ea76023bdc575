//! The commands for people, invitations, tokens and certificates.

pub(super) mod invitations;
pub(super) mod sso;
pub(super) mod tls;
pub(super) mod tokens;
pub(super) mod users;

//! The commands for people, invitations, tokens and certificates.

pub(crate) mod invitations;
pub(crate) mod sso;
pub(crate) mod tls;
pub(crate) mod tokens;
pub(crate) mod users;

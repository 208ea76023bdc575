//! The commands for invitations, tokens and certificates.

pub(super) mod invitations;
pub(super) mod tls;
pub(super) mod tokens;

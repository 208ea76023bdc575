//! Applies the commands for people, invitations, tokens and single sign-on.

pub(super) mod credentials;
pub(super) mod people;
pub(super) mod sso;
pub(super) mod tokens;

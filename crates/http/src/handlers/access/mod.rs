//! The handlers for people, invitations, tokens and single sign-on.

pub mod invitations;
pub(super) mod sso;
pub(super) mod sso_device;
pub mod tokens;
pub mod users;

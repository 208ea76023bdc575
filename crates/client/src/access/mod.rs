//! Client calls for people, invitations, tokens and single sign-on.

pub mod contexts;
pub(crate) mod credentials;
pub(crate) mod invitations;
pub mod saved;
pub(crate) mod sso;
pub(crate) mod tokens;
pub(crate) mod users;

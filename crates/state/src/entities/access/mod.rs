//! The entities for people, invitations, tokens and single sign-on.

pub(crate) mod credentials;
pub mod people;
pub mod sso;
pub mod token;

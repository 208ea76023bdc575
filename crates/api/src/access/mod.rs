//! JSON types for people, invitations, tokens and single sign-on.

pub mod hidden;
pub mod invitations;
pub mod sso;
pub mod tokens;
pub mod users;

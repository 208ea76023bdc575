//! Request parsing: bodies, parameters, idempotency keys and pagination.

pub(crate) mod body;
pub(crate) mod extract;
pub(crate) mod idempotency;
pub(crate) mod pagination;
pub(crate) mod trace;

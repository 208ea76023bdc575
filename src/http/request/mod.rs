//! Request parsing: bodies, parameters, idempotency keys and pagination.

pub(crate) mod batch;
pub(crate) mod body;
pub(crate) mod convert;
pub(crate) mod devices;
pub(crate) mod extract;
pub(crate) mod idempotency;
pub(crate) mod pagination;
pub(super) mod terms;
pub(crate) mod trace;

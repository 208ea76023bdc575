//! How a call reaches a server. `call` is the retry loop, built on `attempt`, `servers` and `leader`.

pub(crate) mod attempt;
pub(crate) mod call;
pub(crate) mod connections;
pub(crate) mod keys;
pub(crate) mod leader;
pub(crate) mod local_address;
pub(crate) mod metadata;
pub(crate) mod names;
pub(crate) mod pipelined;
pub(crate) mod pipelining;
pub(crate) mod request;
pub(crate) mod retries;
pub(crate) mod servers;
pub(crate) mod transfer;
pub(crate) mod tunnel;

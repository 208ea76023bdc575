//! The peer protocol: Raft RPCs over TCP.
//!
//! - `transport` is the byte stream and `connection` the framing. `messages` and `wire` are the wire types.
//! - `dialer` opens connections, with host names from `slotkeeper_base::dns`.
//! - `network` adapts openraft to the sending side, `client` and `append_stream`.
//! - `server` accepts connections and dispatches to `append_receiver` and `heartbeat_receiver`.
//! - `match_index`, `log_retention` and `peer_streams` track the state of each peer.

pub(crate) mod append_receiver;
pub(crate) mod append_stream;
pub mod client;
pub mod connection;
pub(crate) mod counters;
pub(crate) mod dialer;
pub(crate) mod handshake_limit;
pub(crate) mod heartbeat_receiver;
pub(crate) mod log_retention;
pub(crate) mod match_index;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod peer_streams;
pub(crate) mod receiver_context;
pub mod server;
mod tls;
pub(crate) mod transport;
pub(crate) mod wire;

//! The peer protocol: messages, connections, and the client and server sides.

pub(crate) mod append_receiver;
pub(crate) mod append_stream;
pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod counters;
pub(crate) mod handshake_limit;
pub(crate) mod heartbeat_acks;
pub(crate) mod heartbeat_receiver;
pub(crate) mod log_retention;
pub(crate) mod match_index;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod peer_streams;
pub(crate) mod server;
pub(crate) mod transport;

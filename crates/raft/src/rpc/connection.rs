//! Message framing on a peer connection: length-prefixed, checksummed messages in order.
//!
//! A truncated, corrupt or oversized message ends the connection.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, SinkExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotkeeper_state::codec::{self, CodecError};
use thiserror::Error;
use tokio::io::AsyncWriteExt as _;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::messages::{ANSWER_FORMAT, Addresses, Envelope, REQUEST_FORMAT, Reply, Request};
use super::transport::BoxedStream;
use crate::store::OBJECT_BYTES_MAX;

/// Bytes of one message: a full batch of entries or one piece of a snapshot, with room.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// Bytes that may wait in the write buffer before a writer has to wait.
const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// A message of this size is not copied into the write buffer first.
const DIRECT_BYTES_MIN: usize = 256 << 10;

pub(crate) type Frames = Framed<BoxedStream, LengthDelimitedCodec>;

/// Why a connection is at an end.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ConnectionError {
    /// The other side has closed it.
    #[error("the connection was closed")]
    Closed,
    /// It broke, or a message was longer than allowed.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// A message can not be read.
    #[error("a message can not be read: {0}")]
    Unreadable(CodecError),
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

/// A connection, from either side.
pub(crate) struct Connection {
    pub(crate) frames: Frames,
}

impl Connection {
    pub(crate) fn new(stream: BoxedStream) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .little_endian()
            .length_field_type::<u32>()
            .max_frame_length(MESSAGE_BYTES_MAX)
            .new_codec();
        let mut frames = Framed::new(stream, codec);
        frames.set_backpressure_boundary(WRITE_BUFFER_BYTES);
        Self { frames }
    }

    /// Only for a peer that has been identified as a member.
    pub(crate) fn allow_objects(&mut self) {
        self.frames.codec_mut().set_max_frame_length(OBJECT_BYTES_MAX + MESSAGE_BYTES_MAX);
    }

    pub(crate) async fn send(&mut self, message: Bytes) -> Result<(), ConnectionError> {
        if !(DIRECT_BYTES_MIN..=self.frames.codec().max_frame_length()).contains(&message.len()) {
            return Ok(self.frames.send(message).await?);
        }

        SinkExt::<Bytes>::flush(&mut self.frames).await?;
        let length = (message.len() as u32).to_le_bytes();
        let stream = self.frames.get_mut();
        stream.write_all_buf(&mut Buf::chain(&length[..], message)).await?;
        Ok(stream.flush().await?)
    }

    /// The next request; `None` when the other side has closed.
    pub(crate) async fn next_request(&mut self) -> Result<Option<Envelope<Request>>, ConnectionError> {
        match self.frames.next().await {
            None => Ok(None),
            Some(message) => open_request(&message?).map(Some),
        }
    }

    /// The next answer.
    pub(crate) async fn next_reply(&mut self) -> Result<Reply, ConnectionError> {
        open_reply(&self.frames.next().await.ok_or(ConnectionError::Closed)??)
    }

    /// Whether the connection can carry a new request: neither closed nor with something unexpected to read.
    pub(crate) fn is_usable(&mut self) -> bool {
        self.frames.next().now_or_never().is_none()
    }
}

/// The bytes of a request.
pub(crate) fn seal_request(addresses: Addresses, body: &Request) -> Bytes {
    seal(REQUEST_FORMAT, &Envelope { addresses, body })
}

/// The bytes of an answer.
pub(crate) fn seal_reply(reply: &Reply) -> Bytes {
    seal(ANSWER_FORMAT, reply)
}

fn seal(format: codec::Format, message: &impl Serialize) -> Bytes {
    codec::seal(format, message).expect("every message has an encoded form")
}

pub(crate) fn open_request(message: &BytesMut) -> Result<Envelope<Request>, ConnectionError> {
    open(REQUEST_FORMAT, message)
}

pub(crate) fn open_reply(message: &BytesMut) -> Result<Reply, ConnectionError> {
    open(ANSWER_FORMAT, message)
}

fn open<T: DeserializeOwned>(format: codec::Format, message: &BytesMut) -> Result<T, ConnectionError> {
    codec::open(format, message).map_err(ConnectionError::Unreadable)
}

/// Whether these bytes are the content of a request or of an answer, for `chaos/fuzz/`. One that is must read
/// the same after it was sent on.
#[cfg(fuzzing)]
pub fn is_peer_message(content: &[u8]) -> bool {
    fn is<T: Serialize + DeserializeOwned>(format: codec::Format, content: &[u8]) -> bool {
        let read = |message: &Bytes| open::<T>(format, &BytesMut::from(&message[..]));
        let Ok(message) = read(&codec::seal_bytes(format, content)) else { return false };
        let sent = seal(format, &message);
        let again = read(&sent).expect("what was read can be sent on");
        assert_eq!(seal(format, &again), sent, "a message reads otherwise after it was sent on");
        true
    }
    is::<Envelope<Request>>(REQUEST_FORMAT, content) | is::<Reply>(ANSWER_FORMAT, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::messages::Endpoint;

    fn pair() -> (Connection, Connection) {
        let (left, right) = tokio::io::duplex(1 << 16);
        (Connection::new(Box::new(left)), Connection::new(Box::new(right)))
    }

    fn addresses() -> Addresses {
        let endpoint = Endpoint { node_id: 1, incarnation: uuid::Uuid::nil() };
        Addresses { cluster_id: uuid::Uuid::nil(), from: endpoint, to: endpoint }
    }

    #[tokio::test]
    async fn requests_and_answers_arrive_in_order() {
        let (mut client, mut server) = pair();
        client.send(seal_request(addresses(), &Request::Hello)).await.unwrap();
        client.send(seal_request(addresses(), &Request::Report)).await.unwrap();
        assert!(matches!(server.next_request().await.unwrap().unwrap().body, Request::Hello));
        assert!(matches!(server.next_request().await.unwrap().unwrap().body, Request::Report));
        server.send(seal_reply(&Reply::Done)).await.unwrap();
        assert!(matches!(client.next_reply().await.unwrap(), Reply::Done));
        drop(client);
        assert!(server.next_request().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_message_beyond_the_limit_ends_the_connection_unread() {
        let (mut raw, right) = tokio::io::duplex(1 << 16);
        let mut server = Connection::new(Box::new(right));
        raw.write_all(&u32::MAX.to_le_bytes()).await.unwrap();
        assert!(matches!(server.next_request().await, Err(ConnectionError::Broken(_))));
    }

    #[tokio::test]
    async fn a_damaged_message_is_named_as_such() {
        let (mut client, mut server) = pair();
        let mut message = seal_request(addresses(), &Request::Hello).to_vec();
        let last = message.len() - 1;
        message[last] ^= 1;
        client.send(message.into()).await.unwrap();
        assert!(matches!(server.next_request().await, Err(ConnectionError::Unreadable(_))));
    }

    #[tokio::test]
    async fn a_connection_with_an_unread_answer_or_without_a_peer_is_not_used_again() {
        let (mut client, mut server) = pair();
        assert!(client.is_usable());
        server.send(seal_reply(&Reply::Done)).await.unwrap();
        assert!(!client.is_usable());
        let (mut client, server) = pair();
        drop(server);
        assert!(!client.is_usable());
    }
}

//! Transparent stream wrapper that reports reads, writes and write stalls to `connection.rs`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::either::Either;

use super::connection::Activity;
use super::socket::Socket;

/// A stream that records its activity.
#[derive(Debug)]
pub(crate) struct ActivityStream<S> {
    /// Bytes that were already read and recorded, and that the next read returns again.
    unread: Vec<u8>,
    stream: S,
    activity: Arc<Activity>,
    is_flushing: bool,
}

impl<S> ActivityStream<S> {
    pub(crate) fn new(stream: S, activity: Arc<Activity>) -> Self {
        Self { unread: Vec::new(), stream, activity, is_flushing: false }
    }

    /// Prepends `unread` to the stream's input.
    #[must_use]
    pub(crate) fn with_unread(self, unread: Vec<u8>) -> Self {
        Self { unread, ..self }
    }

    fn noticed<T>(&self, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        match &written {
            Poll::Ready(_) => self.activity.wrote(),
            Poll::Pending => self.activity.could_not_write(),
        }
        written
    }
}

impl ActivityStream<Socket> {
    /// Resolves when the stream is probably readable. It makes no system call.
    pub(crate) async fn wait_for_input(&self) {
        match &self.stream {
            Either::Left(plain) => drop(plain.readable().await),
            // It may hold decrypted bytes while its socket has none.
            Either::Right(secure) if !secure.get_ref().1.wants_read() => {}
            Either::Right(secure) => drop(secure.get_ref().0.readable().await),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ActivityStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread[..count]);
            self.unread.drain(..count);
            if self.unread.is_empty() {
                self.unread = Vec::new();
            }
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let read = &buf.filled()[before..];
        if !read.is_empty() {
            self.activity.read(read);
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ActivityStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.noticed(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        // TLS buffers what is written, so a client that takes nothing shows here.
        let was_blocked = std::mem::replace(&mut self.is_flushing, flushed.is_pending());
        if was_blocked || self.is_flushing { self.noticed(flushed) } else { flushed }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.noticed(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

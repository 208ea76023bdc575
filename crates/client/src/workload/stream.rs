//! One end of a stream of `exec` or `port-forward`, for the caller and for the agent.
//!
//! A sender needs credit for its data. So each end can always read its connection, and signals, pings and a
//! break get through while a slow reader holds the data back.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use slotkeeper_api::workload::relay::ANSWER_TIMEOUT;
use slotkeeper_api::workload::streams::{
    Control, DATA_BYTES_MAX, ExecRequest, ForwardRequest, Frame, PING_INTERVAL, SILENCE_MAX, StreamEnd,
    frame_codec,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::error::{ClientError, Failure};
use crate::transport::attempt::Upgraded;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// The credit with which each direction starts.
const WINDOW_BYTES: usize = 2 << 20;
/// What a frame costs beside its content, so that small frames take bounded memory too.
const FRAME_COST: usize = 64;
const CONTROLS_MAX: usize = 64;
const BROKEN: &str = "the connection to the server has broken";

type Connection = Framed<Upgraded, LengthDelimitedCodec>;

/// Dropping it closes the connection.
pub struct Stream {
    pub sender: Sender,
    pub receiver: Receiver,
    /// `Start`, `Resize` and `Signal`, which overtake the data.
    pub controls: mpsc::Receiver<Control>,
    /// Cancelled when the connection has ended. The receiver may still have frames.
    pub closed: CancellationToken,
    _driver: AbortOnDropHandle<()>,
}

#[derive(Clone)]
pub struct Sender {
    frames: mpsc::UnboundedSender<Frame>,
    credit: Arc<Semaphore>,
}

pub struct Receiver {
    frames: mpsc::UnboundedReceiver<Frame>,
    sender: Sender,
    /// The cost of the frames that the other end has no credit for yet.
    held: Arc<AtomicUsize>,
    /// The part of `held` that was taken from `frames`.
    taken: usize,
}

fn cost(frame: &Frame) -> usize {
    match frame {
        Frame::Data(bytes) | Frame::Stderr(bytes) => bytes.len() + FRAME_COST,
        Frame::Control(_) => FRAME_COST,
    }
}

impl Sender {
    /// A closed connection shows in `closed` and in the receiver.
    pub fn control(&self, control: Control) {
        let _ = self.frames.send(Frame::Control(control));
    }

    /// Waits for credit. `frame` has at most [`DATA_BYTES_MAX`].
    pub async fn send(&self, frame: Frame) {
        if let Ok(credit) = self.credit.acquire_many(u32::try_from(cost(&frame)).unwrap_or(u32::MAX)).await {
            credit.forget();
            let _ = self.frames.send(frame);
        }
    }

    /// Sends all that `source` has, and then `Eof`.
    pub async fn send_all(&self, mut source: impl AsyncRead + Unpin) -> std::io::Result<()> {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(DATA_BYTES_MAX / 2);
            if (&mut source).take(DATA_BYTES_MAX as u64).read_buf(&mut buffer).await? == 0 {
                self.control(Control::Eof);
                return Ok(());
            }
            self.send(Frame::Data(buffer.split().freeze())).await;
        }
    }
}

impl Receiver {
    /// The next `Data`, `Stderr` or `Eof`, or how the stream has ended.
    pub async fn next(&mut self) -> Result<Frame, StreamEnd> {
        if self.taken >= WINDOW_BYTES / 4 {
            let taken = std::mem::take(&mut self.taken);
            self.held.fetch_sub(taken, Ordering::Relaxed);
            self.sender.control(Control::Credit(u32::try_from(taken).unwrap_or(u32::MAX)));
        }
        match self.frames.recv().await {
            Some(Frame::Control(Control::End(end))) => Err(end),
            Some(eof @ Frame::Control(_)) => Ok(eof),
            Some(frame) => {
                self.taken += cost(&frame);
                Ok(frame)
            }
            None => Err(StreamEnd::failed(BROKEN)),
        }
    }

    /// Writes the data up to `Eof`, and shuts `sink` down. Returns how the stream ended, if that came first.
    pub async fn write_all(
        &mut self,
        mut sink: impl AsyncWrite + Unpin,
    ) -> std::io::Result<Option<StreamEnd>> {
        loop {
            match self.next().await {
                Ok(Frame::Data(bytes) | Frame::Stderr(bytes)) => {
                    sink.write_all(&bytes).await?;
                    // A TLS connection may hold bytes back.
                    sink.flush().await?;
                }
                Ok(Frame::Control(_)) => return sink.shutdown().await.map(|()| None),
                Err(end) => return Ok(Some(end)),
            }
        }
    }
}

impl Stream {
    fn started(self) -> Self {
        self.sender.control(Control::Start);
        self
    }

    fn over(connection: Upgraded) -> Self {
        let (outgoing, to_send) = mpsc::unbounded_channel();
        let (incoming, frames) = mpsc::unbounded_channel();
        let (urgent, controls) = mpsc::channel(CONTROLS_MAX);
        let sender = Sender { frames: outgoing, credit: Arc::new(Semaphore::new(WINDOW_BYTES)) };
        let receiver = Receiver { frames, sender: sender.clone(), held: Arc::default(), taken: 0 };
        let inbox =
            Inbox { incoming, urgent, credit: Arc::clone(&sender.credit), held: Arc::clone(&receiver.held) };
        let closed = CancellationToken::new();
        let guard = closed.clone().drop_guard();
        let (sink, source) = Framed::new(connection, frame_codec()).split();
        let drive = async move {
            // After a failed write, the frames that have arrived are still read.
            let write = write(sink, to_send).then(|_| std::future::pending::<()>());
            tokio::select! { () = write => {}, () = inbox.read(source) => {} }
            drop(guard);
        };
        Self {
            sender,
            receiver,
            controls,
            closed,
            _driver: AbortOnDropHandle::new(tokio::spawn(drive.boxed())),
        }
    }
}

async fn write(
    mut sink: futures::stream::SplitSink<Connection, Bytes>,
    mut frames: mpsc::UnboundedReceiver<Frame>,
) -> std::io::Result<()> {
    while let Some(frame) =
        timeout(PING_INTERVAL, frames.recv()).await.unwrap_or(Some(Frame::Control(Control::Ping)))
    {
        sink.send(frame.encode()).await?;
    }
    Ok(())
}

/// Where the frames of the other end go.
struct Inbox {
    incoming: mpsc::UnboundedSender<Frame>,
    urgent: mpsc::Sender<Control>,
    credit: Arc<Semaphore>,
    held: Arc<AtomicUsize>,
}

impl Inbox {
    /// Returns at the last frame, at a break, or if the other end sends without credit.
    async fn read(self, mut source: futures::stream::SplitStream<Connection>) {
        let mut has_eof = false;
        while let Ok(Some(Ok(bytes))) = timeout(SILENCE_MAX, source.next()).await {
            // A copy, because a slice would keep the whole read buffer.
            let Some(frame) = Frame::decode(&Bytes::copy_from_slice(&bytes)) else { continue };
            match frame {
                Frame::Control(Control::Ping) => {}
                Frame::Control(Control::Credit(bytes)) => {
                    let room = WINDOW_BYTES.saturating_sub(self.credit.available_permits());
                    self.credit.add_permits(room.min(bytes as usize));
                }
                Frame::Control(Control::End(_)) => return drop(self.incoming.send(frame)),
                Frame::Control(Control::Eof) if std::mem::replace(&mut has_eof, true) => {}
                Frame::Control(Control::Eof) => drop(self.incoming.send(frame)),
                Frame::Control(control) => drop(self.urgent.try_send(control)),
                _ if self.held.fetch_add(cost(&frame), Ordering::Relaxed) > WINDOW_BYTES => return,
                _ => drop(self.incoming.send(frame)),
            }
        }
    }
}

impl Client {
    async fn upgraded(&self, request: Request) -> Result<Stream, ClientError> {
        let answer =
            self.raw_call(Request { upgrades: true, ..request.unkeyed().waiting(ANSWER_TIMEOUT) }).await?;
        let (server, status) = (answer.server, answer.status);
        let problem = "the connection was not upgraded to a stream".to_owned();
        answer.connection.map(Stream::over).ok_or(ClientError::Unreadable(Failure::Foreign {
            server,
            status,
            problem,
        }))
    }

    #[doc(hidden)] // Internal.
    pub async fn exec(&self, job_id: &str, request: &ExecRequest) -> Result<Stream, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "exec"])?;
        self.upgraded(Request::new(Method::Post, target).with_body(request)?).await.map(Stream::started)
    }

    /// The agent does not connect to the port yet.
    #[doc(hidden)] // Internal.
    pub async fn prepare_forward(
        &self,
        job_id: &str,
        request: &ForwardRequest,
    ) -> Result<Stream, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "port-forward"])?;
        self.upgraded(Request::new(Method::Post, target).with_body(request)?).await
    }

    #[doc(hidden)] // Internal.
    pub async fn forward_port(&self, job_id: &str, request: &ForwardRequest) -> Result<Stream, ClientError> {
        self.prepare_forward(job_id, request).await.map(Stream::started)
    }

    /// One HTTP connection to the leading JobManager of a Flink cluster.
    #[doc(hidden)] // Internal.
    pub async fn connect_flink_ui(&self, name: &str) -> Result<Stream, ClientError> {
        let target = Target::new(&["v1", "flink", name, "ui"])?;
        self.upgraded(Request::new(Method::Post, target)).await.map(Stream::started)
    }

    /// The agent's end.
    #[doc(hidden)] // Internal.
    pub async fn connect_stream(&self, id: &str, stream_id: uuid::Uuid) -> Result<Stream, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "streams", &stream_id.to_string()])?;
        self.upgraded(Request::new(Method::Post, target)).await
    }
}

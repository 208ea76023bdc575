//! Joins the connection of a caller with that of an agent, or with one to the leader.
//!
//! Joined connections need no leadership, so they outlast a leader change while their servers run.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header, request};
use axum::response::Response;
use futures::stream::{SplitSink, SplitStream};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use slotkeeper_api::workload::streams::{
    Control, Frame, SILENCE_MAX, STREAM_PROTOCOL, StreamEnd, frame_codec,
};
use slotkeeper_base::sync::locked;
use slotkeeper_state::TaskManagerId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use uuid::Uuid;

use crate::App;
use crate::response::error::Refusal;

/// How long a caller has to read why its stream ends.
const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(2);

type Connection = Framed<TokioIo<Upgraded>, LengthDelimitedCodec>;

/// The connection of a request that asks for a stream. It is usable after the response.
pub(crate) struct Upgrade(pub(crate) OnUpgrade);

impl Upgrade {
    pub(crate) fn requested_by(head: &request::Parts) -> Option<Self> {
        let is_asked = head.headers.get(header::UPGRADE).is_some_and(|value| value == STREAM_PROTOCOL);
        if is_asked { head.extensions.get::<OnUpgrade>().cloned().map(Self) } else { None }
    }

    pub(crate) fn add_headers(headers: &mut HeaderMap) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static(STREAM_PROTOCOL));
    }

    pub(crate) fn response() -> Response {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        Self::add_headers(response.headers_mut());
        response
    }

    async fn connection(self) -> Option<Connection> {
        let upgraded = timeout(SILENCE_MAX, self.0).await.ok()?.ok()?;
        Some(Framed::new(TokioIo::new(upgraded), frame_codec()))
    }
}

impl FromRequestParts<App> for Upgrade {
    type Rejection = Refusal;

    async fn from_request_parts(head: &mut request::Parts, _app: &App) -> Result<Self, Refusal> {
        let problem =
            || format!("a stream needs HTTP/1.1 and `Upgrade: {STREAM_PROTOCOL}`, also through a proxy");
        Self::requested_by(head).ok_or_else(|| Refusal::invalid("upgrade", problem()))
    }
}

/// The streams that wait for their agents.
#[derive(Default)]
pub struct Streams(Mutex<BTreeMap<(TaskManagerId, Uuid), oneshot::Sender<Upgrade>>>);

impl Streams {
    fn waiting(&self) -> MutexGuard<'_, BTreeMap<(TaskManagerId, Uuid), oneshot::Sender<Upgrade>>> {
        locked(&self.0)
    }

    /// A new id, under which `agent` can connect once.
    pub(crate) fn expect(&self, agent: &TaskManagerId) -> (Uuid, oneshot::Receiver<Upgrade>) {
        let id = Uuid::new_v4();
        let (sender, connected) = oneshot::channel();
        let mut waiting = self.waiting();
        waiting.retain(|_, caller| !caller.is_closed());
        waiting.insert((agent.clone(), id), sender);
        (id, connected)
    }

    /// Returns whether a caller waits for it.
    pub(crate) fn connect(&self, agent: TaskManagerId, id: Uuid, upgrade: Upgrade) -> bool {
        self.waiting().remove(&(agent, id)).is_some_and(|caller| caller.send(upgrade).is_ok())
    }
}

/// If the leader has opened a stream for a forwarded request, joins it with the caller.
pub(crate) fn pass_on(app: &App, head: &request::Parts, mut response: Response) -> Response {
    if let Some((caller, leader)) = Upgrade::requested_by(head).zip(response.extensions_mut().remove()) {
        let app = app.clone();
        tokio::spawn(
            async move { join(&app, caller, Upgrade(leader), std::future::pending()).await }.boxed(),
        );
        Upgrade::add_headers(response.headers_mut());
    }
    response
}

/// Passes frames both ways, until a side ends, this server stops, or `cut` gives a cause.
pub(crate) async fn join(
    app: &App,
    caller: Upgrade,
    other: Upgrade,
    cut: impl Future<Output = &'static str>,
) {
    let (Some(caller), Some(other)) = tokio::join!(caller.connection(), other.connection()) else { return };
    let (mut to_caller, mut from_caller) = caller.split();
    let (mut to_other, mut from_other) = other.split();
    let cause = tokio::select! {
        _ = pass(&mut from_caller, &mut to_other) => "the connection behind the server has broken",
        _ = pass(&mut from_other, &mut to_caller) => "the connection behind the server has broken",
        () = app.stopping.cancelled() => "the server is stopping",
        cause = cut => cause,
    };
    drop((to_other, from_other));
    // A caller that has got the agent's own last frame ignores this one.
    let last = async {
        to_caller.send(Frame::Control(Control::End(StreamEnd::failed(cause))).encode()).await?;
        // Closing with unread input would reset the connection, and discard what the caller has not read.
        while from_caller.next().await.transpose()?.is_some() {}
        io::Result::Ok(())
    };
    let _gone_or_late = timeout(LAST_FRAME_TIMEOUT, last).await;
}

/// Both ends always read, because they limit each other by credit. So a write that waits long has failed.
async fn pass(
    from: &mut SplitStream<Connection>,
    to: &mut SplitSink<Connection, bytes::Bytes>,
) -> io::Result<()> {
    while let Some(frame) = timeout(SILENCE_MAX, from.next()).await? {
        timeout(SILENCE_MAX, to.send(frame?.freeze())).await??;
    }
    Ok(())
}

//! A channel of messages between a command and the `node` of a slot, which outlasts its connections.
//!
//! Within a slot it is a Unix socket. To another slot it goes through `exec`, whose stream ends with a leader
//! or an agent. So each end keeps its messages until they are acknowledged, and sends them again on the next
//! connection. A packet is a line of JSON.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_api::workload::streams::ExecRequest;
use slotkeeper_base::backoff::Backoff;
use slotkeeper_client::Client;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, spawn_local};
use tokio_util::codec::{Framed, LinesCodec};

use crate::SlurmError;
use crate::protocol::Message;
use crate::{Host, node_folder, refused, variable};
use slotkeeper_agent::with_socket;

const SOCKET: &str = "socket";
const LINE_BYTES_MAX: usize = 8 << 20;
/// Messages that are sent and not acknowledged. With more, the tasks' output waits.
const WINDOW: usize = 64;
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A node takes a command for dead if it stays away for so many seconds in which the cluster answers.
const ABSENCE_SECONDS_MAX: u32 = 30;
/// Failed connections before the user is told.
const SILENT_TRIES: u32 = 20;

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}
type Connection = Framed<Box<dyn Socket>, LinesCodec>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Packet {
    /// The first line of a connection. A link within the slot has no id, and only one connection.
    Open {
        id: Option<u64>,
        is_new: bool,
    },
    Numbered(u64, Message),
    /// How many messages have arrived.
    Received(u64),
    Close,
}

fn line(packet: &Packet) -> String {
    serde_json::to_string(packet).expect("it is plain data")
}

fn framed(socket: impl Socket + 'static) -> Connection {
    Framed::new(Box::new(socket), LinesCodec::new_with_max_length(LINE_BYTES_MAX))
}

pub struct Link {
    /// A message to an ended link is dropped. `incoming` shows that end.
    pub outgoing: mpsc::Sender<Message>,
    pub incoming: mpsc::Receiver<Message>,
    driver: JoinHandle<()>,
}

/// The state that outlasts a connection.
struct End {
    outgoing: mpsc::Receiver<Message>,
    incoming: mpsc::Sender<Message>,
    unacknowledged: RefCell<VecDeque<(u64, String)>>,
    sent: u64,
    received: Cell<u64>,
    has_heard: Cell<bool>,
}

impl End {
    /// Returns whether the link is closed. Otherwise only the connection has broken.
    async fn serve(&mut self, connection: Connection) -> bool {
        let Self { outgoing, incoming, unacknowledged, sent, received, has_heard } = self;
        let (mut sink, mut source) = connection.split::<String>();
        let changed = Notify::new();
        let read = async {
            while let Some(Ok(text)) = source.next().await {
                match serde_json::from_str(&text) {
                    Ok(Packet::Numbered(number, message)) if number == received.get() => {
                        let _the_reader_has_gone = incoming.send(message).await;
                        received.set(number + 1);
                    }
                    Ok(Packet::Numbered(..)) => {}
                    Ok(Packet::Received(count)) => {
                        unacknowledged.borrow_mut().retain(|(number, _)| *number >= count)
                    }
                    Ok(Packet::Close) => return true,
                    Ok(Packet::Open { .. }) | Err(_) => return false,
                }
                has_heard.set(true);
                changed.notify_one();
            }
            false
        };
        let write = async {
            let again = unacknowledged.borrow().clone();
            for (_, text) in again {
                sink.send(text).await.ok()?;
            }
            let mut reported = None;
            let mut is_closing = false;
            loop {
                if reported.replace(received.get()) != Some(received.get()) {
                    sink.send(line(&Packet::Received(received.get()))).await.ok()?;
                }
                let open = unacknowledged.borrow().len();
                if is_closing && open == 0 {
                    return sink.send(line(&Packet::Close)).await.ok();
                }
                let next = tokio::select! {
                    next = outgoing.recv(), if open < WINDOW && !is_closing => next,
                    () = changed.notified() => continue,
                };
                is_closing = next.is_none();
                if let Some(message) = next {
                    let text = line(&Packet::Numbered(*sent, message));
                    unacknowledged.borrow_mut().push_back((*sent, text.clone()));
                    *sent += 1;
                    sink.send(text).await.ok()?;
                }
            }
        };
        // After a failed write, what has arrived is still read.
        tokio::select! { is_closed = read => is_closed, Some(()) = write => true }
    }
}

impl Link {
    fn driven_by<F: Future<Output = ()> + 'static>(drive: impl FnOnce(End) -> F) -> Self {
        let (outgoing, to_send) = mpsc::channel(4);
        let (arrived, incoming) = mpsc::channel(4);
        let end = End {
            outgoing: to_send,
            incoming: arrived,
            unacknowledged: RefCell::default(),
            sent: 0,
            received: Cell::new(0),
            has_heard: Cell::new(false),
        };
        Self { outgoing, incoming, driver: spawn_local(drive(end)) }
    }

    /// A link that ends with its one connection.
    fn over(connection: Connection) -> Self {
        Self::driven_by(|mut end| async move {
            end.serve(connection).await;
        })
    }

    /// A link to the node in one slot of a job, with its first message.
    pub async fn open<H: Host>(
        cluster: &H,
        job: &str,
        slot: u32,
        first: Message,
    ) -> Result<Self, SlurmError> {
        let is_here = variable("SLOTKEEPER_JOB_ID").as_deref() == Some(job)
            && variable("SLOTKEEPER_TASK_INDEX") == Some(slot.to_string());
        let link = if is_here {
            let mut connection = framed(connect_here()?);
            connection
                .send(line(&Packet::Open { id: None, is_new: true }))
                .await
                .map_err(io::Error::other)?;
            Self::over(connection)
        } else {
            let client = cluster.client()?.clone();
            let job = job.to_owned();
            Self::driven_by(|end| {
                dial(end, async move || connect_through(&client, &job, slot).await, H::warn)
            })
        };
        link.send(first).await;
        Ok(link)
    }

    pub async fn send(&self, message: Message) {
        let _the_link_has_ended = self.outgoing.send(message).await;
    }

    /// The next message. A refusal and the end of the link are errors.
    pub async fn answer(&mut self) -> Result<Message, SlurmError> {
        match self.incoming.recv().await {
            Some(Message::Refused(problem)) => Err(refused(problem)),
            Some(message) => Ok(message),
            None => Err(refused("the job has ended")),
        }
    }

    /// Returns when the other end has all messages, or has gone.
    pub async fn close(self) {
        let Self { outgoing, incoming, driver } = self;
        drop((outgoing, incoming));
        let _a_panic_is_printed = driver.await;
    }
}

/// Why there is no connection.
enum Obstacle {
    Passing(String),
    Lasting(String),
}

async fn dial(mut end: End, connect: impl AsyncFn() -> Result<Connection, Obstacle>, warn: fn(&str)) {
    let id = Some(rand::random());
    let mut backoff = Backoff::new(Duration::from_millis(5), PAUSE_MAX);
    let mut failures = 0;
    loop {
        match connect().await {
            Ok(mut connection) => {
                let open = line(&Packet::Open { id, is_new: !end.has_heard.get() });
                if connection.send(open).await.is_ok() && end.serve(connection).await {
                    return;
                }
            }
            Err(Obstacle::Lasting(problem)) => {
                return drop(end.incoming.send(Message::Refused(problem)).await);
            }
            Err(Obstacle::Passing(problem)) => {
                failures += 1;
                if failures == SILENT_TRIES {
                    warn(&format!("still trying to reach the job: {problem}"));
                }
            }
        }
        tokio::time::sleep(backoff.step()).await;
    }
}

/// The words for `exec` that run one of the slot's commands.
pub fn slot_command(words: &str) -> Vec<String> {
    let line = format!(r#"exec "$SLOTKEEPER_SCRATCH_DIR/slurm/program" slurm {words}"#);
    ["/bin/sh", "-c", &line].map(str::to_owned).to_vec()
}

async fn connect_through(client: &Client, job: &str, slot: u32) -> Result<Connection, Obstacle> {
    // The stream has both outputs, and the node may not have begun.
    let request = ExecRequest {
        outlasts_stop: true,
        task: Some(slot),
        command: slot_command("connect 2>/dev/null"),
        terminal: None,
    };
    let error = match client.exec(job, &request).await {
        Ok(mut stream) => {
            let (near, far) = tokio::io::duplex(64 << 10);
            spawn_local(async move {
                let (source, sink) = tokio::io::split(far);
                let send = async {
                    let _the_receiver_shows_it = stream.sender.send_all(source).await;
                    std::future::pending().await
                };
                tokio::select! { () = send => {}, _ = stream.receiver.write_all(sink) => {} }
                drop(stream);
            });
            return Ok(framed(near));
        }
        Err(error) => error,
    };
    if matches!(
        error.code(),
        Some(ProblemCode::Unauthenticated | ProblemCode::Forbidden | ProblemCode::UnknownJob)
    ) {
        return Err(Obstacle::Lasting(error.to_string()));
    }
    match client.all_batch_tasks(job, Some(BatchStatus::Running)).await {
        Ok(running) if running.iter().all(|task| task.index != slot) => {
            Err(Obstacle::Lasting(format!("job {job} no longer runs")))
        }
        _ => Err(Obstacle::Passing(error.to_string())),
    }
}

fn connect_here() -> io::Result<UnixStream> {
    let folder = node_folder().ok_or_else(|| io::Error::other("this process runs in no job"))?;
    let socket = with_socket(&folder, Path::new(SOCKET), std::os::unix::net::UnixStream::connect)?;
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

/// `slotkeeper slurm connect`: the far end of a link through `exec`.
pub async fn connect_standard_streams() -> Result<ExitCode, SlurmError> {
    // A stop signals every process of the slot, and the tasks still write while they save.
    let _ignored = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let (mut source, mut sink) = connect_here()?.into_split();
    spawn_local(async move { tokio::io::copy(&mut tokio::io::stdin(), &mut sink).await });
    tokio::io::copy(&mut source, &mut tokio::io::stdout()).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns when the cluster has answered for a while. During an outage, a command cannot come back.
pub(crate) async fn wait_for_absent(cluster: &impl Host) {
    let job = variable("SLOTKEEPER_JOB_ID").unwrap_or_default();
    let mut seconds = 0;
    while seconds < ABSENCE_SECONDS_MAX {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let answers = match cluster.client() {
            Ok(client) => client.job(&job).await.err().is_none_or(|error| error.code().is_some()),
            Err(_) => true,
        };
        seconds = if answers { seconds + 1 } else { 0 };
    }
}

/// Where the later connections of each link go. `None` once it has ended, so that it cannot begin again.
type Links = RefCell<BTreeMap<u64, Option<mpsc::UnboundedSender<Connection>>>>;

/// Accepts links until the process ends.
pub(crate) fn listen(folder: &Path, cluster: impl Host, on_link: impl Fn(Link) + 'static) -> io::Result<()> {
    let listener = with_socket(folder, Path::new(SOCKET), UnixListener::bind)?;
    let links = Rc::new(Links::default());
    let on_link = Rc::new(on_link);
    spawn_local(async move {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(PAUSE_MAX).await;
                continue;
            };
            let accepted = accept(framed(socket), Rc::clone(&links), cluster.clone());
            let on_link = Rc::clone(&on_link);
            spawn_local(async move { accepted.await.map(&*on_link) });
        }
    });
    Ok(())
}

/// Returns the link, if it is a new one.
async fn accept(mut connection: Connection, links: Rc<Links>, cluster: impl Host) -> Option<Link> {
    let Packet::Open { id, is_new } = serde_json::from_str(&connection.next().await?.ok()?).ok()? else {
        return None;
    };
    let Some(id) = id else {
        return Some(Link::over(connection));
    };
    let known = links.borrow().get(&id).cloned();
    if let Some(Some(later)) = known {
        return later.send(connection).ok().and(None);
    }
    if known.is_some() || !is_new {
        return connection.send(line(&Packet::Close)).await.ok().and(None);
    }
    let (later, mut connections) = mpsc::unbounded_channel();
    links.borrow_mut().insert(id, Some(later));
    Some(Link::driven_by(|mut end| async move {
        let mut next = Some(connection);
        while let Some(connection) = next.take() {
            next = tokio::select! {
                newer = connections.recv() => newer,
                is_closed = end.serve(connection) => tokio::select! {
                    newer = connections.recv(), if !is_closed => newer,
                    () = wait_for_absent(&cluster), if !is_closed => None,
                    else => None,
                },
            };
        }
        links.borrow_mut().insert(id, None);
    }))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[derive(Clone)]
    struct NoCluster;

    impl Host for NoCluster {
        fn client(&self) -> Result<&Client, SlurmError> {
            Err(refused("there is no cluster"))
        }

        fn warn(_: &str) {}
    }

    /// Each connection is cut after a random number of bytes, in each direction.
    #[tokio::test(start_paused = true)]
    async fn every_message_arrives_once_and_in_order_over_connections_that_break() {
        let test = async {
            let links = Rc::new(Links::default());
            let (accepted, mut new_links) = mpsc::unbounded_channel();
            let random = RefCell::new(rand::rngs::StdRng::seed_from_u64(66));
            let connect = async move || {
                let (near, left) = tokio::io::duplex(256);
                let (right, far) = tokio::io::duplex(256);
                let limits = [(); 2].map(|()| random.borrow_mut().random_range(0..3000));
                spawn_local(async move {
                    let (from_left, mut to_left) = tokio::io::split(left);
                    let (from_right, mut to_right) = tokio::io::split(right);
                    let mut there = from_left.take(limits[0]);
                    let mut back = from_right.take(limits[1]);
                    tokio::select! {
                        _ = tokio::io::copy(&mut there, &mut to_right) => {}
                        _ = tokio::io::copy(&mut back, &mut to_left) => {}
                    }
                });
                let link = accept(framed(far), Rc::clone(&links), NoCluster);
                let accepted = accepted.clone();
                spawn_local(async move { link.await.map(|link| accepted.send(link).is_ok()) });
                Ok(framed(near))
            };
            let mut near = Link::driven_by(|end| dial(end, connect, NoCluster::warn));
            let mut far = new_links.recv().await.unwrap();
            spawn_local(async move {
                while let Some(message) = far.incoming.recv().await {
                    far.send(message).await;
                }
            });
            for number in 0..1000 {
                near.send(Message::Signal(number)).await;
                if number % 4 == 3 {
                    for expected in number - 3..=number {
                        assert!(matches!(near.answer().await, Ok(Message::Signal(got)) if got == expected));
                    }
                }
            }
            near.close().await;
            assert!(new_links.try_recv().is_err(), "the link began once");
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}

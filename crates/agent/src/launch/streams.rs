//! The agent's end of `exec` and `port-forward`: it copies between a stream and a command or a port.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use rustix::fs::OFlags;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::termios::{SpecialCodeIndex, Winsize};
use slotkeeper_api::workload::streams::{
    Control, DATA_BYTES_MAX, ExecRequest, Frame, SILENCE_MAX, StreamEnd, StreamTarget,
};
use slotkeeper_base::sync::locked;
use slotkeeper_client::workload::stream::{Receiver, Sender, Stream};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::unix::pipe;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::Launches;
use super::process::meter::ProcessorUse;
use super::process::protocol::Request;
use super::process::socket_path::with_socket;
use super::process::table::{Progress, Table};
use super::supervisor::exec::SLOT_ENDED;
use super::work_dir::WorkDir;

const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(30);
/// How long output may stay open after the command's end. Only a process that has escaped keeps it open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A slot that a stream may enter.
pub(crate) struct Entrance {
    id: Uuid,
    table: Table,
    work_dir: WorkDir,
    progress: watch::Receiver<Progress>,
}

impl Launches {
    pub(crate) fn entrance(&self, id: Uuid) -> Result<Entrance, String> {
        let (name, progress) = self.table.running(id)?;
        let name = name.ok_or("its launcher is not known")?;
        let launchers = locked(&self.launchers);
        let (launcher, _) = launchers.get(&name)?;
        if !launcher.exec && !launcher.any_command {
            return Err(format!(
                "launcher `{name}` needs `exec = true` for `exec`, `port-forward` and the command of a check"
            ));
        }
        Ok(Entrance { id, table: self.table.clone(), work_dir: self.work_dir.clone(), progress })
    }
}

impl Entrance {
    pub(crate) async fn serve(self, mut stream: Stream, target: StreamTarget) {
        if timeout(SILENCE_MAX, stream.controls.recv()).await != Ok(Some(Control::Start)) {
            return;
        }
        let closed = stream.closed.clone();
        let served = match target {
            StreamTarget::Command(request) => self.run(&mut stream, request).boxed(),
            StreamTarget::Port(port) => self.forward(&mut stream, port).boxed(),
        };
        let Some(end) = closed.run_until_cancelled(served).await else { return };
        stream.sender.control(Control::End(end.unwrap_or_else(|error| StreamEnd::failed(error.to_string()))));
        // The caller closes once it has all frames.
        let _never_confirmed = timeout(SILENCE_MAX, closed.cancelled()).await;
    }

    async fn forward(mut self, stream: &mut Stream, port: u16) -> io::Result<StreamEnd> {
        let connect = |address: IpAddr| TcpStream::connect((address, port));
        let mut connection = match connect(Ipv4Addr::LOCALHOST.into()).await {
            Ok(connection) => connection,
            // `localhost` can mean either.
            Err(error) => connect(Ipv6Addr::LOCALHOST.into()).await.map_err(|_| {
                io::Error::other(format!("no program listens on port {port} of the job's machine: {error}"))
            })?,
        };
        connection.set_nodelay(true)?;
        // Unless both directions reach their end, the program sees a reset, and not an early end.
        connection.set_zero_linger()?;
        let (source, sink) = connection.split();
        // A program may close without reading, and its answer must still arrive.
        let copy = async {
            tokio::try_join!(stream.sender.send_all(source), stream.receiver.write_all(sink).map(Ok))?.1
        };
        let slot_end = self.progress.wait_for(|progress| !matches!(progress, Progress::Running)).map(drop);
        let cut = tokio::select! {
            copied = copy => copied?,
            // What the task wrote last is still on its way.
            () = slot_end.then(|()| sleep(DRAIN_TIMEOUT)) => Some(StreamEnd::failed(SLOT_ENDED)),
        };
        if cut.is_none() {
            rustix::net::sockopt::set_socket_linger(&connection, None)?;
        }
        Ok(cut.unwrap_or_default())
    }

    async fn run(self, stream: &mut Stream, request: ExecRequest) -> io::Result<StreamEnd> {
        let mut supervisor = self.ask_supervisor(request).await?;
        let files = receive_files(&supervisor).await?;
        let (from_supervisor, mut to_supervisor) = supervisor.split();
        let Stream { sender, receiver, controls, .. } = stream;
        // A terminal is one file for all three.
        let (stdin, outputs) = match files.as_slice() {
            [terminal] => (Some(terminal.try_clone()?), files),
            _ => {
                let mut files = files.into_iter();
                (files.next(), files.collect())
            }
        };
        let outputs = outputs.into_iter().map(Channel::new).collect::<io::Result<Vec<_>>>()?;
        let stdin = stdin.map(Channel::new).transpose()?;
        let has_ended = CancellationToken::new();
        let end = async {
            let _ends_the_output = has_ended.drop_guard_ref();
            read_end(from_supervisor).await
        };
        let kinds: [fn(Bytes) -> Frame; 2] = [Frame::Data, Frame::Stderr];
        let copies =
            outputs.iter().zip(kinds).map(|(output, kind)| output.send_all(sender, kind, &has_ended));
        let obey = async {
            let mut processor = ProcessorUse::new(self.work_dir.allocation_dir(self.id));
            while let Some(control) = controls.recv().await {
                // After an error the command has ended.
                match (control, outputs.first()) {
                    (Control::Signal(name), _) => {
                        let _ = to_supervisor
                            .write_all(format!("{}\n", serde_json::json!(name)).as_bytes())
                            .await;
                    }
                    (Control::Resize { rows, columns }, Some(terminal)) => {
                        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
                        let _ = rustix::termios::tcsetwinsize(&terminal.0, size);
                    }
                    (Control::IsBusy, _) if processor.has_grown().await => {
                        // Without credit, the caller has output to read, and knows that the slot is busy.
                        sender.send(Frame::Data(Bytes::new())).now_or_never();
                    }
                    _ => {}
                }
            }
        };
        let input = futures::future::join(obey, feed(stdin, receiver)).then(|_| std::future::pending());
        tokio::select! {
            (end, _) = futures::future::join(end, futures::future::join_all(copies)) => Ok(end),
            never = input => never,
        }
    }

    /// Runs a command without input, and discards its output. Dropping the future ends the command.
    pub(super) async fn run_silently(&self, command: Vec<String>) -> io::Result<StreamEnd> {
        let request = ExecRequest { task: None, command, terminal: None, outlasts_stop: false };
        let supervisor = self.ask_supervisor(request).await?;
        let outputs = receive_files(&supervisor).await?.into_iter().skip(1);
        let outputs = outputs.map(pipe::Receiver::from_owned_fd).collect::<io::Result<Vec<_>>>()?;

        let discard = |mut output| async move { tokio::io::copy(&mut output, &mut tokio::io::sink()).await };
        let discarded = futures::future::join_all(outputs.into_iter().map(discard));
        tokio::select! {
            end = read_end(supervisor) => Ok(end),
            never = discarded.then(|_| std::future::pending()) => never,
        }
    }

    async fn ask_supervisor(&self, request: ExecRequest) -> io::Result<UnixStream> {
        let socket = PathBuf::from(format!("{:016x}", rand::random::<u64>()));
        let listener = with_socket(&self.work_dir.streams(), &socket, UnixListener::bind)?;
        let _removed = SocketFile(self.work_dir.streams().join(&socket));
        self.table
            .send(self.id, Request::Exec { id: self.id, socket, request })
            .ok_or(io::Error::other(SLOT_ENDED))?;
        let accepted = timeout(SUPERVISOR_TIMEOUT, listener.accept()).await;
        Ok(accepted.map_err(|_| io::Error::other("the supervisor does not answer"))??.0)
    }
}

async fn read_end(supervisor: impl AsyncRead + Unpin) -> StreamEnd {
    let line = BufReader::new(supervisor).lines().next_line().await.ok().flatten();
    line.and_then(|line| serde_json::from_str(&line).ok()).unwrap_or_else(|| StreamEnd::failed(SLOT_ENDED))
}

struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _it_takes_no_space = std::fs::remove_file(&self.0);
    }
}

/// None if the supervisor could make none. Its last line then says why.
async fn receive_files(supervisor: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    #[cfg(target_os = "linux")]
    let flags = RecvFlags::CMSG_CLOEXEC;
    #[cfg(not(target_os = "linux"))]
    let flags = RecvFlags::empty();
    let receive = || {
        let mut first = [0];
        rustix::net::recv(supervisor, &mut first, RecvFlags::PEEK)?;
        if first != *b" " {
            return Ok(Vec::new());
        }
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received =
            rustix::net::recvmsg(supervisor, &mut [IoSliceMut::new(&mut first)], &mut control, flags)?;
        if received.flags.contains(rustix::net::ReturnFlags::CTRUNC) {
            return Err(io::Error::other("the agent has too many open files"));
        }
        let files = control.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(files) => Some(files),
            _ => None,
        });
        Ok(files.flatten().collect())
    };
    supervisor.async_io(Interest::READABLE, receive).await
}

/// Writes the caller's data to the command. Once that stops reading, the caller gets no more credit.
async fn feed(stdin: Option<Channel>, receiver: &mut Receiver) -> io::Result<()> {
    let Some(stdin) = stdin else { return Ok(()) };
    let mut last = b'\n';
    while let Ok(Frame::Data(bytes)) = receiver.next().await {
        stdin.write_all(&bytes).await?;
        last = bytes.last().copied().unwrap_or(last);
    }
    // A terminal has no end but this character, and after a partial line only the second one counts.
    if let Ok(terminal) = rustix::termios::tcgetattr(&stdin.0) {
        let ends = [terminal.special_codes[SpecialCodeIndex::VEOF]; 2];
        stdin.write_all(&ends[usize::from(last == b'\n')..]).await?;
    }
    Ok(())
}

/// A pipe, or the outer side of a terminal.
struct Channel(AsyncFd<OwnedFd>);

impl Channel {
    fn new(file: OwnedFd) -> io::Result<Self> {
        rustix::fs::fcntl_setfl(&file, OFlags::NONBLOCK)?;
        // SAFETY: an `OwnedFd` keeps the same file open for as long as it lives.
        Ok(Self(unsafe { AsyncFd::register(file) }?))
    }

    async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut ready = self.0.writable().await?;
            // A full terminal whose command has gone stays ready for ever.
            if ready.ready().is_write_closed() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if let Ok(written) = ready.try_io(|file| Ok(rustix::io::write(file, bytes)?)) {
                bytes = &bytes[written?..];
            }
        }
        Ok(())
    }

    async fn send_all(&self, sender: &Sender, kind: fn(Bytes) -> Frame, has_ended: &CancellationToken) {
        let mut buffer = vec![0; DATA_BYTES_MAX];
        loop {
            let read =
                self.0.async_io(Interest::READABLE, |file| Ok(rustix::io::read(file, &mut buffer[..])?));
            let count = tokio::select! {
                biased;
                // A terminal ends with an error.
                count = read => count.unwrap_or(0),
                () = has_ended.cancelled().then(|()| sleep(DRAIN_TIMEOUT)) => 0,
            };
            if count == 0 {
                return;
            }
            sender.send(kind(Bytes::copy_from_slice(&buffer[..count]))).await;
        }
    }
}

//! The supervisor's connection to its agent, and the socket through which later agents connect.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Split};
use tokio::net::UnixListener;
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::turns::Turns;
use crate::launch::process::protocol::{self, Open, Request, VERSION};
use crate::launch::process::socket_path::with_socket;
use crate::launch::user::peer_may_switch;
use crate::launch::work_dir::WorkDir;

/// The interval of the check for the socket, and the longest wait for an agent to take the last notices.
const PAUSE: Duration = Duration::from_millis(100);
const GATHER_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Agent {
    pub(super) may_switch_user: bool,
    requests: Split<BufReader<OwnedReadHalf>>,
    /// A task writes the lines, so that a paused agent does not block the event loop.
    lines: mpsc::UnboundedSender<Vec<u8>>,
    writing: JoinHandle<()>,
}

impl Agent {
    pub(super) fn new(stream: UnixStream, turns: Turns) -> io::Result<Self> {
        let may_switch_user = peer_may_switch(&stream);
        stream.set_nonblocking(true)?;
        let (reader, mut writer) = tokio::net::UnixStream::from_std(stream)?.into_split();

        let (lines, mut queued) = mpsc::unbounded_channel::<Vec<u8>>();
        let writing = tokio::spawn(async move {
            while let Some(mut batch) = queued.recv().await {
                // More notices are about to follow, and the agent then wakes once for all of them.
                if turns.has_waiting_steps() {
                    tokio::time::sleep(GATHER_PAUSE).await;
                }
                batch.extend(std::iter::from_fn(|| queued.try_recv().ok()).flatten());
                if writer.write_all(&batch).await.is_err() {
                    return;
                }
            }
        });
        Ok(Self { may_switch_user, requests: BufReader::new(reader).split(b'\n'), lines, writing })
    }

    /// Skips the requests of later releases. `None` if the agent has gone. Cancelling it loses no request.
    pub(super) async fn next_request(&mut self) -> Option<Request> {
        loop {
            if let Ok(request) = serde_json::from_slice(&self.requests.next_segment().await.ok()??) {
                return Some(request);
            }
        }
    }

    pub(super) fn send(&self, message: &impl serde::Serialize) {
        let _the_agent_has_gone = protocol::line(message).map(|line| self.lines.send(line));
    }

    pub(super) async fn flush(self) {
        drop(self.lines);
        let _the_ends_are_on_disk = tokio::time::timeout(PAUSE, self.writing).await;
    }
}

pub(super) struct Socket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
    /// A shared lock of the work directory, by which others can wait for the end of all work in it.
    _lock: File,
}

impl Socket {
    pub(super) fn open(open: &Open) -> io::Result<Self> {
        if open.version != VERSION {
            let version = open.version;
            return Err(io::Error::other(format!("it has version {VERSION}, and the agent {version}")));
        }
        if !open.reads_journals {
            return Err(io::Error::other("its program has been upgraded; restart the agent"));
        }

        let lock = File::open(&open.work_dir)?;
        // On a file system without locks, other programs only lose the ability to wait for the work.
        let _ = lock.try_lock_shared();

        let sockets = WorkDir(open.work_dir.clone()).sockets();
        let name = format!("{:08x}", Uuid::new_v4().as_fields().0);
        let listener = with_socket(&sockets, Path::new(&name), UnixListener::bind)?;
        let path = sockets.join(name);
        Ok(Self { listener, inode: path.metadata()?.ino(), path, _lock: lock })
    }

    pub(super) async fn accept(&self) -> io::Result<UnixStream> {
        self.listener.accept().await?.0.into_std()
    }

    /// Waits until the socket's file is removed or replaced.
    pub(super) async fn removed(&self) {
        loop {
            match tokio::fs::metadata(&self.path).await {
                Ok(found) if found.ino() != self.inode => return,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return,
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _the_next_agent_removes_it = fs::remove_file(&self.path);
    }
}

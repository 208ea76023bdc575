//! The user's own terminal, while a command in a slot has it.

use std::io::{self, IsTerminal as _, Read as _};

use bytes::Bytes;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use slotkeeper_api::workload::streams::{DATA_BYTES_MAX, TERM_BYTES_MAX, Terminal};
use tokio::sync::mpsc;

/// Without a terminal of its own, the usual 24 rows and 80 columns.
pub(crate) fn describe() -> Terminal {
    let size = tcgetwinsize(io::stdin()).or_else(|_| tcgetwinsize(io::stdout())).ok();
    let (rows, columns) =
        size.filter(|size| size.ws_row > 0).map_or((24, 80), |size| (size.ws_row, size.ws_col));
    let term = std::env::var("TERM").ok().filter(|term| term.len() <= TERM_BYTES_MAX);
    Terminal { rows, columns, term: term.unwrap_or_else(|| "xterm".to_owned()) }
}

/// Whether a pipe or a file has data for this program.
pub(crate) fn has_unread_input() -> bool {
    !io::stdin().is_terminal() && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0)
}

/// While it lives, each key goes on as it is, also Ctrl-C.
pub(super) struct RawMode(Termios);

impl RawMode {
    /// `None` if standard input is no terminal.
    pub(super) fn enter() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok().filter(|_| io::stdin().is_terminal())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok().map(|()| Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _the_terminal_has_gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Reads on a thread of its own, because the runtime would wait for a read that never ends.
pub(crate) fn read_stdin() -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
    let (chunks, read) = mpsc::channel(4);
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut buffer = vec![0; DATA_BYTES_MAX];
        loop {
            let chunk = match io::stdin().read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) => return,
                chunk => chunk.map(|count| Bytes::copy_from_slice(&buffer[..count])),
            };
            if chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
    })?;
    Ok(read)
}

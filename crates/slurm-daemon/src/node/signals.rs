//! The signals that a node, `srun` and `salloc` pass on.

use std::io;
use std::task::Poll;

use rustix::process::Signal;
use slotkeeper_base::procfs;
use tokio::signal::unix::{self, SignalKind};

const PASSED_ON: [Signal; 9] = [
    Signal::TERM,
    Signal::INT,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::URG,
    Signal::XCPU,
];

pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Leaves SIGHUP ignored under `nohup`.
    pub fn listen() -> io::Result<Self> {
        let ignores_hangup = procfs::ignores_hangup();
        let wanted = PASSED_ON.into_iter().filter(|signal| !(ignores_hangup && *signal == Signal::HUP));
        let listen = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        wanted.map(listen).collect::<io::Result<_>>().map(Self)
    }

    pub async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let arrived = self
                .0
                .iter_mut()
                .find_map(|(signal, own)| own.poll_recv(context).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub async fn next_stop(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if is_stop(signal) {
                return signal;
            }
        }
    }
}

pub fn is_stop(signal: Signal) -> bool {
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT].contains(&signal)
}

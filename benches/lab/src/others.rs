//! Tenant isolation: the latency of one tenant while another alternates between heavy and light load.
//!
//! Frequent alternation exposes both cases to the same machine noise. Only successful requests within one
//! phase count. The measuring clients add little load.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::task::LocalSet;

use crate::crowd::Crowd;
use crate::figures::p99;
use crate::prober::exchange;

/// The length of each active or idle phase of the greedy tenant.
const TURN: Duration = Duration::from_millis(400);
/// The start of a phase is not measured, because requests of the last phase are still in flight.
const SETTLE: Duration = Duration::from_millis(100);
/// Concurrent clients of the measured tenant.
const CLIENTS: usize = 40;
const PAUSE: Duration = Duration::from_millis(30);

/// Latencies in milliseconds, for each phase. The greedy tenant is active in the phases with an odd index.
#[derive(Debug, Default)]
pub struct Times(Vec<Vec<f64>>);

impl Times {
    /// The p99 of each active phase, divided by that of the idle phase before it.
    pub fn p99_ratios(&self) -> Vec<f64> {
        let pairs =
            self.0.as_chunks().0.iter().map(|[alone, beside]| (p99(alone.clone()), p99(beside.clone())));
        pairs
            .filter(|(alone, beside)| *alone > 0.0 && *beside > 0.0)
            .map(|(alone, beside)| beside / alone)
            .collect()
    }

    /// The number of measured requests.
    pub fn count(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }
}

/// The index of the current phase, and its start.
type Turn = Rc<Cell<(usize, Instant)>>;

/// Times `request` repeatedly while it switches `greedy` on and off. Runs until it is dropped.
pub async fn look_on(
    address: &str,
    request: &str,
    greedy: &Crowd,
    times: &Rc<RefCell<Times>>,
) -> Box<dyn Error> {
    let turn: Turn = Rc::new(Cell::new((0, Instant::now())));
    times.borrow_mut().0.push(Vec::new());
    let all = LocalSet::new();
    for _ in 0..CLIENTS {
        let (address, request) = (address.to_owned(), request.to_owned());
        let (turn, times) = (Rc::clone(&turn), Rc::clone(times));
        all.spawn_local(async move {
            loop {
                // Reconnects after an error. The main load counts broken connections.
                let _ = ask(&address, &request, &turn, &times).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
    }
    let turns = async {
        loop {
            tokio::time::sleep(TURN).await;
            let next = turn.get().0 + 1;
            greedy.let_ask(next % 2 == 1);
            turn.set((next, Instant::now()));
            times.borrow_mut().0.push(Vec::new());
        }
    };
    all.run_until(turns).await
}

async fn ask(address: &str, request: &str, turn: &Turn, times: &RefCell<Times>) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    loop {
        let (asked, (number, since)) = (Instant::now(), turn.get());
        let answer = exchange(&mut stream, request).await?;
        let is_done = answer.split(' ').nth(1).is_some_and(|status| status.starts_with('2'));
        if is_done && asked - since >= SETTLE && turn.get().0 == number {
            times.borrow_mut().0[number].push(asked.elapsed().as_secs_f64() * 1e3);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::Times;

    #[test]
    fn neighbouring_turns_are_compared() {
        let times = Times(vec![vec![2.0; 100], vec![3.0; 100], vec![9.0; 100], vec![], vec![1.0]]);
        assert_eq!(times.p99_ratios(), vec![1.5]);
        assert_eq!(times.count(), 301);
    }
}

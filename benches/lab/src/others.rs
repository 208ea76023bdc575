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

/// How long the greedy one asks, and how long it rests.
const TURN: Duration = Duration::from_millis(400);
/// What it had asked before is still under way for so long.
const SETTLE: Duration = Duration::from_millis(100);
/// How many ask side by side, and how long each waits between two requests.
const CLIENTS: usize = 40;
const PAUSE: Duration = Duration::from_millis(30);

/// What they saw, in milliseconds: a list for each turn, the greedy one rests in the first and asks in the second.
#[derive(Debug, Default)]
pub struct Times(Vec<Vec<f64>>);

impl Times {
    /// How much longer 99 of 100 took beside the greedy one than just before, for each two turns.
    pub fn p99_ratios(&self) -> Vec<f64> {
        let pairs = self.0.chunks_exact(2).map(|pair| (p99(pair[0].clone()), p99(pair[1].clone())));
        pairs
            .filter(|(alone, beside)| *alone > 0.0 && *beside > 0.0)
            .map(|(alone, beside)| beside / alone)
            .collect()
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }
}

/// The number of the turn, and since when.
type Turn = Rc<Cell<(usize, Instant)>>;

/// Sends `request` to `address` again and again while `greedy` takes its turns, until it is dropped. Ends only with an error.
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
                // A connection that broke is opened again; the load beside it counts what breaks.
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

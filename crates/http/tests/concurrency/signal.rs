//! Interleaving tests of a connection's close signal. A lost wake-up shows as a deadlock.

use shuttle::future::block_on;
use shuttle::sync::Arc;
use shuttle::thread;

use super::close_signal::{CloseLevel, CloseSignal};
use crate::schedules;

#[test]
fn a_connection_wakes_for_every_word_that_is_more_than_it_knows() {
    let interleaving = || {
        let signal = Arc::new(CloseSignal::default());
        // The server stops while the connection is found overdue, and the limiter evicts it.
        let telling = [CloseLevel::Drain, CloseLevel::Abort, CloseLevel::Drain].map(|what| {
            let signal = signal.clone();
            thread::spawn(move || signal.raise(what))
        });
        let mut known = CloseLevel::None;
        while known < CloseLevel::Abort {
            known = block_on(signal.more_than(known));
        }
        for telling in telling {
            telling.join().unwrap();
        }
        assert_eq!(signal.close_level(), CloseLevel::Abort, "a word was taken back");
    };
    shuttle::check_random(interleaving, schedules());
    shuttle::check_pct(interleaving, schedules(), 3);
}

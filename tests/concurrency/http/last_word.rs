//! A connection and those who tell it to go, in thousands of interleavings.
//!
//! What it promises: a word that the connection sleeps through is a deadlock that the scheduler finds.

use shuttle::future::block_on;
use shuttle::sync::Arc;
use shuttle::thread;

use super::close_signal::{LastWord, Told};
use crate::schedules;

#[test]
fn a_connection_wakes_for_every_word_that_is_more_than_it_knows() {
    let interleaving = || {
        let last_word = Arc::new(LastWord::default());
        // The server stops while the connection is found overdue, and somebody else makes room.
        let telling = [Told::ToGo, Told::ToClose, Told::ToGo].map(|what| {
            let last_word = last_word.clone();
            thread::spawn(move || last_word.tell(what))
        });
        let mut known = Told::Nothing;
        while known < Told::ToClose {
            known = block_on(last_word.more_than(known));
        }
        for telling in telling {
            telling.join().unwrap();
        }
        assert_eq!(last_word.told(), Told::ToClose, "a word was taken back");
    };
    shuttle::check_random(interleaving, schedules());
    shuttle::check_pct(interleaving, schedules(), 3);
}

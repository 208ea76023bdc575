//! Interleaving tests of writes that race for the last permits of admission control.

use std::sync::Arc;
use std::time::Duration;

use shuttle::sync::atomic::{AtomicU64, Ordering};
use shuttle::thread;
use slotkeeper_base::clock::ManualClock;

use super::admission::Admission;
use crate::schedules;

const PLACES: u64 = 2;

#[test]
fn no_more_writes_are_let_in_than_there_are_places_and_each_gives_its_place_back() {
    let interleaving = || {
        let clock = Arc::new(ManualClock::new(0));
        let admission = Arc::new(Admission::with_limit(clock, Duration::from_millis(20), PLACES));
        let inside = Arc::new(AtomicU64::new(0));
        let writes = [(); 4].map(|()| {
            let (admission, inside) = (admission.clone(), inside.clone());
            thread::spawn(move || {
                let Ok(_place) = admission.admit() else { return 0 };
                assert!(inside.fetch_add(1, Ordering::SeqCst) < PLACES, "one too many is let in");
                inside.fetch_sub(1, Ordering::SeqCst);
                1
            })
        });
        let served: u64 = writes.into_iter().map(|write| write.join().unwrap()).sum();
        assert!(served >= PLACES, "somebody was turned away from a free place");
        let later = [(); 3].map(|()| admission.admit());
        assert_eq!(later.each_ref().map(Result::is_ok), [true, true, false]);
    };
    shuttle::check_random(interleaving, schedules());
    shuttle::check_pct(interleaving, schedules(), 3);
}

//! Randomized interleaving tests with shuttle.
//!
//! The product's own files are included with shuttle's locks, and a failure prints a schedule that replays
//! it. The log's write queue is the only hand-written synchronization on the path to an acknowledgement; the
//! rest uses tasks and tokio channels. Weak memory orderings are not modelled.

mod storage;

use slotkeeper_testkit::schedules;

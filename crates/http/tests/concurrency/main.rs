//! Randomized interleaving tests of the close signal and of admission control, with shuttle.
//!
//! The product's own files are included with shuttle's locks, and a failure prints a schedule that replays it.

mod http;

use slotkeeper_testkit::schedules;

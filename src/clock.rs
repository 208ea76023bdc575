//! Injectable clock: the only place that reads the system time.

pub use slotkeeper_base::clock::{Clock, ManualClock, ProcessorTimes, SystemClock, WakingClock, thread_time};

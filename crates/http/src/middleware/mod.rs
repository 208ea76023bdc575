//! HTTP middleware: dispatch and forwarding, admission control, read consistency, throttling, panic
//! isolation.

pub(crate) mod admission;
#[cfg(test)]
mod admission_tests;
pub(crate) mod consistency;
pub(crate) mod dispatch;
pub(crate) mod forward;
pub(crate) mod head_limits;
mod origin;
pub(crate) mod panics;
pub(crate) mod refusal_throttle;
pub(crate) mod turns;

//! What a request passes before its handler: forwarding, admission control and read consistency.

pub(crate) mod admission;
#[cfg(test)]
mod admission_tests;
pub(crate) mod consistency;
pub(crate) mod dispatch;
pub(crate) mod forward;
pub(crate) mod panics;
pub(crate) mod refusal_throttle;

//! The commands that reach into a running job: `exec`, `shell` and `port-forward`.

pub(super) mod exec;
pub(super) mod port_forward;
pub(super) mod shell;
pub(super) mod terminal;

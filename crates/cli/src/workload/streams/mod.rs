//! The commands that reach into a running job: `exec`, `shell` and `port-forward`.

pub(crate) mod exec;
pub(crate) mod port_forward;
pub(crate) mod shell;
pub(crate) mod terminal;

//! The commands that reach into a running job: `exec`, `shell` and `port-forward`.

pub(in crate::cli) mod exec;
pub(in crate::cli) mod port_forward;
pub(in crate::cli) mod shell;
pub(in crate::cli) mod terminal;

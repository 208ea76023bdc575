//! The processes of launched work.
//!
//! `link` connects to a supervisor by the `protocol`, and `table` follows its processes. `tree` finds their
//! descendants, `cgroup` limits them, and `meter` reads what they use. `adoption` takes over from an earlier
//! agent, and `inherited` keeps the agent's own settings from the work.

mod abandoned;
pub(super) mod adoption;
pub(super) mod cgroup;
pub(crate) mod inherited;
pub(super) mod link;
pub(super) mod log_files;
pub(super) mod meter;
#[cfg(target_os = "linux")]
pub(super) mod namespace_filter;
pub(super) mod protocol;
pub(super) mod socket_path;
#[cfg(test)]
mod supervisor_tests;
pub(super) mod table;
pub(super) mod tree;

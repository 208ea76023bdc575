//! The JSON types of the HTTP API, shared by server and clients.
//!
//! - Requests reject unknown and duplicate members.
//! - Responses may gain members, and readers ignore those they do not know.
//!
//! Each resource has its own file, in the folder of its subject. `convert` turns requests into the state's
//! types, and `render` turns those into answers. `problem` has the error codes, `units` the amounts and
//! times, `pages` the pagination, and `objects` the strict parsing.
//!
//! This crate may use `state`. It is internal, so any release may change it.

pub mod access;
pub mod capacity;
pub mod cluster;
pub mod convert;
pub mod flink;
pub mod framework;
pub mod headers;
pub mod moment;
pub mod monitoring;
mod objects;
pub mod pages;
pub mod problem;
pub mod render;
mod tolerant;
pub mod units;
pub mod workload;

pub use objects::Object;
pub use objects::unique_map;
pub use pages::Page;
pub use problem::{Problem, ProblemCode};
/// The id types that the API types use.
pub use slotkeeper_state::ids;

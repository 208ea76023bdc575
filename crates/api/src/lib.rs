//! Internal to Slotkeeper: the JSON types of the HTTP API, shared by server and clients.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.
//!
//! - Requests reject unknown and duplicate members.
//! - Responses may gain members, and readers ignore those they do not know.
//! - `convert` turns requests into the domain's types, and `render` turns those into answers.
//!
//! Each resource has its own file. `problem` has the error codes, `units` the amounts and times, `pages` the
//! pagination, and `objects` the strict parsing.

pub mod allocations;
pub mod assignments;
pub mod attempts;
pub mod batch_controls;
pub mod batch_usage;
pub mod batches;
pub mod cluster;
pub mod constraints;
pub mod convert;
pub mod defrag;
pub mod devices;
pub mod elections;
pub mod events;
pub mod explain;
pub mod flink;
pub mod headers;
pub mod hidden;
pub mod images;
pub mod invitations;
pub mod job_options;
pub mod jobs;
pub mod launch;
mod launch_options;
pub mod launch_terms;
pub mod launchers;
pub mod listings;
pub mod moment;
pub mod notifications;
mod objects;
pub mod output;
pub mod overview;
pub mod pages;
pub mod past_use;
pub mod pipelines;
pub mod plan;
pub mod pools;
pub mod problem;
pub mod queues;
pub mod reasons;
pub mod relay;
pub mod render;
pub mod requirements;
pub mod resources;
pub mod schedules;
pub mod secrets;
pub mod settings;
pub mod sso;
pub mod stop;
pub mod store;
pub mod streams;
mod stuck_slots;
pub mod submission;
pub mod sweeps;
pub mod tables;
pub mod task_inputs;
pub mod task_managers;
pub mod tokens;
mod tolerant;
pub mod units;
pub mod usage;
pub mod users;
pub mod work_files;

pub use objects::Object;
pub use objects::unique_map;
pub use pages::Page;
pub use problem::{Problem, ProblemCode};
/// The id types that the API types use.
pub use slotkeeper_model::domain::ids;

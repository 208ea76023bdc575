//! JSON types of the HTTP API, shared by server and clients.
//!
//! - Requests reject unknown and duplicate members.
//! - Responses may gain members, and readers ignore those they do not know.

pub use slotkeeper_api::access::{invitations, sso, tokens, users};
pub use slotkeeper_api::capacity::{defrag, devices, pools, queues, resources, task_managers};
pub use slotkeeper_api::cluster::{self, settings, store};
pub use slotkeeper_api::framework::{allocations, constraints, elections, plan, reasons, requirements};
pub use slotkeeper_api::monitoring::{events, overview, past_use};
pub use slotkeeper_api::workload::{
    attempts, batch_controls, batch_usage, batches, explain, images, job_options, jobs, launch, launchers,
    listings, notifications, output, pipelines, schedules, secrets, stop, submission, tables, usage,
};
pub use slotkeeper_api::{
    Object, Page, Problem, ProblemCode, flink, headers, ids, moment, pages, problem, units,
};

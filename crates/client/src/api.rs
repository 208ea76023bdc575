//! JSON types of the HTTP API, shared by server and clients.
//!
//! - Requests reject unknown and duplicate members.
//! - Responses may gain members, and readers ignore those they do not know.

pub use slotkeeper_api::{
    Object, Page, Problem, ProblemCode, allocations, attempts, batch_controls, batch_usage, batches, cluster,
    constraints, defrag, devices, elections, events, explain, flink, headers, ids, images, invitations,
    job_options, jobs, launch, launchers, listings, moment, notifications, output, overview, pages, past_use,
    pipelines, plan, pools, problem, queues, reasons, requirements, resources, schedules, secrets, settings,
    sso, stop, store, submission, tables, task_managers, tokens, units, usage, users,
};

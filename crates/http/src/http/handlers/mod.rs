//! The HTTP handlers, one file for each resource.

pub(crate) mod alarms;
pub(crate) mod allocations;
pub(crate) mod assignments;
pub(crate) mod backup;
pub mod batch_controls;
mod batch_inputs;
pub mod batches;
pub mod cluster;
pub(crate) mod defrag;
pub(crate) mod election_records;
pub(crate) mod elections;
pub(crate) mod events;
pub mod flink;
pub(crate) mod flink_rest;
mod flink_ui;
pub(crate) mod health;
pub(crate) mod heartbeats;
pub mod images;
pub(crate) mod index;
pub(crate) mod inputs;
pub mod invitations;
pub(crate) mod job_allocations;
mod job_waits;
pub mod jobs;
pub(crate) mod launchers;
mod limits;
pub(crate) mod listings;
pub(crate) mod long_polls;
pub(crate) mod members;
pub(crate) mod metrics;
mod notifications;
pub(crate) mod output;
pub(crate) mod overview;
pub(crate) mod past_use;
mod pipelines;
pub(crate) mod plan;
pub(crate) mod pools;
mod processes;
pub(crate) mod questions;
pub(crate) mod queues;
pub(crate) mod requirements;
mod schedule_changes;
mod schedules;
mod secrets;
pub(crate) mod settings;
mod sso;
mod sso_device;
pub mod store;
pub mod streams;
mod submission;
mod task_inputs;
pub mod task_managers;
pub mod tokens;
mod transfers;
pub(crate) mod ui;
pub(crate) mod upgrade;
pub(crate) mod usage;
pub mod users;

use super::routes::Route;

/// The routes of all resources.
pub(super) fn routes() -> impl Iterator<Item = Route> {
    [
        allocations::routes(),
        assignments::routes(),
        backup::routes(),
        batch_controls::routes(),
        batches::routes(),
        cluster::routes(),
        defrag::routes(),
        election_records::routes(),
        elections::routes(),
        events::routes(),
        flink::routes(),
        flink_rest::routes(),
        health::routes(),
        heartbeats::routes(),
        images::routes(),
        index::routes(),
        inputs::routes(),
        invitations::routes(),
        job_allocations::routes(),
        jobs::routes(),
        launchers::routes(),
        listings::routes(),
        submission::routes(),
        members::routes(),
        metrics::routes(),
        notifications::routes(),
        output::routes(),
        overview::routes(),
        past_use::routes(),
        pipelines::routes(),
        plan::routes(),
        pools::routes(),
        processes::routes(),
        questions::routes(),
        queues::routes(),
        requirements::routes(),
        schedule_changes::routes(),
        schedules::routes(),
        secrets::routes(),
        settings::routes(),
        sso::routes(),
        sso_device::routes(),
        store::routes(),
        streams::routes(),
        flink_ui::routes(),
        task_inputs::routes(),
        task_managers::routes(),
        tokens::routes(),
        transfers::routes(),
        users::routes(),
        upgrade::routes(),
        usage::routes(),
    ]
    .into_iter()
    .flatten()
}

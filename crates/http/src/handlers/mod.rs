//! The HTTP handlers, one file for each resource, in the folder of its subject.

pub mod access;
pub mod capacity;
pub mod cluster;
pub mod flink;
pub(crate) mod framework;
pub(crate) mod index;
pub(crate) mod long_polls;
pub(crate) mod monitoring;
pub mod workload;

use crate::routes::Route;

/// The routes of all resources.
pub(crate) fn routes() -> impl Iterator<Item = Route> {
    [
        access::invitations::routes(),
        access::sso::routes(),
        access::sso_device::routes(),
        access::tokens::routes(),
        access::users::routes(),
        capacity::assignments::routes(),
        capacity::defrag::routes(),
        capacity::heartbeats::routes(),
        capacity::pools::routes(),
        capacity::queues::routes(),
        capacity::task_managers::routes(),
        cluster::backup::routes(),
        cluster::members::routes(),
        cluster::settings::routes(),
        cluster::status::routes(),
        cluster::store::routes(),
        cluster::transfers::routes(),
        cluster::upgrade::routes(),
        flink::rest::routes(),
        flink::routes(),
        flink::ui::routes(),
        framework::allocations::routes(),
        framework::election_records::routes(),
        framework::elections::routes(),
        framework::job_allocations::routes(),
        framework::plan::routes(),
        framework::requirements::routes(),
        index::routes(),
        monitoring::events::routes(),
        monitoring::health::routes(),
        monitoring::metrics::routes(),
        monitoring::overview::routes(),
        monitoring::past_use::routes(),
        workload::batch_controls::routes(),
        workload::batches::routes(),
        workload::bulk_reads::routes(),
        workload::images::routes(),
        workload::inputs::routes(),
        workload::jobs::routes(),
        workload::launchers::routes(),
        workload::listings::routes(),
        workload::notifications::routes(),
        workload::output::routes(),
        workload::pipelines::routes(),
        workload::processes::routes(),
        workload::questions::routes(),
        workload::schedule_changes::routes(),
        workload::schedules::routes(),
        workload::secrets::routes(),
        workload::services::routes(),
        workload::streams::routes(),
        workload::submission::routes(),
        workload::task_inputs::routes(),
        workload::usage::routes(),
    ]
    .into_iter()
    .flatten()
}

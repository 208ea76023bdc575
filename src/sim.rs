//! The simulator: replays a trace through the real `Scheduler` and `State::apply`, on a simulated clock.

pub use slotkeeper_sim::sim::{
    Configuration, Costs, JOBS_MAX, Job, Load, NodeGroup, Packing, Pools, ReadError, ReplayError, Summary,
    TenantSummary, Trace, figure_rows, generate, html, pack, read_nodes, read_shapes, read_trace, replay,
};

/// Thresholds for a pool: planned from a `model` of its `demand`, or learned by the `advisor` in replays.
pub mod scaling {
    pub use slotkeeper_sim::sim::scaling::{
        DISCOUNT, Demand, Model, PRICE_MAX, Problem, Proposal, Rates, ScalingError, Training, advise,
    };
}

//! The scheduler and the autoscaler together, where their features meet.

mod backlogs;
mod batches;
mod claims;
mod default_strategy;
mod dependencies;
mod estimates;
mod kept;
mod machines;
mod moves;
mod oracle;
mod queue_limits;
mod random;
mod requests;
mod services;
mod shorthand;
mod starvation;
mod sweeps;
mod world;

//! The built-in placement strategies. Each is stateless and depends only on its `View`.

mod any_fit;
mod auto;
mod fewest_machines;
mod least_fragmentation;
mod least_utilization;
mod most_utilization;
mod optimal;
mod vectors;

pub use any_fit::AnyFit;
pub(crate) use auto::Auto;
pub(crate) use fewest_machines::FewestMachines;
pub use least_fragmentation::LeastFragmentation;
pub use least_utilization::LeastUtilization;
pub use most_utilization::MostUtilization;
pub use optimal::Optimal;
pub use vectors::{BestFit, DotProduct};

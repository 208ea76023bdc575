//! `OMP_NUM_THREADS`. A slot has a CPU quota and no affinity, so programs learn their CPUs from it.
//! A value that Slotkeeper has set belongs to one script or task. Only the user's own is inherited.

use slotkeeper_api::capacity::resources::Profile;

use crate::description::Variables;
use crate::variable;

pub(super) const THREADS: &str = "OMP_NUM_THREADS";
/// The value that the node has set, or 0 if the user has set one.
const AUTOMATIC: &str = "SLOTKEEPER_SLURM_THREADS";

/// Whether a node or an agent has set the value of this process.
pub(super) fn is_automatic() -> bool {
    let of_agent = || {
        let profile: Profile = serde_json::from_str(&variable("SLOTKEEPER_PROFILE")?).ok()?;
        Some((profile.cpu_cores.millis / 1000).max(1).to_string())
    };
    variable(THREADS) == variable(AUTOMATIC).or_else(of_agent)
}

pub(super) fn set_default(variables: &mut Variables, cpus: u32) {
    if variables.get(THREADS).is_some() {
        return mark_as_users(variables);
    }
    variables.set(THREADS, cpus);
    variables.set(AUTOMATIC, cpus);
}

pub(super) fn mark_as_users(variables: &mut Variables) {
    variables.set(AUTOMATIC, 0);
}

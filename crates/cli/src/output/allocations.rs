//! Text formatting of allocations and refusal reasons.

use slotkeeper_api::framework::allocations::{Allocation, AllocationState, EndedAllocation};
use slotkeeper_api::framework::reasons::RefusalReasonCount;
use slotkeeper_api::workload::launch::Exit;

use super::amounts::amounts;
use super::table::Table;

pub(crate) fn allocations_table(allocations: &[Allocation]) -> Table {
    let mut table =
        Table::new(&["ALLOCATION", "JOB", "TASK MANAGER", "SLOT", "ADDRESS", "TOKEN", "STATE", "PROFILE"]);
    for allocation in allocations {
        table.row([
            allocation.allocation_id.to_string(),
            allocation.job_id.to_string(),
            allocation.task_manager_id.to_string(),
            allocation.slot_index.to_string(),
            allocation.address.to_string(),
            allocation.fencing_token.to_string(),
            match allocation.revoke_at {
                _ if allocation.unreachable => "unreachable".to_owned(),
                _ if allocation.stopping => "stopping".to_owned(),
                Some(at) => format!("{} until {at}", state_text(allocation.state)),
                None => state_text(allocation.state).to_owned(),
            },
            crate::capacity::devices::beside(amounts(&allocation.profile), &allocation.devices),
        ]);
    }
    table
}

pub(crate) fn state_text(state: AllocationState) -> &'static str {
    match state {
        AllocationState::Pending => "pending",
        AllocationState::Active => "active",
    }
}

/// The most exact reason why an allocation ended.
pub(crate) fn end_reason(ended: &EndedAllocation) -> &str {
    ended.cause.as_deref().unwrap_or(&ended.reason)
}

/// `status 3`, or `signal 9 (out of memory)`.
pub(crate) fn exit_text(exit: &Exit) -> String {
    let how = match (exit.code, exit.signal) {
        (Some(code), _) => format!("status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "an unknown status".to_owned(),
    };
    if exit.out_of_memory { format!("{how} (out of memory)") } else { how }
}

/// A message of several lines as one cell of a table.
pub(crate) fn one_line(text: &str) -> String {
    text.lines().collect::<Vec<_>>().join(" | ")
}

/// A process's output without the control characters that a terminal would execute.
pub(crate) fn stderr_text(text: &str) -> String {
    text.replace("\r\n", "\n").replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "?")
}

/// `no_free_slot: 3, too_small: 1`.
pub(crate) fn reasons_text(reasons: &[RefusalReasonCount]) -> String {
    let parts: Vec<String> =
        reasons.iter().map(|counted| format!("{}: {}", counted.reason, counted.task_managers)).collect();
    parts.join(", ")
}

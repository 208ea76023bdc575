//! The invariant of the state's extension.

use super::{Checked, Finding, require};

pub(super) fn details_end_with_their_subjects(state: &Checked<'_>) -> Finding {
    for (id, _) in state.each(&state.extension.jobs) {
        require(state.jobs.contains_key(id), || format!("job {id} has left its details"))?;
    }
    Ok(())
}

//! The invariant of the history and the dates.

use super::{Checked, Finding, require};
use crate::entities::cluster::dates::CORRECTIONS_MAX;
use crate::history::{Counts, Fingerprint};
use crate::limits::to_u64;

pub(super) fn a_job_is_in_one_place(state: &Checked<'_>) -> Finding {
    let history = state.history();
    for (id, _) in state.each(&state.jobs) {
        require(!history.has(id), || format!("job {id} is also in the history"))?;
    }

    let mut counts = Counts::default();
    let mut uses = 0;
    for (ended_at, id) in state.each(history.by_end.iter()) {
        let record = history.record(id).filter(|record| record.job.summary.ended_at == *ended_at);
        let record = record.ok_or_else(|| format!("the history lacks a part of job {id}"))?;
        counts.add(&Counts::one(&record.job.summary));
        uses += record.shared().count();
    }
    for segment in state.each(history.segments.values()) {
        let listed = segment.fingerprints.len() / size_of::<Fingerprint>();
        require(to_u64(listed) == segment.counts.total(), || format!("{} is miscounted", segment.file.key))?;
        counts.add(&segment.counts);
    }

    let users: usize =
        history.shared.values().map(|(users, _)| usize::try_from(*users).unwrap_or(usize::MAX)).sum();
    let is_counted = counts == history.counts && users == uses && history.jobs.len() == history.by_end.len();
    require(is_counted, || "the history is miscounted".to_owned())?;
    let corrections = &state.dates().0;
    require(corrections.is_sorted() && corrections.len() <= CORRECTIONS_MAX, || {
        "the dates are out of order".to_owned()
    })
}

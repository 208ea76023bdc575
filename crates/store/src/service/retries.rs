//! The parts of the leader's clean-up that have failed. Each is retried with exponential backoff, and keeps
//! the alarm raised until it succeeds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// The count of the whole store, with the removal of unused folders.
    Folders,
    History,
    /// The removal of the results below this prefix.
    Job(String),
}

struct Failure {
    cause: String,
    pause: Duration,
    retry_at: Instant,
}

#[derive(Default)]
pub(super) struct Retries(BTreeMap<Part, Failure>);

impl Retries {
    /// `None` unless the last try has failed.
    pub(super) fn retry_at(&self, part: &Part) -> Option<Instant> {
        self.0.get(part).map(|failure| failure.retry_at)
    }

    pub(super) fn note_failure(&mut self, part: Part, cause: String, now: Instant) {
        let pause = self.0.get(&part).map_or(FIRST_PAUSE, |earlier| PAUSE_MAX.min(earlier.pause * 2));
        self.0.insert(part, Failure { cause, pause, retry_at: now + pause });
    }

    pub(super) fn note_success(&mut self, part: &Part) {
        self.0.remove(part);
    }

    /// Forgets the jobs that are not among the sorted `prefixes`, as after a removal by the operator.
    pub(super) fn retain_jobs(&mut self, prefixes: &[String]) {
        self.0.retain(|part, _| match part {
            Part::Job(prefix) => prefixes.binary_search(prefix).is_ok(),
            Part::Folders | Part::History => true,
        });
    }

    /// The text of the alarm.
    pub(super) fn problem(&self) -> Option<String> {
        let (part, failure) = self.0.first_key_value()?;
        let prefix = match part {
            Part::Folders => "queues",
            Part::History => "history",
            Part::Job(prefix) => prefix,
        };
        let others = match self.0.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!("the leader cannot clean up `{prefix}`{others}, and keeps trying; {}", failure.cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_failure_backs_off_and_keeps_its_alarm_while_other_parts_succeed() {
        let stuck = Part::Job("jobs/a".to_owned());
        let start = Instant::now();
        let mut retries = Retries::default();

        let mut tries = Vec::new();
        for second in 0..2_400 {
            let now = start + Duration::from_secs(second);
            if retries.retry_at(&stuck).is_none_or(|at| at <= now) {
                retries.note_failure(stuck.clone(), "denied".to_owned(), now);
                tries.push(second);
            }
            retries.note_success(&Part::Folders);
            retries.retain_jobs(&["jobs/a".to_owned()]);
            assert!(retries.problem().unwrap().contains("`jobs/a`"));
        }
        assert_eq!(tries, [0, 2, 6, 14, 30, 62, 126, 254, 510, 1_022, 1_622, 2_222]);

        retries.retain_jobs(&[]);
        assert_eq!(retries.problem(), None);
    }
}

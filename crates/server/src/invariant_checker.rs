//! Periodic invariant checker for the applied state.
//!
//! It checks the invariants of `state/invariants.rs` on a copy of the state in the background, so it never
//! blocks `apply`. It uses a small share of one core at any state size. On a violation the node names the
//! invariant and exits rather than serve corrupt state.

use std::time::Duration;

use slotkeeper_base::background;
use slotkeeper_base::logging;
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::{Checked, State};

/// The least time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The offset between the checks of members that started together. For some tenths of a second after a check
/// begins, `apply` must copy most of what it changes. Members should not all slow down at once.
const STAGGER: Duration = Duration::from_secs(1);
/// The pause is at least this multiple of a check's cost, which limits checks to 1% of a core.
const PAUSE_PER_COST: u32 = 100;
/// The most violations that a message lists.
const NAMED_MAX: usize = 5;

/// Checks until an invariant is broken, and returns the error message.
pub(crate) async fn broken(replica: Replica, node_id: u64) -> String {
    let mut earlier: Option<State> = None;
    let mut pause = first_pause(node_id);
    loop {
        tokio::time::sleep(pause).await;
        let (checking, before) = (replica.clone(), earlier.take());
        let checked = background::aside(move |pace| {
            let checked = check(&checking, before, || pace.step_aside(), &|| pace.rest_long());
            (checked, pace.worked())
        });
        let ((state, violations), cost) = match checked.await {
            Ok(checked) => checked,
            Err(error) => {
                logging::warn!(%error, "the invariants were not checked");
                continue;
            }
        };
        logging::debug!(?cost, revision = %state.revision(), "the invariants were checked");
        if let Some(violations) = violations {
            return violations;
        }
        earlier = Some(state);
        pause = pause_after(cost);
    }
}

/// Copies the current state, calls `copied`, and checks the copy with pauses. The cost includes freeing the
/// earlier copy.
fn check(
    replica: &Replica,
    earlier: Option<State>,
    copied: impl FnOnce(),
    rest: &dyn Fn(),
) -> (State, Option<String>) {
    let state = replica.read().clone();
    copied();
    let violations = violations(Checked { state: &state, rest }, earlier.as_ref());
    (state.into_earlier(), violations)
}

fn first_pause(node_id: u64) -> Duration {
    CHECK_INTERVAL + STAGGER * u32::try_from(node_id % 5).expect("a remainder is small")
}

fn pause_after(cost: Duration) -> Duration {
    CHECK_INTERVAL.max(cost * PAUSE_PER_COST)
}

/// The violations in `state`, or in the transition from `earlier`.
fn violations(state: Checked<'_>, earlier: Option<&State>) -> Option<String> {
    let mut found = state.violations();
    if let Some(earlier) = earlier {
        found.extend(state.violations_since(earlier));
    }
    if found.is_empty() {
        return None;
    }
    let named: Vec<String> = found.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let more = found.len().saturating_sub(NAMED_MAX);
    let more = if more == 0 { String::new() } else { format!("; and {more} more") };
    Some(format!("the state at revision {} is broken: {}{more}", state.revision(), named.join("; ")))
}

#[cfg(test)]
mod tests {
    use slotkeeper_raft::replica::PreparedState;
    use slotkeeper_state::{ClusterId, LogicalTime, Record, SessionStart};

    use super::*;

    fn begun() -> State {
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        let mut state = State::new();
        state.apply(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) }));
        state
    }

    /// A state whose default queue is charged for a slot that no job holds.
    fn unsound() -> State {
        let mut json = serde_json::to_value(begun()).unwrap();
        json[0]["queues"]["default"]["used"]["slots"] = 1.into();
        let mut state: State = serde_json::from_value(json).unwrap();
        state.rebuild_indexes();
        state
    }

    #[test]
    fn a_broken_invariant_of_the_state_in_force_is_named() {
        let replica = Replica::new();
        assert_eq!(check(&replica, None, || (), &|| ()).1, None);
        replica.replace(PreparedState::unchecked(unsound())).unwrap();
        let sentence = check(&replica, None, || (), &|| ()).1.unwrap();
        assert!(
            sentence.starts_with("the state at revision 1 is broken: I5 (usage is the sum): "),
            "{sentence}"
        );
    }

    #[test]
    fn a_state_that_went_back_is_named_and_a_sound_one_is_not() {
        let (earlier, later) = (State::new(), begun());
        let violations = |state, earlier| violations(Checked { state, rest: &|| () }, Some(earlier));
        assert_eq!(violations(&later, &earlier), None);
        assert!(violations(&earlier, &later).is_some_and(|sentence| sentence.contains("I8 ")));
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_were_started_together_check_one_after_the_other() {
        let replica = Replica::new();
        replica.replace(PreparedState::unchecked(unsound())).unwrap();
        let started = tokio::time::Instant::now();
        let found_after = async |node_id| {
            broken(replica.clone(), node_id).await;
            started.elapsed()
        };
        let mut found = futures::future::join_all((1..=5).map(found_after)).await;
        found.sort();
        assert!(found.windows(2).all(|pair| pair[1] - pair[0] >= STAGGER), "{found:?}");
        assert!(found[4] < CHECK_INTERVAL * 2, "{found:?}");
    }

    #[test]
    fn the_pause_grows_with_the_cost() {
        assert_eq!(pause_after(Duration::from_millis(1)), CHECK_INTERVAL);
        assert_eq!(pause_after(Duration::from_secs(2)), Duration::from_secs(200));
    }
}

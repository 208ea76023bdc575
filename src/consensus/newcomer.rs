//! A member that has just joined, and goes through all that was decided before it came.
//!
//! That takes whole processors for seconds, and nobody waits for it. What it promises: on a machine that others keep busy, which may be the
//! servers that clients do wait for, it takes a sixth of the processors; it never rests on a machine of its own, nor
//! over the log once it has a vote, nor for longer than half a minute over a snapshot and as long over the log. What it must not do: hold back
//! what was decided since it came, which it might never get through. Tested below; `benches/scale` measures it.

use std::thread;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;

use super::types::{Raft, StoredMembership};
use crate::clock::{Clock as _, ProcessorTimes, SystemClock};

/// So much of the machine is the newcomer's.
const OWN_PERCENT: u64 = 17;
/// Others that take more keep the machine busy.
const OTHERS_PERCENT: u64 = 33;
/// The kernel counts in steps of this length.
const STEP: Duration = Duration::from_millis(10);
/// For so long it counts what was taken; what it left to others before that gives it no claim.
const MEMORY: Duration = Duration::from_secs(2);
/// After so long it has given way enough.
const PATIENCE: Duration = Duration::from_secs(30);

/// Keeps this process within its share of a busy machine.
#[derive(Debug)]
pub(crate) struct Courtesy {
    until: Instant,
    looked_at: Instant,
    counted_from: Option<(Instant, ProcessorTimes)>,
    has_rested: bool,
}

impl Courtesy {
    /// Nothing on a runtime of one thread: whoever chose that wants the same to happen each time.
    pub(crate) fn new() -> Option<Self> {
        let now = SystemClock.now();
        let is_real = Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread;
        is_real.then(|| Self { until: now + PATIENCE, looked_at: now, counted_from: None, has_rested: false })
    }

    /// Lets this thread rest for as long as the process has more than its share. It may be called for every little step.
    pub(crate) fn give_way_blocking(&mut self) {
        while self.calls_for_a_rest() {
            thread::sleep(STEP);
        }
    }

    fn calls_for_a_rest(&mut self) -> bool {
        self.calls_for_a_rest_at(SystemClock.now(), ProcessorTimes::now)
    }

    fn calls_for_a_rest_at(&mut self, now: Instant, look: impl FnOnce() -> Option<ProcessorTimes>) -> bool {
        if now < self.looked_at + STEP || now >= self.until {
            return false;
        }
        self.looked_at = now;
        let Some(times) = look() else { return false };
        let (since, earlier) = self.counted_from.unwrap_or((now, times));
        let is_crowding = crowds_others(times.since(earlier));
        let is_forgotten = !is_crowding && now >= since + MEMORY;
        self.counted_from = Some(if is_forgotten { (now, times) } else { (since, earlier) });
        if is_crowding && !std::mem::replace(&mut self.has_rested, true) {
            tracing::info!(
                share_percent = OWN_PERCENT,
                for_at_most = ?PATIENCE,
                "others keep this machine busy, so this new member catches up with a share of its processors only"
            );
        }
        is_crowding
    }
}

/// Paces the applying on a member that has joined with nothing.
#[derive(Debug)]
pub(crate) struct Newcomer {
    node_id: u64,
    has_vote: CancellationToken,
    courtesy: Courtesy,
}

impl Newcomer {
    /// Nothing where there is no [`Courtesy`].
    pub(crate) fn new(node_id: u64) -> Option<Self> {
        Some(Self { node_id, has_vote: CancellationToken::new(), courtesy: Courtesy::new()? })
    }

    /// Tells this one, as soon as the log of the engine names it as a voter, that it may be elected, and clients would wait for it.
    pub(crate) fn vote_watch(&self) -> VoteWatch {
        VoteWatch(self.has_vote.clone())
    }

    /// Whether it has no vote and is still going through the past, with `applied` as the members that it has come to.
    pub(crate) fn is_in_no_hurry(&self, applied: &StoredMembership) -> bool {
        applied.membership().get_node(&self.node_id).is_none() && !self.has_vote.is_cancelled()
    }

    /// Rests for as long as the process has more than its share.
    pub(crate) async fn give_way(&mut self) {
        while !self.has_vote.is_cancelled() && self.courtesy.calls_for_a_rest() {
            tokio::time::sleep(STEP).await;
        }
    }
}

fn crowds_others(ProcessorTimes { all, busy, own }: ProcessorTimes) -> bool {
    own * 100 > all * OWN_PERCENT && busy.saturating_sub(own) * 100 > all * OTHERS_PERCENT
}

/// See [`Newcomer::vote_watch`].
pub(crate) struct VoteWatch(CancellationToken);

impl VoteWatch {
    /// Ends with the vote, or with the engine.
    pub(crate) async fn run(self, raft: Raft) {
        let (mut metrics, node_id) = (raft.server_metrics(), *raft.node_id());
        while !metrics.borrow_watched().membership_config.voter_ids().any(|voter| voter == node_id) {
            if metrics.changed().await.is_err() {
                break;
            }
        }
        self.0.cancel();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::super::types::{NodeAddress, log_id};
    use super::*;

    #[test]
    fn it_gives_way_only_where_it_has_more_than_its_share_and_others_are_busy() {
        let crowds = |own, others| crowds_others(ProcessorTimes { all: 100, busy: own + others, own });
        assert!(crowds(40, 55));
        assert!(!crowds(OWN_PERCENT, 75), "that is its share");
        assert!(!crowds(95, 5), "the machine is its own");
        assert!(!crowds_others(ProcessorTimes { all: 0, busy: 0, own: 0 }));
    }

    /// In how many of so many steps a newcomer works that could use one of two processors, beside others that take `others` percent of both.
    fn steps_worked(courtesy: &mut Courtesy, times: &mut ProcessorTimes, steps: u32, others: u64) -> u32 {
        let (begun, mut worked) = (courtesy.looked_at, 0);
        for step in 1..=steps {
            let works = !courtesy.calls_for_a_rest_at(begun + STEP * step, || Some(*times));
            let own = if works { 50 } else { 0 };
            *times = ProcessorTimes {
                all: times.all + 100,
                busy: times.busy + own + others,
                own: times.own + own,
            };
            worked += u32::from(works);
        }
        worked
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn it_keeps_to_its_share_while_others_are_busy_says_so_once_and_ends_with_its_patience() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _logging = tracing::subscriber::set_default(subscriber);
        let times_said = || std::fs::read_to_string(log.path()).unwrap().matches("machine busy").count();
        let (mut courtesy, mut times) =
            (Courtesy::new().unwrap(), ProcessorTimes { all: 0, busy: 0, own: 0 });
        let mut worked = |steps, others| steps_worked(&mut courtesy, &mut times, steps, others);
        assert_eq!(worked(400, 5), 400, "the machine is its own");
        assert_eq!(times_said(), 0);
        worked(600, 50);
        let share = worked(1_000, 50);
        assert!((320..=360).contains(&share), "{share} steps of 1,000 on one of two processors");
        worked(1_000, 50);
        assert_eq!(worked(100, 50), 100, "it has given way enough");
        assert_eq!(times_said(), 1);
    }

    fn members(ids: &[u64]) -> StoredMembership {
        let address = NodeAddress { api_addr: "a:1".into(), peer_addr: "a:2".into(), ..Default::default() };
        let nodes: BTreeMap<_, _> = ids.iter().map(|id| (*id, address.clone())).collect();
        let membership = openraft::Membership::new(vec![BTreeSet::from([1])], nodes).unwrap();
        StoredMembership::new(Some(log_id(1, 1)), membership)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn it_hurries_from_its_own_entry_on_and_with_a_vote() {
        let newcomer = Newcomer::new(7).unwrap();
        assert!(newcomer.is_in_no_hurry(&members(&[1])));
        assert!(!newcomer.is_in_no_hurry(&members(&[1, 7])));
        newcomer.vote_watch().0.cancel();
        assert!(!newcomer.is_in_no_hurry(&members(&[1])));
    }

    #[tokio::test]
    async fn a_simulation_knows_nothing_of_the_machine() {
        assert!(Newcomer::new(7).is_none());
    }
}

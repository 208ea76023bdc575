//! Leases of elections: renewal, expiry, waiting candidates, and changes of the leader.

use std::future;
use std::time::Duration;

use slotkeeper_leader::{HeartbeatError, Standing, SubmitError};
use slotkeeper_raft::replica;
use slotkeeper_state::election::{Candidacy, ElectionName};
use slotkeeper_state::{Record, SessionStart, SettingsPatch};
use tokio::task::JoinHandle;

use super::rig::{DEADLINE, Rig, eventually};

const LEASE_MS: u64 = 600;
const GRACE_MS: u64 = 400;

async fn rig() -> Rig {
    let rig = Rig::manual().await;
    rig.patch(SettingsPatch { lease_grace_ms: Some(GRACE_MS), ..Default::default() }).await;
    rig
}

fn name(text: &str) -> ElectionName {
    text.parse().unwrap()
}

fn candidacy(candidate: &str, lease_ms: u64) -> Candidacy {
    Candidacy { candidate: candidate.into(), lease_ms, allocation: None }
}

async fn campaign(rig: &Rig, candidate: &str) -> Result<Standing, HeartbeatError> {
    rig.leader.campaign(&name("election"), &candidacy(candidate, LEASE_MS), future::ready(())).await
}

fn waiting(rig: &Rig, candidate: &str) -> JoinHandle<Result<Standing, HeartbeatError>> {
    let (leader, candidacy) = (rig.leader.clone(), candidacy(candidate, LEASE_MS));
    tokio::spawn(async move { leader.campaign(&name("election"), &candidacy, future::pending()).await })
}

async fn answer(waiting: JoinHandle<Result<Standing, HeartbeatError>>) -> Result<Standing, HeartbeatError> {
    tokio::time::timeout(DEADLINE, waiting).await.unwrap().unwrap()
}

fn holder(standing: &Standing) -> &str {
    &standing.holder.as_ref().unwrap().candidate
}

/// Moves the clock, and waits until another election's lease of that length shows that leases have been
/// judged.
async fn advance(rig: &Rig, ms: u64) {
    let sentinel = name("sentinel");
    rig.leader.campaign(&sentinel, &candidacy("sentinel", ms), future::ready(())).await.unwrap();
    rig.clock.advance(Duration::from_millis(ms));
    rig.until("the sentinel's lease ran out", |state| {
        state.elections().get(&sentinel).unwrap().lease.is_none()
    })
    .await;
}

#[tokio::test]
async fn a_waiting_candidate_wins_a_full_lease_after_the_last_renewal_and_not_before() {
    let rig = rig().await;
    let won = campaign(&rig, "a").await.unwrap();
    let waiting = waiting(&rig, "b");
    advance(&rig, LEASE_MS - 1).await;
    assert_eq!(campaign(&rig, "a").await.unwrap().term, won.term);
    advance(&rig, LEASE_MS - 1).await;
    assert_eq!(holder(&campaign(&rig, "c").await.unwrap()), "a");
    rig.clock.advance(Duration::from_millis(1));
    let next = answer(waiting).await.unwrap();
    assert!(holder(&next) == "b" && next.term > won.term, "{next:?}");
    advance(&rig, LEASE_MS - 1).await;
    assert_eq!(
        holder(&campaign(&rig, "a").await.unwrap()),
        "b",
        "the time spent waiting is not part of the lease"
    );
}

#[tokio::test]
async fn renewals_and_lost_campaigns_stay_out_of_the_log() {
    let rig = rig().await;
    let won = campaign(&rig, "a").await.unwrap();
    for candidate in ["a", "b", "a"] {
        assert_eq!(campaign(&rig, candidate).await.unwrap(), won);
    }
    assert_eq!(rig.replica.revision(), won.revision);
}

#[tokio::test]
async fn a_leader_that_can_not_prove_that_it_leads_renews_nothing() {
    let rig = rig().await;
    campaign(&rig, "a").await.unwrap();
    rig.log.fail_barriers();
    assert!(matches!(campaign(&rig, "a").await, Err(HeartbeatError::Unavailable(_))));
}

#[tokio::test]
async fn a_leader_that_has_applied_the_start_of_a_later_session_renews_nothing() {
    let rig = rig().await;
    campaign(&rig, "a").await.unwrap();
    let start = {
        let state = rig.replica.read();
        SessionStart { cluster: state.cluster().unwrap(), node_id: 2, at: state.now() }
    };
    rig.replica.apply(&replica::seal(&Record::Begin(start))).unwrap();
    assert_eq!(campaign(&rig, "a").await, Err(SubmitError::LeadershipLost.into()));
}

#[tokio::test]
async fn a_new_leader_gives_the_holder_a_full_lease_and_grace() {
    let rig = rig().await;
    let won = campaign(&rig, "a").await.unwrap();
    let interrupted = waiting(&rig, "b");
    advance(&rig, LEASE_MS - 1).await;
    rig.log.follow(None);
    assert_eq!(answer(interrupted).await, Err(SubmitError::LeadershipLost.into()));
    eventually("the session is over", || !rig.leader.is_serving()).await;
    rig.serve(2).await;
    advance(&rig, LEASE_MS + GRACE_MS - 1).await;
    assert_eq!(campaign(&rig, "b").await.unwrap().term, won.term);
    rig.clock.advance(Duration::from_millis(1));
    assert_eq!(holder(&answer(waiting(&rig, "b")).await.unwrap()), "b");
}

#[tokio::test]
async fn a_renewal_that_meets_the_expiry_on_its_way_to_the_log_does_not_keep_the_term() {
    let rig = rig().await;
    let won = campaign(&rig, "a").await.unwrap();
    rig.log.hold();
    rig.clock.advance(Duration::from_millis(LEASE_MS));
    rig.until_held(1).await;
    let renewal = waiting(&rig, "a");
    // This campaign asks for its barrier no earlier than the renewal does.
    let other = tokio::spawn({
        let leader = rig.leader.clone();
        async move { leader.campaign(&name("election"), &candidacy("b", LEASE_MS), future::ready(())).await }
    });
    assert_eq!(answer(other).await.unwrap().term, won.term);
    assert!(!renewal.is_finished());
    rig.log.release();
    assert!(answer(renewal).await.unwrap().term > won.term);
}

//! Idempotency keys through the round loop.

use std::time::Duration;

use slotkeeper_leader::{Intent, LeaderOptions};
use slotkeeper_state::{Command, Rejection, SettingsPatch};

use super::rig::{Rig, granted, job_id, keyed, put_job, register, request};

fn ask(key: &str, body: u8, wait_ms: u64) -> slotkeeper_leader::Submission {
    keyed(key, body, Intent::Allocate(request("job", 1, wait_ms)))
}

#[tokio::test]
async fn the_same_key_gives_the_same_allocation() {
    let rig = Rig::new().await;
    rig.task_manager("tm", 4).await;
    rig.job("job", 0).await;
    let first = rig.leader.submit(ask("key", 1, 0)).await.unwrap();
    let rounds = rig.rounds().len();
    let again = rig.leader.submit(ask("key", 1, 0)).await.unwrap();
    assert_eq!(granted(&first), granted(&again));
    assert_eq!(first.revision, again.revision);
    assert!(!first.replayed && again.replayed);
    assert_eq!(rig.rounds().len(), rounds, "an answer that is known needs no round");
}

#[tokio::test]
async fn a_key_that_is_in_flight_is_answered_only_after_its_round() {
    let rig = Rig::new().await;
    rig.task_manager("tm", 4).await;
    rig.job("job", 0).await;
    rig.log.hold();
    let first = rig.send(ask("key", 1, 0));
    rig.until_held(1).await;
    let again = rig.send(ask("key", 1, 0));
    tokio::task::yield_now().await;
    assert!(!again.is_finished());
    rig.log.release();
    let (first, again) = (first.await.unwrap().unwrap(), again.await.unwrap().unwrap());
    assert_eq!(granted(&first), granted(&again));
}

#[tokio::test]
async fn a_key_that_waits_waits_once() {
    let rig = Rig::new().await;
    rig.job("job", 0).await;
    let first = rig.send(ask("key", 1, 30_000));
    tokio::task::yield_now().await;
    let again = rig.send(ask("key", 1, 30_000));
    let other = rig.leader.submit(ask("key", 2, 30_000)).await.unwrap();
    assert_eq!(*other.result, Err(Rejection::IdempotencyKeyReused));
    rig.task_manager("tm", 4).await;
    let (first, again) = (first.await.unwrap().unwrap(), again.await.unwrap().unwrap());
    assert_eq!(granted(&first), granted(&again));
    assert_eq!(rig.replica.read().allocations().len(), 1);
}

#[tokio::test]
async fn a_waiting_request_takes_no_slot_once_its_key_is_superseded() {
    let rig = Rig::new().await;
    rig.job("job", 0).await;
    let late = rig.leader.hand_in(ask("slotkeeper-seq:a:1", 1, 30_000)).unwrap();
    let next = rig.leader.hand_in(ask("other", 1, 30_000)).unwrap();
    let later_write = keyed("slotkeeper-seq:a:2", 1, Intent::Command(register("tm", "session", 1)));
    rig.leader.submit(later_write).await.unwrap();
    assert_eq!(*late.await.unwrap().result, Err(Rejection::IdempotencyKeySuperseded(2)));
    assert_eq!(granted(&next.await.unwrap()).len(), 1);
}

#[tokio::test]
async fn a_key_with_another_body_is_refused() {
    let rig = Rig::new().await;
    rig.task_manager("tm", 4).await;
    rig.job("job", 0).await;
    rig.leader.submit(ask("key", 1, 0)).await.unwrap();
    let other = rig.leader.submit(ask("key", 2, 0)).await.unwrap();
    assert_eq!(*other.result, Err(Rejection::IdempotencyKeyReused));
}

#[tokio::test]
async fn a_key_is_remembered_across_sessions() {
    let rig = Rig::new().await;
    rig.task_manager("tm", 4).await;
    rig.job("job", 0).await;
    let first = rig.leader.submit(ask("key", 1, 0)).await.unwrap();
    rig.log.follow(None);
    super::rig::eventually("the session is over", || !rig.leader.is_serving()).await;
    rig.serve(2).await;
    let again = rig.leader.submit(ask("key", 1, 0)).await.unwrap();
    assert_eq!(granted(&first), granted(&again));
    assert!(again.replayed);
}

/// Runs on tokio's paused clock, which jumps to the next timer.
#[tokio::test(start_paused = true)]
async fn new_keys_are_refused_without_the_log_while_all_are_taken_and_served_again_when_they_have_aged() {
    let rig = Rig::with(LeaderOptions::default()).await;
    rig.patch(SettingsPatch { idempotency_keys_max: Some(1_000), ..Default::default() }).await;
    let put = |number: u32| keyed(&format!("key-{number}"), 1, Intent::Command(put_job("job", 0, None)));
    let mut refused = 0;
    for answer in (0..1_100).map(|number| rig.send(put(number))).collect::<Vec<_>>() {
        refused +=
            usize::from(*answer.await.unwrap().unwrap().result == Err(Rejection::IdempotencyTableFull));
    }
    let is_put = |command: &&Command| matches!(command, Command::PutJob { .. });
    assert_eq!((refused, rig.rounds().iter().flatten().filter(is_put).count()), (100, 1_000));

    rig.log.hold();
    let without_key = rig.send_command(put_job("other", 0, None));
    rig.until_held(1).await;
    let refusal = rig.leader.submit(put(2_000)).await.unwrap();
    assert_eq!(*refusal.result, Err(Rejection::IdempotencyTableFull), "it waits for no round");
    rig.log.release();
    assert!(without_key.await.unwrap().unwrap().result.is_ok());
    assert!(rig.leader.submit(put(0)).await.unwrap().replayed);

    tokio::time::sleep(Duration::from_mins(14)).await;
    assert!(rig.leader.submit(put(2_000)).await.unwrap().result.is_err());
    tokio::time::sleep(Duration::from_mins(12)).await;
    assert!(rig.leader.submit(put(2_000)).await.unwrap().result.is_ok());
}

/// A thousand slots in an answer count for 126 keys, however long the addresses are.
#[tokio::test]
async fn answers_that_are_few_and_large_fill_no_memory() {
    let rig = Rig::new().await;
    rig.patch(SettingsPatch { idempotency_keys_max: Some(1_000), ..Default::default() }).await;
    for number in 0..7 {
        let Command::RegisterTaskManager { id, session, offer, labels, .. } =
            register(&format!("tm-{number}"), "first", 1_000)
        else {
            unreachable!("it registers")
        };
        let address = "a".repeat(512).into();
        rig.submit(Command::RegisterTaskManager {
            id,
            session,
            address,
            offer,
            labels,
            capabilities: Default::default(),
            resumes: None,
            launchers: Default::default(),
            problem: None,
        })
        .await;
    }
    rig.job("job", 0).await;
    let ask = |number| keyed(&format!("key-{number}"), 1, Intent::Allocate(request("job", 1_000, 0)));
    let first = rig.leader.submit(ask(0)).await.unwrap();
    let mut number = 1;
    let refused = loop {
        let outcome = rig.leader.submit(ask(number)).await.unwrap();
        if outcome.result.is_err() {
            break outcome;
        }
        number += 1;
    };
    assert_eq!(*refused.result, Err(Rejection::IdempotencyTableFull));
    assert!(rig.replica.read().idempotency().weight() < 1_000);
    assert!(rig.replica.read().idempotency().counted() >= 1_000);
    assert!(rig.leader.submit(ask(0)).await.unwrap().replayed, "what is remembered is answered");
    assert!(rig.submit(put_job("other", 0, None)).await.result.is_ok(), "no key needs no room");
    let allocations = granted(&first).iter().map(|grant| grant.id).collect();
    let back = Intent::Command(Command::Release { job: job_id("job"), allocations });
    assert!(rig.leader.submit(keyed("back", 1, back)).await.unwrap().result.is_ok(), "as does giving back");
}

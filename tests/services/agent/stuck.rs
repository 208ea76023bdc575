//! What the agent tells the cluster about work that stops slowly or not at all.

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::stage::{Mood, Stage, allocation, id};

fn stuck_lists(stage: &Stage) -> Vec<Value> {
    let asked = stage.server.asked().into_iter().filter(|asked| asked.path.ends_with("/stuck-slots"));
    asked.map(|asked| asked.body["slots"].clone()).collect()
}

#[tokio::test]
async fn a_stuck_slot_is_reported_before_the_work_that_it_blocks_and_until_it_is_clean() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let _agent = stage.settled_agent().await;
    stage.hooks.fail_stop(1, true);
    stage.assign(vec![allocation(2, 0)]);
    eventually("the blocked work is given up", async || stage.failure(2).is_some()).await;
    let asked = stage.server.asked();
    let stuck = asked.iter().position(|asked| asked.path.ends_with("/stuck-slots")).unwrap();
    assert!(stuck < asked.iter().position(|asked| asked.body["failed"][0].is_object()).unwrap());
    let slot = &asked[stuck].body["slots"][0];
    assert_eq!((&slot["allocation_id"], &slot["detail"]), (&json!(id(1)), &json!("it does not die")));

    stage.change(|script| (script.mood, script.epoch) = (Mood::Disowning(409, "stale_epoch"), 2));
    eventually("the new registration is told", async || stuck_lists(&stage).len() == 2).await;
    stage.hooks.fail_stop(1, false);
    eventually("the list is emptied", async || stuck_lists(&stage).last() == Some(&json!([]))).await;
    assert_eq!(stuck_lists(&stage).len(), 3, "repeated failures send nothing");
}

#[tokio::test]
async fn a_refused_list_of_stuck_slots_holds_back_no_report() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    stage.change(|script| script.stuck_refusal = Some((400, "invalid_request")));
    let _agent = stage.settled_agent().await;
    stage.hooks.fail_stop(1, true);
    stage.assign(vec![allocation(2, 0)]);
    eventually("the blocked work is given up", async || stage.failure(2).is_some()).await;
    assert_eq!(stage.registrations(), 1);
}

#[tokio::test]
async fn heartbeats_go_at_once_after_registering_and_when_the_last_work_has_stopped() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    stage.change(|script| (script.heartbeat_interval_ms, script.lease_ms) = (3_600_000, 36_000_000));
    let _agent = stage.settled_agent().await;
    eventually("the first heartbeat comes", async || stage.heartbeats() == 1).await;
    stage.assign(vec![]);
    eventually("the second heartbeat comes", async || stage.heartbeats() == 2).await;
    let last = stage.server.asked().into_iter().rfind(|asked| asked.path.ends_with("/heartbeat")).unwrap();
    assert_eq!(last.body["held"], json!([]));
    assert!(stage.hooks.has("stopped 1"));
}

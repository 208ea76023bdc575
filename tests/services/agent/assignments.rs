//! Which allocations the agent takes, in which order it acts on them, and what it reports.

use slotkeeper_testkit::scripted_server::Reply;
use slotkeeper_testkit::wait::eventually;

use super::stage::{Stage, allocation, full_list, id, running};

#[tokio::test]
async fn new_work_is_started_and_confirmed_and_withdrawn_work_is_stopped() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    stage.assign(vec![allocation(1, 0), allocation(2, 1)]);
    eventually("the second is confirmed", async || stage.confirmed().contains(&id(2))).await;
    stage.assign(vec![allocation(2, 1)]);
    eventually("the first is stopped", async || stage.hooks.has("stopped 1")).await;
    eventually("one runs", async || running(&agent.view()) == 1).await;
    assert_eq!(stage.hooks.calls(), ["start 1", "start 2", "stop 1 withdrawn", "stopped 1"]);
}

#[tokio::test]
async fn in_one_slot_the_stop_is_over_before_the_next_start_begins() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let _agent = stage.settled_agent().await;
    stage.assign(vec![allocation(2, 0)]);
    eventually("the second runs", async || stage.confirmed().contains(&id(2))).await;
    assert_eq!(stage.hooks.calls(), ["start 1", "stop 1 withdrawn", "stopped 1", "start 2"]);
}

#[tokio::test]
async fn an_older_generation_by_long_poll_is_refused() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    // Simulates a lagging replica: the long poll is stale, while heartbeats reach the leader.
    stage.change(|script| {
        script.heartbeat_generation = Some(script.generation);
        script.generation = 9;
        script.allocations = vec![];
    });
    let polls = || stage.server.count("GET /v1/task-managers/tm-1/assignments");
    let had = polls();
    eventually("the old list was told some times", async || polls() >= had + 3).await;
    stage.more_heartbeats(3).await;
    assert_eq!(running(&agent.view()), 1);
    assert_eq!(stage.hooks.calls(), ["start 1"]);
}

#[tokio::test]
async fn a_lower_fencing_token_is_refused_and_reported() {
    let stage = Stage::with(vec![allocation(7, 0)]).await;
    let _agent = stage.settled_agent().await;
    stage.assign(vec![]);
    eventually("the first is stopped", async || stage.hooks.has("stopped 7")).await;
    stage.assign(vec![allocation(5, 0)]);
    eventually("the refusal is reported", async || stage.failure(5).is_some()).await;
    assert!(stage.failure(5).unwrap().contains("fencing token 5 is not above 7"));
    assert!(!stage.hooks.has("start 5"));
}

#[tokio::test]
async fn a_failed_start_is_cleared_away_and_reported_with_its_reason() {
    let stage = Stage::with(vec![]).await;
    let agent = stage.settled_agent().await;
    stage.hooks.fail_start(1);
    stage.assign(vec![allocation(1, 0), allocation(2, 1)]);
    eventually("the failure is reported", async || stage.failure(1).is_some()).await;
    assert_eq!(stage.failure(1).unwrap(), "no such program");
    eventually("what may be left is cleared away", async || stage.hooks.has("stop 1 start_failed")).await;
    eventually("the other one runs", async || {
        stage.confirmed().contains(&id(2)) && running(&agent.view()) == 1
    })
    .await;
    assert!(!stage.confirmed().contains(&id(1)));
}

#[tokio::test]
async fn a_start_under_way_is_broken_off_when_its_work_is_withdrawn() {
    let stage = Stage::with(vec![]).await;
    let _agent = stage.settled_agent().await;
    stage.hooks.hang_start(1);
    stage.assign(vec![allocation(1, 0)]);
    eventually("it starts", async || stage.hooks.has("start 1")).await;
    stage.assign(vec![allocation(2, 0)]);
    eventually("the next one runs", async || stage.confirmed().contains(&id(2))).await;
    assert_eq!(stage.hooks.calls(), ["start 1", "stop 1 withdrawn", "stopped 1", "start 2"]);
}

#[tokio::test]
async fn a_slot_that_can_not_be_cleaned_takes_nothing_new_until_a_later_stop_succeeds() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let _agent = stage.settled_agent().await;
    stage.hooks.fail_stop(1, true);
    stage.assign(vec![allocation(2, 0)]);
    eventually("the new one is given back", async || stage.failure(2).is_some()).await;
    assert!(stage.failure(2).unwrap().contains("slot 0 is not clean"));
    stage.hooks.fail_stop(1, false);
    eventually("the stop is tried again", async || stage.hooks.has("stopped 1")).await;
    stage.assign(vec![allocation(3, 0)]);
    eventually("the slot serves again", async || stage.confirmed().contains(&id(3))).await;
    assert!(!stage.hooks.has("start 2"));
}

#[tokio::test]
async fn work_goes_on_when_a_later_server_sends_unknown_values_and_members() {
    let later = |number, slot_index| {
        let mut allocation = allocation(number, slot_index);
        allocation["state"] = "later_value".into();
        allocation["profile"]["later_member"] = 1.into();
        allocation["later_member"] = 1.into();
        allocation
    };
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    stage.assign(vec![later(1, 0), later(2, 1)]);
    eventually("the second is confirmed", async || stage.confirmed().contains(&id(2))).await;
    stage.more_heartbeats(3).await;
    assert_eq!(running(&agent.view()), 2);
    assert_eq!(stage.hooks.calls(), ["start 1", "start 2"]);
}

#[tokio::test]
async fn a_start_that_does_not_end_holds_back_no_report() {
    let stage = Stage::with(vec![]).await;
    let _agent = stage.settled_agent().await;
    stage.hooks.hang_start(1);
    stage.assign(vec![allocation(1, 0), allocation(2, 1)]);
    eventually("the other one is confirmed", async || stage.confirmed().contains(&id(2))).await;
    assert!(!stage.confirmed().contains(&id(1)));
}

#[tokio::test]
async fn a_heartbeat_brings_the_list_when_the_poll_for_changes_hangs() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    stage.change(|script| script.changes = Some(Reply::ok(full_list(script))));
    let _agent = stage.settled_agent().await;
    eventually("a heartbeat asks for no list", async || {
        stage.server.asked().iter().any(|asked| asked.query == "omit_allocations=true")
    })
    .await;

    stage.assign(vec![]);
    eventually("the work is stopped", async || stage.hooks.has("stop 1 withdrawn")).await;
}

//! Tests of the agent's lease deadline and self-fencing.

use std::time::Duration;

use slotkeeper::agent::AgentState;
use slotkeeper_testkit::wait::eventually;

use super::stage::{LEASE, Mood, Stage, allocation, running};

#[tokio::test]
async fn past_its_deadline_the_agent_stops_all_work_by_itself_and_says_so() {
    let stage = Stage::with(vec![allocation(1, 0), allocation(2, 1)]).await;
    let agent = stage.settled_agent().await;
    stage.change(|script| script.mood = Mood::NoLeader);
    stage.more_heartbeats(2).await;
    stage.clock.advance(LEASE);
    eventually("the work is stopped", async || stage.hooks.has("stopped 1") && stage.hooks.has("stopped 2"))
        .await;
    assert!(stage.hooks.has("stop 1 lease_expired") && stage.hooks.has("stop 2 lease_expired"));
    eventually("the view says so", async || {
        agent.view().state == AgentState::Fenced && running(&agent.view()) == 0
    })
    .await;

    stage.change(|script| script.mood = Mood::Serving);
    eventually("the cluster is told", async || stage.failure(1).is_some() && stage.failure(2).is_some())
        .await;
    assert!(stage.failure(1).unwrap().contains("lease ran out"));
    eventually("it serves again", async || agent.view().state == AgentState::Registered).await;
    stage.assign(vec![allocation(3, 0)]);
    eventually("new work starts", async || stage.hooks.has("start 3")).await;
    assert_eq!(
        stage.hooks.calls().iter().filter(|call| *call == "start 1").count(),
        1,
        "the old work stays stopped"
    );
}

#[tokio::test]
async fn an_outage_shorter_than_the_deadline_stops_nothing() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    for mood in [Mood::NoLeader, Mood::Hanging, Mood::NoLeader] {
        stage.more_heartbeats(1).await;
        stage.change(|script| script.mood = mood);
        stage.clock.advance(LEASE - Duration::from_millis(1));
        // Lets the agent check its still valid lease several times.
        tokio::time::sleep(Duration::from_millis(250)).await;
        assert_eq!(running(&agent.view()), 1);
        stage.change(|script| script.mood = Mood::Serving);
        stage.more_heartbeats(2).await;
        eventually("the lease is renewed", async || {
            agent
                .view()
                .lease_ends_at
                .is_some_and(|end| end > slotkeeper_base::clock::Clock::now(&*stage.clock) + LEASE / 2)
        })
        .await;
    }
    assert_eq!(stage.hooks.calls(), ["start 1"]);
    assert_eq!(stage.registrations(), 1);
}

#[tokio::test]
async fn the_deadline_counts_from_the_sending_of_a_heartbeat_however_late_its_answer_comes() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    stage.change(|script| script.heartbeat_delay = Duration::from_millis(300));
    stage.more_heartbeats(2).await;
    // One answer is on its way; nothing that is asked after this moment is answered.
    stage.change(|script| script.mood = Mood::NoLeader);
    stage.clock.advance(LEASE - Duration::from_millis(1));
    stage.more_heartbeats(2).await;
    assert_eq!(running(&agent.view()), 1, "the lease holds for another millisecond");
    stage.clock.advance(Duration::from_millis(1));
    eventually("the lease is over", async || stage.hooks.has("stop 1 lease_expired")).await;
}

#[tokio::test]
async fn an_answer_counts_although_it_takes_a_third_of_the_lease() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    stage.change(|script| script.heartbeat_delay = LEASE / 3);
    stage.more_heartbeats(1).await;

    stage.clock.advance(LEASE / 2);
    let renewed_until = slotkeeper_base::clock::Clock::now(&*stage.clock) + LEASE;
    eventually("the lease is renewed", async || agent.view().lease_ends_at == Some(renewed_until)).await;
}

#[tokio::test]
async fn answered_heartbeats_carry_the_work_through_any_length_of_time() {
    let stage = Stage::with(vec![allocation(1, 0)]).await;
    let agent = stage.settled_agent().await;
    for _ in 0..20 {
        // The first may have been sent before the clock moved, and the last may not be answered yet.
        stage.more_heartbeats(3).await;
        stage.clock.advance(LEASE / 2);
    }
    stage.more_heartbeats(2).await;
    assert_eq!(stage.hooks.calls(), ["start 1"]);
    assert_eq!(running(&agent.view()), 1);
}

#[tokio::test]
async fn work_that_was_granted_before_a_long_pause_does_not_start_after_it() {
    let stage = Stage::with(vec![]).await;
    let agent = stage.settled_agent().await;
    eventually("it is registered", async || agent.view().state == AgentState::Registered).await;
    // The whole process sleeps past its deadline; the news of an allocation arrives meanwhile by long poll
    // only.
    stage.change(|script| script.heartbeat_generation = Some(10));
    stage.more_heartbeats(2).await;
    stage.change(|script| script.mood = Mood::Hanging);
    stage.clock.advance(LEASE);
    eventually("the lease is over", async || agent.view().state == AgentState::Fenced).await;
    stage.assign(vec![allocation(1, 0)]);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(stage.hooks.calls(), [""; 0]);
    stage.change(|script| (script.mood, script.heartbeat_generation) = (Mood::Serving, None));
    eventually("it starts once the lease holds again", async || stage.hooks.has("start 1")).await;
}

#[tokio::test]
async fn work_that_was_withdrawn_during_an_outage_does_not_start_after_it() {
    let stage = Stage::with(vec![]).await;
    let agent = stage.settled_agent().await;
    eventually("it is registered", async || agent.view().state == AgentState::Registered).await;
    stage.change(|script| script.mood = Mood::WithoutHeartbeats);
    stage.more_heartbeats(2).await;
    stage.clock.advance(LEASE);
    eventually("the lease is over", async || agent.view().state == AgentState::Fenced).await;
    stage.assign(vec![allocation(1, 0)]);
    eventually("it has heard of the work", async || !agent.view().slots.is_empty()).await;
    stage.change(|script| script.mood = Mood::NoLeader);
    stage.assign(vec![]);
    stage.change(|script| script.mood = Mood::OnlyHeartbeats);
    eventually("the lease holds again", async || agent.view().state == AgentState::Registered).await;
    stage.more_heartbeats(2).await;
    assert_eq!(stage.hooks.calls(), [""; 0]);
}

//! Requests and declarations that wait for capacity.

use std::time::Duration;

use slotkeeper_leader::{Intent, LeaderOptions, Submission, SubmitError};
use slotkeeper_state::{
    Command, Constraint, LabelOperator, Name, PlacementRules, Rejection, Reply, RequirementName,
};

use super::rig::{
    Rig, allocate, declare, granted, holds, is_insufficient, job_id, options, put_job, register, tm_id,
};

#[tokio::test]
async fn a_waiting_request_is_served_when_a_task_manager_comes() {
    let rig = Rig::new().await;
    rig.job("job", 0).await;
    let waiting = rig.send(allocate("job", 2, 30_000));
    rig.task_manager("small", 1).await;
    assert!(!waiting.is_finished());
    rig.task_manager("second", 1).await;
    assert_eq!(granted(&waiting.await.unwrap().unwrap()).len(), 2);
}

#[tokio::test]
async fn when_the_wait_is_over_the_refusal_is_decided_and_logged() {
    let rig = Rig::manual().await;
    rig.job("job", 0).await;
    let waiting = rig.send(allocate("job", 1, 1_000));
    tokio::task::yield_now().await;
    rig.clock.advance(Duration::from_millis(1_001));
    let outcome = waiting.await.unwrap().unwrap();
    assert!(is_insufficient(&outcome), "{outcome:?}");
    assert!(matches!(rig.rounds().last().unwrap()[..], [Command::Allocate(_)]));
}

#[tokio::test]
async fn a_request_that_nothing_can_serve_does_not_wait() {
    let rig = Rig::new().await;
    let outcome = rig.leader.submit(allocate("nobody", 1, 60_000)).await.unwrap();
    assert_eq!(*outcome.result, Err(Rejection::UnknownJob(job_id("nobody"))));
}

#[tokio::test]
async fn the_higher_priority_is_served_first_and_then_the_longer_wait() {
    let rig = Rig::new().await;
    for (job, priority) in [("low", 0), ("high", 5), ("late", 5)] {
        rig.job(job, priority).await;
    }
    let mut waiting = Vec::new();
    for job in ["low", "high", "late"] {
        waiting.push(rig.send(allocate(job, 1, 30_000)));
        tokio::task::yield_now().await;
    }
    for (number, served) in [1, 2, 0].into_iter().enumerate() {
        rig.task_manager(&format!("tm-{number}"), 1).await;
        let place = waiting.iter().position(|answer| answer.is_finished());
        let answered = waiting.remove(place.expect("a slot serves somebody in its own round"));
        let outcome = answered.await.unwrap().unwrap();
        assert_eq!(granted(&outcome)[0].job, job_id(["low", "high", "late"][served]));
    }
}

#[tokio::test]
async fn too_many_waiting_requests_are_refused() {
    let rig = Rig::with(LeaderOptions { waiting_length: 2, ..options() }).await;
    rig.job("job", 0).await;
    let first: Vec<_> = (0..2).map(|_| rig.send(allocate("job", 1, 30_000))).collect();
    tokio::task::yield_now().await;
    let third = rig.leader.submit(allocate("job", 1, 30_000)).await;
    assert!(matches!(third, Err(SubmitError::Overloaded { .. })), "{third:?}");
    assert!(first.iter().all(|waiting| !waiting.is_finished()));
}

#[tokio::test]
async fn a_declaration_is_served_in_its_own_round_and_whenever_capacity_comes() {
    let rig = Rig::new().await;
    rig.task_manager("tm-1", 2).await;
    rig.job("job", 0).await;
    let outcome = rig.leader.submit(declare("job", 1, &[("line", 1, 3)])).await.unwrap();
    assert!(matches!(&*outcome.result, Ok(Reply::RequirementsPut { .. })));
    assert_eq!(holds(&rig.replica.read(), "job"), 2, "granted in the round of the declaration");
    let line = RequirementName::new("line").unwrap();
    let reasons = rig.leader.explain(&rig.replica.read(), &rig.leader.avoidance(), (&job_id("job"), &line));
    assert_eq!(reasons[0].reason.code(), "no_free_slot");
    rig.task_manager("tm-2", 4).await;
    rig.until("the rest is granted", |state| holds(state, "job") == 3).await;
    assert_eq!(rig.replica.read().violations(), []);
}

#[tokio::test]
async fn a_declaration_that_waits_goes_before_a_later_request_of_the_same_priority() {
    let rig = Rig::new().await;
    rig.submit(put_job("declared", 0, None)).await;
    rig.submit(put_job("asking", 0, None)).await;
    rig.leader.submit(declare("declared", 1, &[("line", 0, 1)])).await.unwrap();
    let waiting = rig.send(allocate("asking", 1, 30_000));
    tokio::task::yield_now().await;
    rig.task_manager("tm", 1).await;
    assert_eq!(holds(&rig.replica.read(), "declared"), 1);
    assert!(!waiting.is_finished());
}

#[tokio::test]
async fn a_declaration_of_many_slots_gets_all_that_there_is_room_for() {
    let rig = Rig::new().await;
    for number in 0..3 {
        rig.task_manager(&format!("tm-{number}"), 1_024).await;
    }
    rig.job("small", 0).await;
    rig.leader.submit(declare("small", 1, &[("line", 0, 1)])).await.unwrap();
    rig.until("the first is served", |state| holds(state, "small") == 1).await;
    rig.job("large", 0).await;
    rig.leader.submit(declare("large", 1, &[("line", 0, 2_500)])).await.unwrap();
    rig.until("all are granted", |state| holds(state, "large") == 2_500).await;
}

/// Requires a label that the ordinary TaskManagers lack.
fn zoned(rules: &mut PlacementRules) {
    labelled(rules, "zone");
}

fn labelled(rules: &mut PlacementRules, label: &str) {
    let (label, operator) = (Name::new(label).unwrap(), LabelOperator::Exists);
    rules.constraints.push(Constraint::Label { label, operator, values: Vec::new() });
}

fn in_zone(id: &str, slots: u32, zone: &str) -> Command {
    let Command::RegisterTaskManager { id, session, address, offer, .. } = register(id, "first", slots)
    else {
        unreachable!("it registers")
    };
    let labels = [(Name::new("zone").unwrap(), zone.to_owned())].into();
    Command::RegisterTaskManager {
        id,
        session,
        address,
        offer,
        labels,
        capabilities: Default::default(),
        resumes: None,
        launchers: Default::default(),
        problem: None,
    }
}

#[tokio::test]
async fn what_can_not_be_served_gives_nobody_of_lower_priority_its_place() {
    let rig = Rig::new().await;
    for (job, priority) in [("hopeless", 10), ("asking", 5), ("growing", 0)] {
        rig.job(job, priority).await;
    }
    let mut hopeless = declare("hopeless", 1, &[("line", 1, 1)]);
    let Intent::Command(Command::PutRequirements(put)) = &mut hopeless.intent else {
        unreachable!("it declares")
    };
    zoned(&mut put.requirements[0].rules);
    rig.leader.submit(hopeless).await.unwrap();
    rig.leader.submit(declare("growing", 1, &[("line", 0, 1)])).await.unwrap();
    let waiting = rig.send(allocate("asking", 1, 30_000));
    tokio::task::yield_now().await;
    rig.task_manager("tm", 1).await;
    assert_eq!(granted(&waiting.await.unwrap().unwrap()).len(), 1);
    assert_eq!(holds(&rig.replica.read(), "growing"), 0);
}

/// Starts four clients that keep changing their jobs. Each change makes the scheduler retry waiting demand.
fn others(rig: &Rig) -> Vec<tokio::task::JoinHandle<()>> {
    let change = |number| {
        let leader = rig.leader.clone();
        tokio::spawn(async move {
            for priority in 0..100_000 {
                let put = Intent::Command(put_job(&format!("other-{number}"), priority % 9, None));
                if leader.submit(Submission::unkeyed(put)).await.is_err() {
                    break;
                }
            }
        })
    };
    (0..4).map(change).collect()
}

#[tokio::test]
async fn who_stands_behind_thousands_that_can_not_be_served_has_a_turn_too() {
    let rig = Rig::new().await;
    rig.job("hopeless", 0).await;
    rig.job("job", 0).await;
    rig.task_manager("tm", 4).await;
    let waiting: Vec<_> = (0..3_000)
        .map(|_| {
            let mut hopeless = allocate("hopeless", 1, 60_000);
            let Intent::Allocate(request) = &mut hopeless.intent else { unreachable!("it allocates") };
            zoned(&mut request.rules);
            rig.send(hopeless)
        })
        .collect();
    let others = others(&rig);
    let outcome = rig.leader.submit(allocate("job", 1, 0)).await.unwrap();
    assert_eq!(granted(&outcome).len(), 1);
    assert!(waiting.iter().all(|waiting| !waiting.is_finished()));
    others.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn a_declaration_behind_thousands_that_can_not_be_served_has_a_turn_too() {
    let rig = Rig::new().await;
    rig.task_manager("tm", 4).await;
    for number in 0..12 {
        wanting_label(&rig, (&format!("hopeless-{number}"), 5), "zone").await;
    }
    let others = others(&rig);
    rig.job("job", 0).await;
    rig.leader.submit(declare("job", 1, &[("line", 1, 1)])).await.unwrap();
    // The pass gets only a share of the time, so the limit is the others' number of changes, not a deadline.
    while holds(&rig.replica.read(), "job") == 0 {
        assert!(!others.iter().any(tokio::task::JoinHandle::is_finished), "the last line starves");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    others.iter().for_each(tokio::task::JoinHandle::abort);
}

/// A job with 256 requirements, each for one slot on a TaskManager with `label`.
async fn wanting_label(rig: &Rig, (job, priority): (&str, i32), label: &str) {
    let names: Vec<_> = (0..256).map(|number| format!("line-{number}")).collect();
    // Without minimums, so that each is a demand of its own and not part of one gang.
    let lines: Vec<_> = names.iter().map(|name| (name.as_str(), 0, 1)).collect();
    let mut declaration = declare(job, 1, &lines);
    let Intent::Command(Command::PutRequirements(put)) = &mut declaration.intent else {
        unreachable!("it declares")
    };
    put.requirements.iter_mut().for_each(|line| labelled(&mut line.rules, label));
    rig.job(job, priority).await;
    rig.leader.submit(declaration).await.unwrap();
}

#[tokio::test]
async fn while_a_request_waits_for_thousands_of_declarations_no_lower_priority_gets_its_slot() {
    let rig = Rig::manual().await;
    rig.task_manager("unlabelled", 1).await;
    for number in 0..8 {
        wanting_label(&rig, (&format!("hopeless-{number}"), 5), "nowhere").await;
        wanting_label(&rig, (&format!("low-{number}"), 0), "zone").await;
    }
    rig.job("asking", 5).await;
    // Varies how far the scheduling pass has come when the slot appears.
    for (number, turns) in (0..600).step_by(100).enumerate() {
        let mut asked = allocate("asking", 1, 30_000);
        let Intent::Allocate(request) = &mut asked.intent else { unreachable!("it allocates") };
        zoned(&mut request.rules);
        let _waiting = rig.send(asked);
        rig.job(&format!("other-{number}"), 0).await;
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        rig.submit(in_zone(&format!("tm-{number}"), 1, "a")).await;
        rig.until("the slot is given", |state| state.allocations().len() == number + 1).await;
        assert_eq!(holds(&rig.replica.read(), "asking"), number + 1, "after {turns} turns");
    }
}

#[tokio::test]
async fn a_minimum_that_no_entry_of_the_log_can_hold_stops_nobody_else() {
    let rig = Rig::new().await;
    rig.job("job", 0).await;
    for number in 0..33 {
        rig.task_manager(&format!("{number:0>128}"), 1_024).await;
    }
    rig.leader.submit(declare("job", 1, &[("all", 33_000, 33_000)])).await.unwrap();
    rig.job("another", 0).await;
    rig.leader.submit(declare("another", 1, &[("few", 1, 1)])).await.unwrap();
    rig.until("the other job is served", |state| holds(state, "another") == 1).await;
    assert_eq!(holds(&rig.replica.read(), "job"), 0);
}

#[tokio::test]
async fn a_spread_is_looked_at_again_when_a_cordoned_task_manager_moves_elsewhere() {
    let rig = Rig::new().await;
    rig.job("job", 0).await;
    rig.submit(in_zone("one", 4, "a")).await;
    let mut declaration = declare("job", 1, &[("line", 0, 2)]);
    let Intent::Command(Command::PutRequirements(put)) = &mut declaration.intent else {
        unreachable!("it declares")
    };
    let spread = Constraint::SpreadBy { label: Name::new("zone").unwrap(), per_value_max: 1 };
    put.requirements[0].rules.constraints.push(spread);
    rig.leader.submit(declaration).await.unwrap();
    rig.until("one slot is given", |state| holds(state, "job") == 1).await;
    rig.submit(Command::Cordon { id: tm_id("one") }).await;
    rig.submit(in_zone("two", 4, "a")).await;
    assert_eq!(holds(&rig.replica.read(), "job"), 1, "one for each zone");
    rig.submit(in_zone("one", 4, "b")).await;
    rig.until("the other slot is given", |state| holds(state, "job") == 2).await;
}

#[tokio::test]
async fn a_request_that_waits_goes_before_a_later_declaration_of_the_same_priority() {
    let rig = Rig::new().await;
    rig.job("declared", 0).await;
    rig.job("asking", 0).await;
    let waiting = rig.send(allocate("asking", 1, 30_000));
    tokio::task::yield_now().await;
    rig.leader.submit(declare("declared", 1, &[("line", 1, 1)])).await.unwrap();
    rig.task_manager("tm", 1).await;
    assert_eq!(granted(&waiting.await.unwrap().unwrap()).len(), 1);
    assert_eq!(holds(&rig.replica.read(), "declared"), 0);
}

#[tokio::test]
async fn a_waiting_request_follows_its_jobs_new_priority() {
    let rig = Rig::new().await;
    rig.job("first", 0).await;
    rig.job("raised", 0).await;
    let first = rig.send(allocate("first", 1, 30_000));
    tokio::task::yield_now().await;
    let raised = rig.send(allocate("raised", 1, 30_000));
    tokio::task::yield_now().await;
    rig.job("raised", 1).await;
    rig.task_manager("tm", 1).await;
    assert_eq!(granted(&raised.await.unwrap().unwrap()).len(), 1);
    assert!(!first.is_finished());
}

#[tokio::test]
async fn a_request_whose_caller_has_gone_stops_reserving() {
    let rig = Rig::new().await;
    rig.job("large", 1).await;
    rig.job("small", 0).await;
    rig.task_manager("tm", 2).await;
    rig.leader.submit(allocate("small", 1, 0)).await.unwrap();
    let large = rig.send(allocate("large", 2, 60_000));
    tokio::task::yield_now().await;
    assert!(is_insufficient(&rig.leader.submit(allocate("small", 1, 0)).await.unwrap()));
    large.abort();
    assert_eq!(granted(&rig.leader.submit(allocate("small", 1, 15_000)).await.unwrap()).len(), 1);
}

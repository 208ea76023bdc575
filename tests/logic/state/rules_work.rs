//! Rules of the terms of a grant: launchers, exits, exclusive TaskManagers, time limits and revocations.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

const NOT_THERE: Rejection = Rejection::StaleDecision(StaleDecision::TaskManager);

/// The jobs `job` and `other`, and TaskManagers of four slots: `tm` with the launcher `sleep`, and `plain`.
fn furnished() -> Ledger {
    let mut ledger = Ledger::at_level_2();
    let offer = Offer::Static { slots: 4, slot_profile: profile(1000, 0) };
    ledger.reply(capable(register("tm", "first", offer), &["sleep"], None));
    ledger.static_task_manager("plain", 4);
    ledger.job("job");
    ledger.job("other");
    ledger
}

#[test]
fn a_launch_is_granted_only_where_its_launcher_is() {
    let mut ledger = furnished();
    assert_eq!(ledger.refusal(ledger.work("job", &["tm", "plain"], launching("sleep", "1"))), NOT_THERE);
    assert_eq!(ledger.refusal(ledger.work("job", &["tm"], launching("flink", "1"))), NOT_THERE);
    ledger.reply(ledger.work("job", &["tm"], launching("sleep", "1")));
    assert_eq!(ledger.state.assigned(&task_manager("tm"))[0].work.as_deref(), Some(&launching("sleep", "1")));
}

#[test]
fn a_launch_is_limited_for_one_slot_and_over_all() {
    let mut ledger = furnished();
    for (bytes, desired, is_taken) in [(65_535, 256, true), (65_536, 1, false), (65_535, 257, false)] {
        let work = Some(Arc::new(launching("sleep", &"x".repeat(bytes))));
        let line = Requirement { work, ..requirement("line", 0, desired) };
        let version = ledger.find_job("job").requirements_version.0 + 1;
        match &*ledger.run(None, declaration("job", version, vec![line])).result {
            Ok(_) => assert!(is_taken, "{desired} of {bytes} bytes"),
            Err(Rejection::InvalidCommand { field, .. }) => {
                assert_eq!((is_taken, &**field), (false, "launch"))
            }
            Err(other) => panic!("{other}"),
        }
    }
}

#[test]
fn an_exit_ends_the_allocation_and_keeps_the_end_of_stderr() {
    let mut ledger = furnished();
    let id = ledger.granted(ledger.work("job", &["tm"], launching("sleep", "1")))[0];
    let exit = Exit { code: Some(3), stderr_tail: "é".repeat(2000) + "end", ..Exit::default() };
    let elsewhere = ledger.reply(exited("plain", ledger.find("plain").epoch, id, exit.clone()));
    assert_eq!(elsewhere, Reply::Confirmed { active: 0, failed: 0, unknown: 1 });
    let report = exited("tm", ledger.find("tm").epoch, id, exit);
    assert_eq!(ledger.reply(report.clone()), Reply::Confirmed { active: 0, failed: 1, unknown: 0 });
    let exit = Arc::new(Exit { code: Some(3), stderr_tail: "é".repeat(1022) + "end", ..Exit::default() });
    assert_eq!(
        ledger.state.ended_allocation(id).unwrap().reason,
        EndReason::Exited { exit, requirement: None }
    );
    assert_eq!(ledger.reply(report), elsewhere, "a repeated report changes nothing");
}

#[test]
fn a_requirement_lacks_the_slot_whose_process_has_exited() {
    let mut ledger = furnished();
    ledger.declare("job", 1, &[("line", 0, 2)]);
    let granted = ledger.fulfil("job", "line", &["tm", "tm"]);
    for (id, code, older_name) in [(granted[0], 0, "released"), (granted[1], 1, "start_failed")] {
        ledger.reply(exited("tm", ledger.find("tm").epoch, id, Exit { code: Some(code), ..Exit::default() }));
        assert_eq!((ledger.end_of(id), ledger.cause_of(id)), (Some(older_name), Some("exited")));
    }
    assert_eq!(ledger.find_job("job").pending(), 2);
}

#[test]
fn an_exclusive_task_manager_serves_one_job_until_its_last_slot_ends() {
    let mut ledger = furnished();
    ledger.allocate("other", &["plain"]);
    assert_eq!(ledger.refusal(ledger.work("job", &["plain"], exclusive())), NOT_THERE);
    let first = ledger.granted(ledger.work("job", &["tm", "tm"], exclusive()));
    let second = ledger.allocate("job", &["tm"]);
    for granted in [first, second] {
        assert_eq!(ledger.stale("other", &["tm"]), StaleDecision::TaskManager);
        ledger.reply(release("job", &granted));
    }
    ledger.allocate("other", &["tm"]);
}

#[test]
fn an_allocation_ends_when_its_max_duration_is_over() {
    let mut ledger = furnished();
    let id = ledger.granted(ledger.work("job", &["tm"], lasting(5_000)))[0];
    let end = Some(ledger.state.now().after(5_000));
    assert_eq!((ledger.grant(id).deadline, ledger.state.due_at()), (end, end));
    ledger.expire_after_ms(4_999);
    assert_eq!(ledger.cause_of(id), None);
    ledger.expire_after_ms(1);
    assert_eq!((ledger.cause_of(id), ledger.state.due_at()), (Some("max_duration"), None));
}

#[test]
fn a_victim_sees_its_notice_and_keeps_its_slot_for_the_grace_period() {
    let mut ledger = furnished();
    let victims = ledger.allocate("job", &["tm", "plain"]);
    let generation = ledger.generation("tm");
    ledger.reply(revoke(&victims, "other", 5_000));
    assert_eq!(ledger.grant(victims[0]).deadline, Some(ledger.state.now().after(5_000)));
    assert!(ledger.generation("tm") > generation, "the agent is told");
    ledger.expire_after_ms(4_999);
    ledger.reply(revoke(&victims, "other", 0));
    assert_eq!(ledger.events(), [], "a second notice does not replace the first");
    ledger.expire_after_ms(1);
    assert!(victims.iter().all(|id| ledger.cause_of(*id) == Some("preempted")));
}

#[test]
fn without_grace_a_victim_ends_at_once() {
    let mut ledger = furnished();
    let victim = ledger.allocate("job", &["tm"])[0];
    assert_eq!(ledger.refusal(revoke(&[victim], "none", 0)), Rejection::UnknownJob(job("none")));
    ledger.reply(revoke(&[victim, victim], "other", 0));
    assert_eq!(ledger.cause_of(victim), Some("preempted"));
}

#[test]
fn a_notice_is_withdrawn_on_request_and_when_the_asker_ends() {
    for withdrawal in
        [Command::CancelRevocations { for_job: job("other") }, Command::DeleteJob { id: job("other") }]
    {
        let mut ledger = furnished();
        ledger.job("third");
        let victims = ledger.allocate("job", &["tm", "tm"]);
        ledger.reply(revoke(&victims[..1], "other", 5_000));
        ledger.reply(revoke(&victims[1..], "third", 5_000));
        ledger.reply(withdrawal);
        ledger.expire_after_ms(5_000);
        assert_eq!([ledger.cause_of(victims[0]), ledger.cause_of(victims[1])], [None, Some("preempted")]);
    }
}

#[test]
fn the_earlier_of_notice_and_max_duration_ends_an_allocation() {
    for (grace_ms, cause) in [(1_000, "preempted"), (9_000, "max_duration")] {
        let mut ledger = furnished();
        let victims = ledger.granted(ledger.work("job", &["tm"], lasting(5_000)));
        ledger.reply(revoke(&victims, "other", grace_ms));
        ledger.expire_after_ms(10_000);
        assert_eq!(ledger.cause_of(victims[0]), Some(cause));
    }
}

//! Batches, gangs, ranks and input files.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use slotkeeper_state::*;

use crate::level_2::*;
use crate::level_3::*;
use crate::support::*;

fn agent(id: &str, host: &str) -> Command {
    let offer = Offer::Static { slots: 100, slot_profile: ResourceProfile::default() };
    let mut command = capable(register(id, "session", offer), &["sh"], None);
    if let Command::RegisterTaskManager { address, .. } = &mut command {
        *address = host.into();
    }
    command
}

fn fleet() -> Ledger {
    let mut ledger = Ledger::at_level_3();
    ledger.reply(agent("a", "127.0.0.1:6122"));
    ledger.reply(agent("b", "[fd00::2]:6122"));
    ledger.job("job");
    ledger.job("other");
    ledger
}

fn line(min: u32, desired: u32) -> Requirement {
    Requirement { work: Some(Arc::new(launching("sh", "true"))), ..requirement("tasks", min, desired) }
}

fn submitted(line: Requirement, tasks: u32, retries: u32) -> Ledger {
    let mut ledger = fleet();
    ledger.reply(submit("job", line, tasks, retries));
    ledger
}

#[test]
fn a_failed_task_is_retried_with_backoff_and_keeps_its_cause() {
    let mut ledger = submitted(line(0, 2), 2, 2);
    let [first, mut second] = ledger.start(["a", "a"]);
    ledger.exit(first, 0);
    for (attempt, backoff_ms) in [(2, 1_000), (3, 2_000)] {
        ledger.exit(second, 3);
        ledger.expire_after_ms(backoff_ms - 1);
        assert_eq!(ledger.find_job("job").pending(), 0);
        ledger.expire_after_ms(1);
        [second] = ledger.start(["a"]);
        assert_eq!(ledger.attempt_of(second), (1, attempt));
    }
    ledger.exit(second, 4);
    let batch = ledger.batch();
    assert_eq!(
        (batch.phase(), batch.phase_of(0), batch.cause_of(1)),
        (BatchPhase::Failed, BatchPhase::Succeeded, Some("exit status 4"))
    );
    assert_eq!(ledger.state.due_at(), Some(ledger.state.now().after(30 * 86_400_000)));
    // The ledger's checks would take long for each minute of a month.
    let mut state = ledger.state.clone();
    let minutes = (1..50_000).find(|_| {
        let commands = vec![Step::new(None, Command::ExpireDue)];
        state.apply(&Record::Round(Round {
            session: state.session(),
            at: state.now().after(60_000),
            steps: commands,
        }));
        !state.jobs().get(&job("job")).unwrap().is_running()
    });
    assert_eq!((minutes, state.violations()), (Some(30 * 24 * 60), vec![]));
}

#[test]
fn preemption_and_a_lost_machine_use_up_no_retry() {
    let mut ledger = submitted(line(0, 1), 1, 0);
    let preempted = ledger.start(["a"]);
    ledger.reply(revoke(&preempted, "other", 0));
    ledger.start(["a"]);
    ledger.reply(expire("a", ledger.find("a").epoch));
    let [last] = ledger.start(["b"]);
    assert_eq!(ledger.attempt_of(last), (0, 3));
    ledger.exit(last, 0);
    assert_eq!(ledger.batch().phase(), BatchPhase::Succeeded);
}

#[test]
fn a_batch_that_starts_nowhere_fails_as_a_whole() {
    let mut ledger = submitted(line(0, 1), 100_000, 0);
    for _ in 0..3 {
        let ids = ledger.start(["a"]);
        ledger.reply(fail("a", ledger.find("a").epoch, &ids, "no disk"));
    }
    assert_eq!(
        (ledger.batch().failed, ledger.batch().cause_of(99_999)),
        (100_000, Some("not started: no disk"))
    );
}

#[test]
fn finished_and_waiting_tasks_take_no_room() {
    for code in [0, 1] {
        let mut ledger = submitted(line(0, 100), 100_000, 0);
        let sizes = [(); 10].map(|()| {
            let exit = |id| (id, Exit { code: Some(code), ..Exit::default() });
            let mut exited = ledger.start(["a"; 100]).map(exit).to_vec();
            exited.rotate_left(30);
            ledger.reply(Command::Report {
                id: task_manager("a"),
                epoch: ledger.find("a").epoch,
                started: vec![],
                failed: vec![],
                exited,
                ends: Vec::new(),
            });
            slotkeeper_state::codec::at_level(FeatureLevel::THREE, || {
                slotkeeper_state::codec::encode(ledger.find_job("job"))
            })
            .unwrap()
            .len()
        });
        assert!(sizes[9] == sizes[4] && sizes[9] < 8_000, "{sizes:?}");
    }
}

#[test]
fn a_gang_stops_whole_and_starts_again_when_every_member_has_stopped() {
    let mut ledger = submitted(line(3, 3), 3, 1);
    let [finished, failed, stopped] = ledger.start(["a", "b", "a"]);
    let master = |ledger: &Ledger, id| ledger.grant(id).task.unwrap().master.clone().unwrap();
    let first = master(&ledger, stopped);
    assert_eq!(
        (&*first.host, ledger.grant(finished).task_manager.as_str()),
        ("fd00::2", "b"),
        "rank 0 is not on loopback"
    );
    ledger.exit(finished, 0);
    assert_eq!((ledger.find_job("job").pending(), ledger.batch().succeeded), (0, 0));
    ledger.exit(failed, 1);
    ledger.expire_after_ms(5_000);
    assert!(matches!(
        ledger.refusal(Command::Fulfil(ledger.fulfilment("job", "tasks", &["a", "a"]))),
        Rejection::StaleDecision(_)
    ));
    ledger.stop(stopped);
    assert_eq!(ledger.cause_of(stopped), Some("gang_stopped"));
    ledger.expire_after_ms(1_000);
    let members = ledger.start(["b"; 3]);
    assert_eq!(members.map(|id| ledger.attempt_of(id)), [(0, 2), (1, 2), (2, 2)]);
    let other =
        ledger.granted(ledger.work("other", &["b"], WorkSpec { is_ranked: true, ..launching("sh", "") }));
    assert_eq!(BTreeSet::from([first, master(&ledger, members[0]), master(&ledger, other[0])]).len(), 3);
    members.into_iter().for_each(|id| ledger.exit(id, 0));
    assert_eq!((ledger.batch().phase(), ledger.batch().succeeded), (BatchPhase::Succeeded, 3));
}

#[test]
fn a_rank_that_crashes_because_its_peer_is_lost_uses_up_no_retry() {
    let mut ledger = submitted(line(2, 2), 2, 0);
    let [on_b, _] = ledger.start(["b", "a"]);
    ledger.exit(on_b, 1);
    ledger.reply(expire("a", ledger.find("a").epoch));
    ledger.expire_after_ms(2_000);
    let [preempted, peer] = ledger.start(["b", "b"]);
    ledger.reply(revoke(&[preempted], "other", 0));
    assert!(ledger.grant(peer).is_stopping);
    ledger.exit(preempted, 0);
    ledger.stop(peer);
    assert_eq!(ledger.start(["b", "b"]).map(|id| ledger.attempt_of(id)), [(0, 3), (1, 3)]);
}

#[test]
fn a_job_has_one_batch_until_it_is_deleted() {
    let mut ledger = submitted(line(0, 1), 2, 0);
    let [running] = ledger.start(["a"]);
    for other in [submit("job", line(0, 1), 3, 0), declaration("job", 9, Vec::new())] {
        assert_eq!(ledger.refusal(other), Rejection::BatchConflict(job("job")));
    }
    ledger.reply(batch_action("job", BatchAction::Cancel));
    ledger.reply(submit("job", line(0, 1), 2, 0));
    assert_eq!((ledger.batch().phase(), ledger.end_of(running)), (BatchPhase::Cancelled, Some("released")));
    ledger.reply(Command::DeleteJob { id: job("job") });
    ledger.job("job");
    ledger.reply(submit("job", line(0, 1), 3, 0));
    assert_eq!(ledger.batch().phase(), BatchPhase::Waiting);
}

#[test]
fn input_files_are_checked_and_stay_while_the_batch_needs_them() {
    let (mut ledger, files) = (fleet(), input_files(&["a", "b/c"], 1 << 19));
    let upload = |files| batch_action("job", BatchAction::Upload(files));
    let bad: [&[&str]; 7] = [&[], &["../a"], &["/a"], &["a/"], &["a", "a"], &["a", "a/b"], &["a", "b", "c"]];
    for paths in bad {
        assert!(matches!(
            ledger.refusal(upload(input_files(paths, 1 << 19))),
            Rejection::InvalidCommand { .. }
        ));
    }
    let work = WorkSpec { files: Some(FilesId::from_files(&files)), ..launching("sh", "") };
    let batch = submit("job", Requirement { work: Some(Arc::new(work)), ..line(0, 1) }, 1, 0);
    assert!(ledger.refusal(batch.clone()).to_string().contains("no such files"));
    for (commands, kept) in [
        (vec![upload(files), upload(input_files(&["unused"], 1)), batch], 1),
        (vec![batch_action("job", BatchAction::Cancel)], 0),
    ] {
        commands.into_iter().for_each(|command| drop(ledger.reply(command)));
        ledger.expire_after_ms(600_000);
        assert_eq!(ledger.find_job("job").uploads.len(), kept);
    }
}

/// The ledger checks every invariant after each command.
#[test]
fn whatever_ends_its_tasks_a_batch_comes_to_an_end_and_repeats_no_attempt() {
    for seed in 0..100 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (mut line, tasks) = if seed % 2 == 0 { (line(3, 3), 3) } else { (line(0, 3), 6) };
        line.work = Some(Arc::new(kept(launching("sh", ""), random.random_range(0..2), random.random())));
        let (mut ledger, mut attempts) = (submitted(line, tasks, random.random_range(0..3)), BTreeSet::new());
        let ends = (0..2_000).any(|_| {
            let pending = usize::try_from(ledger.find_job("job").pending()).unwrap();
            if pending > 0 && !ledger.batch().is_restarting() {
                for id in ledger.fulfil("job", "tasks", &["a", "b", "a"][..pending]) {
                    assert!(attempts.insert(ledger.attempt_of(id)), "seed {seed}");
                }
            }
            match (ledger.state.allocations().keys().copied().choose(random), random.random_range(0..50)) {
                (None, _) => ledger.expire_after_ms(1_000),
                (Some(id), 0..20) => ledger.exit(id, 0),
                (Some(id), 20..28) => ledger.exit(id, 1),
                (Some(id), 28..40) => ledger.stop(id),
                (Some(id), 40..45) => drop(ledger.reply(revoke(&[id], "other", 0))),
                (Some(id), 45..48) => drop(ledger.reply(release("job", &[id]))),
                (_, 48) => drop(ledger.reply(batch_action("job", BatchAction::Cancel))),
                _ => drop(ledger.reply(Command::DeleteJob { id: job("job") })),
            }
            ledger.state.allocations().is_empty() && ledger.batch().phase() != BatchPhase::Waiting
        });
        assert!(ends, "seed {seed}");
    }
}

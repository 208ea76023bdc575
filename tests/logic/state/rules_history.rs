//! Ended batches outside the working state, whole submissions, and corrected dates.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotkeeper_raft::replica::format::*;
use slotkeeper_scheduler::{Blocklist, Decision, Registry, Scheduler, SlotRequest};
use slotkeeper_state::history::SegmentFile;
use slotkeeper_state::*;
use slotkeeper_state::{StorePlace, StoreRecord, TaskOverride};
use slotkeeper_testkit::counts::by_tier;

use super::follower::Follower;
use crate::level_2::*;
use crate::level_3::*;
use crate::support::*;

fn submission(id: Option<&str>, options: BatchOptions) -> JobSubmission {
    let mut work = launching("sh", "true");
    work.launch.as_mut().unwrap().env.insert("LONG".into(), "x".repeat(4_000));
    let requirement = Requirement { work: Some(Arc::new(work)), ..requirement("tasks", 0, 1) };
    JobSubmission {
        id: id.map(job),
        queue: queue("default"),
        priority: 0,
        details: JobDetailsPatch::default(),
        files: Arc::new([]),
        batch: Some((Arc::new(BatchSpec { requirement, tasks: 2, retries: 0 }), options.into())),
    }
}

fn after(id: &str, awaits: AwaitedEnd) -> BatchOptions {
    BatchOptions { after: vec![Dependency { job: job(id), awaits }], ..BatchOptions::default() }
}

fn settings(job_retention_ms: Option<u64>, history_memory_bytes: Option<u64>) -> Command {
    Command::ChangeSettings(SettingsPatch {
        job_retention_ms,
        history_memory_bytes,
        ..SettingsPatch::default()
    })
}

fn store(number: u64, jobs: Vec<(JobId, Revision)>) -> Command {
    Command::History(HistoryCommand::Store {
        file: SegmentFile { number, key: "history/1".into(), dirs: Default::default() },
        jobs,
    })
}

/// One of each variant of level 5, for the golden file.
pub fn examples() -> Vec<Command> {
    // A packed job names the level of its encoding.
    let follower = Follower::at(FeatureLevel::FIVE);
    follower.apply(settings(None, Some(0))).unwrap();
    follower.add_cancelled("job");
    let record = follower.0.read().history().record(&job("job")).unwrap();

    vec![
        Command::RetryLost {
            job: job("job"),
            task: Some(1),
            lost: [AllocationId::minted(cluster(), 7)].into(),
        },
        Command::SubmitJob(JobSubmission {
            files: input_files(&["a"], 2),
            batch: None,
            ..submission(Some("job"), BatchOptions::default())
        }),
        store(1, vec![(job("job"), Revision(2))]),
        Command::History(HistoryCommand::Unpack { job: job("job"), stored: Some((1, record)) }),
        Command::History(HistoryCommand::Drop),
        settings(Some(1_000), Some(2)),
        Command::CorrectDate { from: LogicalTime(1), offset_ms: -2 },
        Command::ConfirmBackup,
        Command::History(HistoryCommand::Forget(1)),
        set_store(StorePlace::Replicated),
        set_store(StorePlace::Shared("s3://bucket/prefix".to_owned())),
        slotkeeper_testkit::start_rules::retry_with(
            &job("job"),
            &[1],
            TaskOverride {
                gpus: None,
                cpu_millis: Some(2),
                memory_bytes: Some(3),
                max_duration_ms: Some(4),
                dir: Some("{}".into()),
            },
        ),
    ]
}

fn set_store(place: StorePlace) -> Command {
    Command::SetStore(Some(StoreRecord { id: cluster().0, place, salt: [3; 32] }.into()))
}

/// It packs every batch at its end.
fn packing() -> Follower {
    let follower = Follower::at(FeatureLevel::NEWEST);
    follower.apply(settings(None, Some(0))).unwrap();
    follower
}

impl Follower {
    fn pass_minutes(&self, minutes: u32) {
        for _ in 0..minutes {
            self.apply_after(Command::ExpireDue, 60_000).unwrap();
        }
    }

    fn add_cancelled(&self, id: &str) {
        self.apply(Command::SubmitJob(submission(Some(id), BatchOptions::default()))).unwrap();
        self.accept(batch_action(id, BatchAction::Cancel));
        self.accept(Command::ExpireDue);
    }

    fn phase_of(&self, id: &str) -> Option<BatchPhase> {
        let state = self.0.read();
        match state.history().jobs.get(&job(id)) {
            Some(packed) => packed.summary.end.phase,
            None => Some(state.jobs().get(&job(id))?.batch.as_ref()?.phase()),
        }
    }
}

#[test]
fn packing_changes_the_outcome_of_no_command() {
    const IDS: [&str; 4] = ["a", "b", "c", "d"];
    let mut packed = 0;
    for seed in 0..by_tier(10, 100) {
        let mut random = StdRng::seed_from_u64(seed);
        let pair = [packing(), Follower::at(FeatureLevel::NEWEST)];
        for _ in 0..36 {
            let [id, other] = [(); 2].map(|()| IDS[random.random_range(0..4)]);
            let awaits = [AwaitedEnd::Success, AwaitedEnd::Any][random.random_range(0..2)];
            let operation = match random.random_range(0..9) {
                0 => Command::SubmitJob(submission(Some(id), BatchOptions::default())),
                1..=3 => Command::SubmitJob(submission(Some(id), after(other, awaits))),
                4 | 5 => batch_action(id, BatchAction::Cancel),
                6 | 7 => Command::ControlBatch { job: job(id), control: BatchControl::Retry(None) },
                _ => Command::DeleteJob { id: job(id) },
            };

            let [found, expected] = pair.each_ref().map(|follower| {
                let rejection = follower.apply_after(operation.clone(), 0).err();
                follower.apply_after(Command::ExpireDue, 15_000).unwrap();
                (rejection, IDS.map(|id| follower.phase_of(id)), follower.0.read().ended_batches())
            });
            assert_eq!(found, expected, "seed {seed}, job {id}");
            packed += pair[0].0.read().history().jobs.len();
            assert!(pair[1].0.read().history().jobs.is_empty());
        }
    }
    assert!(packed > by_tier(20, 200), "{packed}");
}

#[test]
fn equal_variables_are_held_once_and_a_snapshot_has_them() {
    let [follower, restored] = [packing(), packing()];
    (0..20).for_each(|number| follower.add_cancelled(&number.to_string()));
    assert!(follower.0.read().jobs().is_empty());
    assert!(follower.0.read().history().bytes() < 4_000 + 20 * 1_200);

    restored.0.install(&follower.0.snapshot().encode().unwrap()).unwrap();
    assert_eq!(restored.0.read().history(), follower.0.read().history());
    assert_eq!(restored.0.state_hash(), follower.0.state_hash());
}

#[test]
fn a_job_that_changed_while_its_file_was_written_stays_in_memory() {
    let follower = packing();
    let [same, changed] = ["same", "changed"].map(|id| {
        follower.add_cancelled(id);
        follower.0.read().history().record(&job(id)).unwrap()
    });
    follower
        .apply(Command::ControlBatch { job: job("changed"), control: BatchControl::Retry(None) })
        .unwrap();
    follower.accept(batch_action("changed", BatchAction::Cancel));
    follower.pass_minutes(4);

    let command = store(0, [&same, &changed].map(|record| (record.id.clone(), record.job.packed_in)).into());
    follower.apply(command.clone()).unwrap();
    assert!(follower.apply(command).is_err(), "an earlier leader's file has the same number");
    assert_eq!(follower.0.read().history().jobs.keys().collect::<Vec<_>>(), [&changed.id]);

    let twin = Command::SubmitJob(submission(Some("same"), BatchOptions::default()));
    assert_eq!(follower.apply(twin), Err(Rejection::BatchConflict(job("same"))));
    follower
        .apply(Command::History(HistoryCommand::Unpack { job: job("same"), stored: Some((0, same)) }))
        .unwrap();
    assert_eq!(follower.phase_of("same"), Some(BatchPhase::Cancelled));
}

#[test]
fn history_ends_with_its_retention_whatever_the_date() {
    let follower = packing();
    follower.apply(settings(Some(180_000), None)).unwrap();
    ["packed", "stored"].into_iter().for_each(|id| follower.add_cancelled(id));
    let packed_in = follower.0.read().history().jobs.get(&job("stored")).unwrap().packed_in;
    follower.apply(store(0, vec![(job("stored"), packed_in)])).unwrap();

    follower
        .apply(Command::CorrectDate { from: LogicalTime(START_MS), offset_ms: 400 * 86_400_000 })
        .unwrap();
    follower.pass_minutes(2);
    assert_eq!(follower.0.read().ended_batches().total(), 2);
    follower.pass_minutes(1);
    let state = follower.0.read();
    assert_eq!((state.ended_batches().total(), state.history().bytes()), (0, 0));
}

#[test]
fn a_forgotten_file_frees_only_its_own_ids() {
    let follower = packing();
    for (number, id) in [(0, "older"), (1, "lost"), (2, "newer")] {
        follower.add_cancelled(id);
        let packed_in = follower.0.read().history().jobs.get(&job(id)).unwrap().packed_in;
        follower.apply(store(number, vec![(job(id), packed_in)])).unwrap();
    }

    for _ in 0..2 {
        follower.apply(Command::History(HistoryCommand::Forget(1))).unwrap();
        assert_eq!(follower.0.read().ended_batches().total(), 2);
    }
    let is_free =
        |id| follower.apply(Command::SubmitJob(submission(Some(id), BatchOptions::default()))).is_ok();
    assert_eq!(["older", "lost", "newer"].map(is_free), [false, true, false]);
}

#[test]
fn an_outage_of_the_store_drops_nothing_until_the_history_has_grown_by_384_mib() {
    let mut history = packing().0.read().history().clone();
    history.settings.memory_bytes = 2 << 30;
    history.packed_bytes = history.settings.memory_bytes + (384 << 20);
    assert!(history.must_drop() && !history.must_drop_in_outage());

    history.packed_bytes += 1;
    assert!(history.must_drop_in_outage());
}

#[test]
fn a_refused_submission_leaves_no_job_no_file_and_no_gap_in_the_numbers() {
    let follower = packing();
    let orphan = JobSubmission {
        files: input_files(&["script"], 10),
        ..submission(None, after("absent", AwaitedEnd::Any))
    };
    assert!(follower.apply(Command::SubmitJob(orphan)).is_err());
    assert!(follower.0.read().jobs().is_empty());
    assert_eq!(follower.0.read().input_bytes_by_queue().count(), 0);

    follower.apply(Command::SubmitJob(submission(None, BatchOptions::default()))).unwrap();
    assert_eq!(follower.phase_of("1"), Some(BatchPhase::Waiting));
}

#[test]
fn a_waiting_request_is_answered_when_its_job_is_packed() {
    let request = SlotRequest {
        job: job("job"),
        job_master_id: None,
        slots: 1,
        profile: None,
        mode: AllocationMode::AllOrNothing,
        rules: PlacementRules::default(),
        wait_ms: 60_000,
        work: None,
    };
    let commands = [batch_action("job", BatchAction::Cancel), Command::ExpireDue];

    // The request arrives before or after the end of the batch.
    for arrival in 0..commands.len() {
        let follower = packing();
        follower.apply(Command::SubmitJob(submission(Some("job"), BatchOptions::default()))).unwrap();
        let mut scheduler = Scheduler::new(Registry::default(), &follower.0.read());
        let next = |scheduler: &mut Scheduler| {
            scheduler.next(&follower.0.read(), &Blocklist::default(), LogicalTime(START_MS), &mut 100)
        };

        let mut ticket = None;
        for (index, command) in commands.iter().enumerate() {
            if index == arrival {
                ticket = Some(scheduler.submit(&follower.0.read(), request.clone(), LogicalTime(START_MS)));
            }
            assert!(next(&mut scheduler).is_none());

            let record = follower.record(command.clone(), 0);
            let applied = follower.0.apply(&seal(&record)).unwrap();
            scheduler.observe(&follower.0.read(), &applied.events);
        }

        assert!(follower.0.read().history().jobs.contains_key(&job("job")));
        let Some(Decision::Answer(answered, answer)) = next(&mut scheduler) else { panic!("no answer") };
        assert_eq!(Some(answered), ticket);
        let outcome = follower.apply_after(Command::Allocate(answer), 0);
        assert_eq!(outcome, Err(Rejection::UnknownJob(job("job"))));

        scheduler.withdraw(&follower.0.read(), answered);
        assert!(next(&mut scheduler).is_none());
    }
}

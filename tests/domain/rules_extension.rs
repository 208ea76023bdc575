//! The encoding of extended commands, and the level that they need.

use slotkeeper_model::codec::{at_level, decode, encode};
use slotkeeper_model::domain::testing::*;
use slotkeeper_model::domain::*;
use slotkeeper_raft::replica::format::*;
use slotkeeper_raft::replica::{self, Replica};

use super::examples::variants_of;
use super::{examples_operations, story};
use crate::support::*;

pub fn put(id: &str) -> Command {
    Command::PutJob { id: job(id), queue: queue("default"), priority: 0, job_master_id: None, lease_ms: None }
}

pub fn with_details(command: Command, owner: Option<&str>, name: Option<Option<&str>>) -> ExtendedCommand {
    let owner = owner.map(|owner| Name::new(owner).unwrap());
    ExtendedCommand::WriteJob {
        command,
        details: JobDetailsPatch { owner, name: name.map(|name| name.map(Into::into)), ..Default::default() },
    }
}

/// One of each variant, for the golden file.
pub fn examples() -> Vec<ExtendedCommand> {
    let offer = Offer::Static { slots: 1, slot_profile: ResourceProfile::default() };
    let end = ProcessEnd {
        allocation: AllocationId::minted(cluster(), 7),
        stopped_by: Some(StoppedBy::Supervisor),
        code: Some(0),
        signal: None,
        out_of_memory: false,
        memory_peak_bytes: 1 << 20,
        cpu_ms: Some(1_500),
        left_processes: true,
        results_stored: false,
        termination_message: None,
    };
    let report = Command::Report {
        id: task_manager("tm"),
        epoch: Epoch(1),
        started: vec![],
        failed: vec![],
        exited: vec![],
    };
    let launcher = LauncherRule {
        any_command: true,
        takes_paths: true,
        env_allowed: vec!["*".into()],
        env_reserved: vec!["HOME".into()],
        stop_grace_max_ms: 60_000,
        images: ImageRule { patterns: vec!["a.example/*".into()], is_required: true },
        no_containers: Some("no runtime".into()),
        as_owner: true,
    };
    let options = BatchOptions {
        array: Some(TaskArray::new(&[1, 3, 5, 200].into())),
        after: vec![Dependency { job: job("other"), awaits: AwaitedEnd::Failure }],
        hold: true,
        max_failures: Some(2),
        ..BatchOptions::default()
    };
    vec![
        with_details(put("job"), Some("alice"), Some(Some("nightly run"))),
        ExtendedCommand::Register {
            command: register("tm", "session", offer),
            problem: Some("no disk".into()),
            launchers: std::sync::Arc::new([(Name::new("any").unwrap(), launcher)].into()),
        },
        ExtendedCommand::Report { command: report, ends: vec![end] },
        ExtendedCommand::SubmitBatch {
            command: crate::level_3::submit("job", requirement("tasks", 0, 2), 4, 1),
            options: options.into(),
        },
        ExtendedCommand::ControlBatch { job: job("job"), control: BatchControl::Retry(Some(3)) },
        ExtendedCommand::NextJobNumber,
        ExtendedCommand::PinImage {
            allocation: AllocationId::minted(cluster(), 7),
            digest: "sha256:1".into(),
        },
        ExtendedCommand::Credential(super::rules_credentials::accept(
            "secret",
            super::rules_credentials::worker("key"),
            "token",
            5,
        )),
        ExtendedCommand::ChangeSettings {
            command: Command::ChangeSettings(SettingsPatch::default()),
            usage_half_life_ms: 60_000,
        },
    ]
}

/// A replica that takes sealed records, as a follower does.
pub struct Follower(pub Replica);

impl Follower {
    pub fn at(level: FeatureLevel) -> Self {
        let start = SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(START_MS) };
        let replica = Replica::new();
        replica.apply(&replica::seal(&Record::Found { level, start })).unwrap();
        Self(replica)
    }

    pub fn record(&self, operation: Operation, after_ms: u64) -> LogRecord {
        let state = self.0.read();
        let steps = vec![Step { key: None, operation }];
        LogRecord::RoundAfter(
            state.revision(),
            Round { session: state.session(), at: state.now().after(after_ms), steps },
        )
    }

    pub fn apply_after(&self, operation: Operation, after_ms: u64) -> Result<Reply, Rejection> {
        let applied = self.0.apply(&seal_record(&self.record(operation, after_ms))).unwrap();
        assert_eq!(self.0.read().violations(), []);
        (*applied.outcomes[0].result).clone()
    }

    pub fn apply(&self, command: ExtendedCommand) -> Result<Reply, Rejection> {
        self.apply_after(command.into(), 0)
    }

    pub fn apply_released(&self, command: Command) {
        self.apply_after(Operation::Released(command), 0).unwrap();
    }
}

#[test]
fn a_released_record_has_the_same_bytes_in_both_types_at_every_level() {
    assert!(variants_of::<Command>().len() <= 64, "the index of extended commands is taken");
    let mut records = story::told().log;
    let commands =
        examples_operations::commands().into_iter().map(|command| KeyedCommand { key: None, command });
    let batch = Batch { session: SessionNumber(1), at: LogicalTime(1), commands: commands.collect() };
    records.push(Record::RoundAfter(RoundAfter { after: Revision(1), batch }));
    let start = SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(1) };
    records.push(Record::Found { level: FeatureLevel::TWO, start });
    for record in records {
        let twin = LogRecord::from(record.clone());
        for level in (1..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
            let bytes = at_level(level, || encode(&record));
            assert_eq!(at_level(level, || encode(&twin)), bytes);
            if let Ok(bytes) = bytes {
                assert_eq!(at_level(level, || decode(&bytes, bytes.len())), Ok(twin.clone()));
            }
        }
        assert_eq!(replica::open(&seal_record(&twin)), Ok(record));
    }
}

#[test]
fn an_extended_command_needs_level_4() {
    let follower = Follower::at(FeatureLevel::THREE);
    let record = follower.record(examples().remove(0).into(), 0);
    let sealed = seal_record(&record);
    assert!(
        slotkeeper_model::codec::check_version(replica::record_format(FeatureLevel::THREE), &sealed).is_err()
    );
    assert_eq!(open_record(&sealed), Ok(record.clone()));
    assert!(replica::open(&sealed).is_err(), "the released type cannot hold it");
    let bytes = at_level(FeatureLevel::FOUR, || encode(&record)).unwrap();
    assert!(at_level(FeatureLevel::THREE, || decode::<LogRecord>(&bytes, bytes.len())).is_err());
    let refused = Rejection::UpgradeNotFinalized { needed: FeatureLevel::FOUR, current: FeatureLevel::THREE };
    assert_eq!(follower.apply(examples().remove(0)), Err(refused));
}

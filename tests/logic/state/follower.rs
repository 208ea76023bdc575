//! A replica that takes sealed records, and examples of the commands of level 4.

use slotkeeper_raft::replica::{self, Replica, seal_at};
use slotkeeper_state::*;

use crate::support::*;

pub fn put(id: &str) -> Command {
    Command::PutJob {
        id: job(id),
        queue: queue("default"),
        priority: 0,
        job_master_id: None,
        lease_ms: None,
        details: Default::default(),
        takeover: None,
    }
}

pub fn with_details(command: Command, owner: Option<&str>, name: Option<Option<&str>>) -> Command {
    let owner = owner.map(|owner| Name::new(owner).unwrap());
    with_job_details(
        command,
        JobDetailsPatch { owner, name: name.map(|name| name.map(Into::into)), ..Default::default() },
    )
}

/// One of each variant, for the golden file.
pub fn examples() -> Vec<Command> {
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
        ends: vec![end],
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
    let mut registration = register("tm", "session", offer);
    if let Command::RegisterTaskManager { problem, launchers, .. } = &mut registration {
        *problem = Some("no disk".into());
        *launchers = std::sync::Arc::new([(Name::new("any").unwrap(), launcher)].into());
    }
    vec![
        with_details(put("job"), Some("alice"), Some(Some("nightly run"))),
        registration,
        report,
        with_options(crate::level_3::submit("job", requirement("tasks", 0, 2), 4, 1), options.into()),
        Command::ControlBatch { job: job("job"), control: BatchControl::Retry(Some(3)) },
        Command::NextJobNumber,
        Command::PinImage { allocation: AllocationId::minted(cluster(), 7), digest: "sha256:1".into() },
        Command::Credential(super::rules_credentials::accept(
            "secret",
            super::rules_credentials::worker("key"),
            "token",
            5,
        )),
        Command::ChangeSettings(SettingsPatch {
            usage_half_life_ms: Some(60_000),
            ..SettingsPatch::default()
        }),
    ]
}

/// A replica that takes sealed records, as a follower does.
pub struct Follower(pub Replica);

impl Follower {
    pub fn at(level: FeatureLevel) -> Self {
        let start = SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(START_MS) };
        let replica = Replica::new();
        replica.apply(&replica::seal(&Record::Found(level, start))).unwrap();
        Self(replica)
    }

    pub fn record(&self, operation: Command, after_ms: u64) -> Record {
        let state = self.0.read();
        let steps = vec![Step::new(None, operation)];
        Record::RoundAfter(
            state.revision(),
            Round { session: state.session(), at: state.now().after(after_ms), steps },
        )
    }

    pub fn apply_after(&self, operation: Command, after_ms: u64) -> Result<Reply, Rejection> {
        let level = self.0.read().feature_level();
        let applied = self.0.apply(&seal_at(level, &self.record(operation, after_ms))).unwrap();
        assert_eq!(self.0.read().violations(), []);
        (*applied.outcomes[0].result).clone()
    }

    pub fn apply(&self, command: Command) -> Result<Reply, Rejection> {
        self.apply_after(command, 0)
    }

    pub fn accept(&self, command: Command) {
        self.apply(command).unwrap();
    }
}

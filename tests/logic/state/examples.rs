//! One example of every variant of everything that is stored. `all` fails if a variant has no example.
//!
//! To add a variant, append its example to the list of its type. It needs a level that is not frozen
//! (CONTRIBUTING.md).

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;

use serde::de::{DeserializeOwned, Deserializer, Visitor};
use serde::{Serialize, forward_to_deserialize_any};
use slotkeeper_state::codec;
use slotkeeper_state::*;
use uuid::Uuid;

use super::{elections, examples_operations, examples_work, follower, rules_credentials};
use crate::support::*;
use crate::{pools, tokens};

/// The bytes of one example under a stable label.
pub struct Example {
    /// Type, variant and which example of it.
    pub label: String,
    /// The encoded value.
    pub bytes: Vec<u8>,
    /// The lowest feature level that holds the value; `bytes` are of that level.
    pub level: FeatureLevel,
    /// The value at each level that holds it.
    pub bytes_at: BTreeMap<FeatureLevel, Vec<u8>>,
    /// Decodes such bytes and encodes the value again.
    pub again: fn(&[u8]) -> Result<Vec<u8>, String>,
}

/// The name of a value's variant.
pub fn variant_of<T: Debug>(value: &T) -> String {
    format!("{value:?}").chars().take_while(|c| c.is_ascii_alphanumeric()).collect()
}

/// The names of all variants of an enum, as its own deserialization lists them.
pub fn variants_of<T: DeserializeOwned>() -> &'static [&'static str] {
    match T::deserialize(VariantNames) {
        Err(Names(names)) => names,
        Ok(_) => unreachable!("the deserializer gives no value"),
    }
}

struct VariantNames;

/// An error only in form: it carries the names out.
#[derive(Debug)]
struct Names(&'static [&'static str]);

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

impl std::error::Error for Names {}

impl serde::de::Error for Names {
    fn custom<T: fmt::Display>(message: T) -> Self {
        panic!("not an enum: {message}")
    }
}

impl<'de> Deserializer<'de> for VariantNames {
    type Error = Names;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Names> {
        panic!("not an enum")
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, Names> {
        Err(Names(variants))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

pub fn commands_up_to_level_7() -> Vec<Command> {
    let later = [examples_work::commands(), examples_operations::commands(), wrapped_commands()];
    [commands(), further_commands(), later.concat()].concat()
}

/// The commands that the levels 4 to 7 store in a wrapper.
pub fn wrapped_commands() -> Vec<Command> {
    [
        follower::examples(),
        super::rules_history::examples(),
        super::rules_schedules::examples(),
        vec![Command::SetTimeLimit(job("job"), Some(60_000))],
        super::rules_takeover::examples(),
        super::rules_runs::examples(),
    ]
    .concat()
}

/// Every example, each type with every variant.
pub fn all() -> Vec<Example> {
    let mut examples = Vec::new();
    let of_level_8 = [super::rules_stages::examples(), slotkeeper_testkit::services::examples()].concat();
    add(&mut examples, "Command", [commands_up_to_level_7(), of_level_8].concat());
    add(&mut examples, "Record", records());
    add(&mut examples, "Reply", [replies(), examples_work::replies()].concat());
    add(
        &mut examples,
        "Rejection",
        [rejections(), examples_work::rejections(), examples_operations::rejections()].concat(),
    );
    add(&mut examples, "Event", all_events());
    add(&mut examples, "StaleDecision", stale_decisions());
    add(
        &mut examples,
        "RefusalReason",
        [refusal_reasons(), examples_work::refusal_reasons(), vec![RefusalReason::KeptForQueues]].concat(),
    );
    add(&mut examples, "Condition", conditions());
    add(
        &mut examples,
        "EndReason",
        [
            end_reasons(),
            examples_work::end_reasons(),
            vec![EndReason::GangStopped(2), EndReason::Unhealthy("status 500".into())],
        ]
        .concat(),
    );
    let causes = [FailureCause::StartFailed, FailureCause::LeaseExpired, FailureCause::Leaving];
    add(&mut examples, "FailureCause", causes.to_vec());
    add(&mut examples, "JobPhase", vec![JobPhase::Running, finished()]);
    add(&mut examples, "JobEnd", vec![JobEnd::Deleted, JobEnd::LeaseExpired]);
    add(&mut examples, "QueuePhase", vec![QueuePhase::Running, QueuePhase::Stopped]);
    add(&mut examples, "AllocationMode", vec![AllocationMode::AllOrNothing, AllocationMode::BestEffort]);
    add(&mut examples, "AllocationPhase", vec![AllocationPhase::Pending, AllocationPhase::Active]);
    add(&mut examples, "Offer", vec![static_offer(), dynamic_offer()]);
    add(&mut examples, "LabelOperator", label_operators());
    add(&mut examples, "Constraint", rules().constraints);
    let older = examples.len();
    add(&mut examples, "JobWrite", examples_work::job_writes());
    add(&mut examples, "Health", examples_work::healths());
    add(&mut examples, "JobOrdering", vec![JobOrdering::Fifo, JobOrdering::Fair]);
    add(&mut examples, "Preemption", vec![Preemption::Off, Preemption::Observe, Preemption::On]);
    add(&mut examples, "ElectionAction", elections::actions());
    add(&mut examples, "ElectionReply", elections::replies());
    add(&mut examples, "ElectionRejection", elections::rejections());
    add(&mut examples, "ElectionChange", elections::changes());
    add(&mut examples, "PoolCommand", pools::commands());
    add(&mut examples, "WorkerReport", pools::reports());
    add(&mut examples, "WorkerPhase", pools::phases());
    add(&mut examples, "PoolEvent", pools::events());
    add(
        &mut examples,
        "TokenCommand",
        [tokens::commands(1, token::Access::Viewer), vec![examples_operations::token_command()]].concat(),
    );
    add(&mut examples, "Access", tokens::accesses());
    let id = token::TokenHash::of(b"a").id();
    add(
        &mut examples,
        "TokenRejection",
        vec![TokenRejection::Unknown(id), TokenRejection::AlreadyBootstrapped],
    );
    // These types occur only inside fields and variants of level 2, so they carry no mark of their own.
    examples[older..].iter_mut().for_each(|example| example.level = example.level.max(FeatureLevel::TWO));
    examples.extend(of_level_4());
    examples
}

fn all_events() -> Vec<Event> {
    let of_level_8 = vec![Event::ReplicasChanged { job: job("web") }];
    [events(), examples_work::events(), examples_operations::events(), of_level_8].concat()
}

fn of_level_4() -> Vec<Example> {
    use slotkeeper_state::BatchControl::{CancelTask, Hold, Resume, Retry, SetParallel};
    use slotkeeper_state::StoppedBy::{
        Agent, Cluster, Crash, Lease, Notice, Supervisor, SupervisorLoss, TimeLimit,
    };

    let mut examples = Vec::new();
    add(&mut examples, "CredentialCommand", rules_credentials::examples());
    add(&mut examples, "BatchControl", vec![Hold, Resume, Retry(None), CancelTask(3), SetParallel(4)]);
    add(
        &mut examples,
        "AwaitedEnd",
        vec![AwaitedEnd::Success, AwaitedEnd::Any, AwaitedEnd::Failure, AwaitedEnd::AnyFailure],
    );
    add(
        &mut examples,
        "StoppedBy",
        vec![Cluster, TimeLimit, Notice, Agent, Lease, Supervisor, SupervisorLoss, Crash],
    );
    examples.iter_mut().for_each(|example| example.level = example.level.max(FeatureLevel::FOUR));
    examples
}

fn add<T>(examples: &mut Vec<Example>, name: &str, values: Vec<T>)
where
    T: Debug + PartialEq + Serialize + DeserializeOwned + 'static,
{
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for value in &values {
        let variant = variant_of(value);
        let count = counts.entry(variant.clone()).or_default();
        *count += 1;
        let (_, mut level) = codec::needed_by(|| codec::encode(value));
        // Below level 8, only a `Step` holds a command that needs a wrapper.
        if (value as &dyn Any).downcast_ref().is_some_and(|command| wrapped_commands().contains(command)) {
            level = FeatureLevel::EIGHT;
        }
        let bytes = codec::at_level(level, || codec::encode(value)).unwrap();
        let decoded: T = codec::at_level(level, || codec::decode(&bytes, bytes.len())).unwrap();
        assert_eq!(decoded, *value, "decode(encode(x)) is x");
        let levels = (level.0..=FeatureLevel::NEWEST.0).map(FeatureLevel);
        let bytes_at = levels.map(|at| (at, codec::at_level(at, || codec::encode(value)).unwrap())).collect();
        examples.push(Example {
            label: format!("{name}/{variant}/{count}"),
            bytes,
            level,
            bytes_at,
            again: again::<T>,
        });
    }
    for variant in variants_of::<T>() {
        assert!(
            counts.contains_key(*variant),
            "{name}::{variant} has no example in tests/logic/state/examples.rs"
        );
    }
}

fn again<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let value: T = codec::decode(bytes, bytes.len()).map_err(|error| error.to_string())?;
    codec::encode(&value).map_err(|error| error.to_string())
}

fn gpu() -> Name {
    Name::new("gpu").unwrap()
}

fn full_profile() -> ResourceProfile {
    ResourceProfile::from_plain([1_500, 1 << 30, 2, 3, 4]).with_extended(gpu(), 1)
}

fn static_offer() -> Offer {
    Offer::Static { slots: 4, slot_profile: full_profile() }
}

fn dynamic_offer() -> Offer {
    Offer::Dynamic { total: full_profile(), slot_profile: profile(500, 1 << 20) }
}

fn labels() -> Labels {
    BTreeMap::from([(Name::new("zone").unwrap(), "eu-1".to_owned())])
}

fn allocation(counter: u64) -> AllocationId {
    AllocationId::minted(cluster(), counter)
}

fn finished() -> JobPhase {
    JobPhase::Finished { at: LogicalTime(9), reason: JobEnd::Deleted }
}

fn placements() -> Vec<Placement> {
    vec![Placement { task_manager: task_manager("tm"), epoch: Epoch(7) }]
}

fn reasons() -> Vec<RefusalCount> {
    vec![RefusalCount { reason: RefusalReason::NotEnoughFree, task_managers: 3 }]
}

fn label_operators() -> Vec<LabelOperator> {
    use LabelOperator::*;
    vec![Equal, NotEqual, In, NotIn, Exists, NotExists]
}

fn rules() -> PlacementRules {
    let (label, values) = (Name::new("zone").unwrap(), vec!["eu-1".to_owned()]);
    PlacementRules {
        constraints: vec![
            Constraint::Label { label: label.clone(), operator: LabelOperator::In, values },
            Constraint::SpreadBy { label, per_value_max: 2 },
            Constraint::TaskManager(task_manager("tm")),
        ],
        prefer: Preference { task_managers: vec![task_manager("tm")], labels: labels() },
        strategy: Some(StrategyName::new("spread").unwrap()),
    }
}

fn line() -> Requirement {
    Requirement { profile: Some(full_profile()), rules: rules(), ..requirement("line", 1, 3) }
}

fn limit() -> ResourceLimit {
    let plain = [Some(1), None, Some(3), None, None];
    ResourceLimit { slots: Some(10), plain, extended: BTreeMap::from([(gpu(), 2)]) }
}

fn usage() -> Usage {
    Usage { slots: 2, profile: full_profile() }
}

fn patch() -> SettingsPatch {
    SettingsPatch {
        strategy: Some(StrategyName::new("spread").unwrap()),
        heartbeat_interval_ms: Some(1),
        heartbeat_timeout_ms: Some(2),
        lease_grace_ms: Some(3),
        expiries_per_second_max: Some(4),
        mass_loss_share_percent: Some(5),
        confirm_timeout_ms: Some(Some(6)),
        tombstone_retention_ms: Some(7),
        idempotency_retention_ms: Some(8),
        idempotency_keys_max: Some(9),
        scheduling: Default::default(),
        keep_for_ms: None,
        history_memory_bytes: None,
        job_retention_ms: None,
        usage_half_life_ms: None,
    }
}

fn setting_changes() -> SettingChanges {
    let mut ledger = Ledger::new();
    ledger.reply(Command::ChangeSettings(SettingsPatch { lease_grace_ms: Some(1), ..Default::default() }));
    ledger.state.setting_changes().clone()
}

fn failed_work() -> FailedWork {
    FailedWork {
        allocation: allocation(2),
        cause: FailureCause::LeaseExpired,
        detail: Arc::from("its lease ran out"),
    }
}

fn commands() -> Vec<Command> {
    let (id, requirement) = (task_manager("tm"), requirement_name("line"));
    let allocate = Allocate {
        job: job("job"),
        job_master_id: Some(job_master("leader")),
        slots: 2,
        profile: Some(full_profile()),
        mode: AllocationMode::BestEffort,
        placements: placements(),
        reasons: reasons(),
        shortfall: None,
        work: None,
    };
    let version = RequirementVersion(5);
    let put = PutRequirements {
        job: job("job"),
        job_master_id: None,
        version,
        requirements: vec![line()],
        release: Vec::new(),
    };
    let fulfil = Fulfil { job: job("job"), version, requirement, placements: placements() };
    vec![
        Command::RegisterTaskManager {
            id: id.clone(),
            session: TaskManagerSession::new("session").unwrap(),
            address: Arc::from("host:6122"),
            offer: dynamic_offer(),
            labels: labels(),
            capabilities: Default::default(),
            resumes: None,
            launchers: Default::default(),
            problem: None,
        },
        Command::DeregisterTaskManager { id: id.clone() },
        expire("tm", Epoch(7)),
        Command::Cordon { id: id.clone() },
        Command::Uncordon { id: id.clone() },
        Command::Drain { id: id.clone(), deadline_ms: None },
        Command::Drain { id: id.clone(), deadline_ms: Some(60_000) },
        Command::Confirm {
            id,
            epoch: Epoch(7),
            started: vec![allocation(1)],
            failed: vec![(allocation(2), Arc::from("no disk"))],
        },
        Command::PutJob {
            id: job("job"),
            queue: queue("default"),
            priority: -3,
            job_master_id: Some(job_master("leader")),
            lease_ms: Some(30_000),
            details: Default::default(),
            takeover: None,
        },
        Command::DeleteJob { id: job("job") },
        Command::ExpireJob { id: job("job"), epoch: Epoch(8) },
        Command::Allocate(allocate),
        release("job", &[allocation(1)]),
        Command::PutRequirements(put),
        Command::Fulfil(fulfil),
    ]
}

fn further_commands() -> Vec<Command> {
    vec![
        Command::PutQueue { name: queue("team"), maximum: limit(), phase: QueuePhase::Stopped },
        Command::DeleteQueue { name: queue("team") },
        Command::PatchSettings(patch()),
        Command::ExpireDue,
        Command::MintNodeId { peer_addr: Arc::from("host:7401"), incarnation: Uuid::from_u128(42) },
        Command::LeaveTaskManager { id: task_manager("tm"), epoch: Epoch(7) },
        Command::Report {
            id: task_manager("tm"),
            epoch: Epoch(7),
            started: vec![allocation(1)],
            failed: vec![failed_work()],
            exited: Vec::new(),
            ends: Vec::new(),
        },
        Command::EndNotHeld { id: task_manager("tm"), epoch: Epoch(7), allocations: vec![allocation(1)] },
        Command::ChangeSettings(patch()),
        Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: SessionNumber(7) },
        elections::command(ElectionAction::Delete),
        Command::Pool(pools::commands().remove(0)),
        Command::Token(tokens::commands(1, token::Access::Viewer).remove(0)),
    ]
}

fn records() -> Vec<Record> {
    let commands =
        vec![Step::new(Some(request_key("key", 3)), Command::ExpireDue), Step::new(None, Command::ExpireDue)];
    vec![
        Record::Begin(SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(START_MS) }),
        Record::Round(Round {
            session: SessionNumber(1),
            at: LogicalTime(START_MS),
            steps: commands.clone(),
        }),
        Record::RoundAfter(
            Revision(7),
            Round { session: SessionNumber(1), at: LogicalTime(START_MS), steps: commands },
        ),
        Record::Found(
            FeatureLevel::TWO,
            SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(START_MS) },
        ),
    ]
}

fn grant() -> Grant {
    Grant {
        id: allocation(1),
        job: job("job"),
        task_manager: task_manager("tm"),
        address: Arc::from("host:6122"),
        slot_index: 3,
        profile: Arc::new(full_profile()),
        fencing_token: FencingToken(11),
        phase: AllocationPhase::Pending,
        requirement: Some(requirement_name("line")),
        deadline: None,
        devices: None,
        work: None,
        is_stopping: false,
        task: None,
        is_unreachable: false,
    }
}

fn summary() -> JobSummary {
    JobSummary {
        queue: queue("default"),
        priority: -3,
        job_master_id: Some(job_master("leader")),
        lease_ms: Some(30_000),
        epoch: Epoch(8),
        phase: finished(),
        requirements_version: RequirementVersion(5),
        usage: usage(),
        pending: 4,
        created_at: LogicalTime(START_MS),
    }
}

fn replies() -> Vec<Reply> {
    let status = RequirementStatus { name: requirement_name("line"), granted: 1, pending: 2 };
    let queue = Queue {
        maximum: limit(),
        phase: QueuePhase::Stopped,
        used: usage(),
        jobs: 2,
        changed_in: Revision(3),
        is_lowered_by_force: false,
        meter: Default::default(),
        policy: Default::default(),
        limits: Default::default(),
    };
    vec![
        Reply::Done,
        Reply::TaskManagerRegistered {
            created: true,
            epoch: Epoch(7),
            generation: Generation(8),
            allocations: vec![grant()],
        },
        Reply::Confirmed { active: 1, failed: 2, unknown: 3 },
        Reply::JobPut { created: false, job: Box::new(summary()) },
        Reply::Allocated { allocations: vec![grant()], missing: 1, reasons: reasons() },
        Reply::Released { released: vec![allocation(1)], unknown: vec![allocation(2)] },
        Reply::RequirementsPut { version: RequirementVersion(5), requirements: vec![status] },
        Reply::Fulfilled { allocations: vec![allocation(1)] },
        Reply::QueuePut { created: true, queue: Box::new(queue) },
        Reply::SettingsPatched(Box::default()),
        Reply::Expired { count: 9 },
        Reply::NodeId(4),
        Reply::SettingsChanged { settings: Box::default(), changes: Box::new(setting_changes()) },
        Reply::Election(ElectionReply::Written { version: 2 }),
        Reply::PoolPut(true),
    ]
}

fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::StaleSession,
        Rejection::IdempotencyKeyReused,
        Rejection::IdempotencyTableFull,
        Rejection::UnknownTaskManager(task_manager("tm")),
        Rejection::StaleEpoch { given: Epoch(1), current: Epoch(2) },
        Rejection::UnknownJob(job("job")),
        Rejection::StaleJobMaster(job("job")),
        Rejection::JobHoldsSlots(job("job")),
        Rejection::UnknownQueue(queue("team")),
        Rejection::QueueInUse(queue("team")),
        Rejection::QueueAboveMaximum(queue("team")),
        Rejection::QueueProtected(queue("default")),
        Rejection::InsufficientResources { reasons: reasons(), shortfall: None },
        Rejection::StaleDecision(StaleDecision::Slot),
        Rejection::StaleVersion { given: RequirementVersion(1), current: RequirementVersion(2) },
        Rejection::VersionReused(RequirementVersion(2)),
        Rejection::UnknownAllocation(allocation(1)),
        Rejection::LimitReached { what: "jobs".to_owned(), limit: 5 },
        Rejection::InvalidSetting(SettingError {
            setting: "lease_grace".to_owned(),
            range: "at most 10m".to_owned(),
        }),
        Rejection::InvalidCommand { field: "slots".to_owned(), problem: "1 to 10000".to_owned() },
        Rejection::WrongCluster,
        Rejection::UpgradeNotFinalized { needed: FeatureLevel::TWO, current: FeatureLevel::ONE },
        Rejection::Election(ElectionRejection::VersionMismatch { given: 1, current: 2 }),
        Rejection::UnknownPool(pools::pool("pool")),
        Rejection::Token(TokenRejection::AlreadyBootstrapped),
    ]
}

fn stale_decisions() -> Vec<StaleDecision> {
    use StaleDecision::*;
    vec![TaskManager, Slot, Resources, QueueMaximum, QueueStopped, TooMany, TooFew]
}

fn refusal_reasons() -> Vec<RefusalReason> {
    use RefusalReason::*;
    vec![
        NoFreeSlot,
        NotEnoughFree,
        TooSmall,
        Constraint,
        Spread,
        NotAccepting,
        Lost,
        QueueMaximum,
        QueueStopped,
        NotEnoughInAll,
        StartFailures,
    ]
}

fn conditions() -> Vec<Condition> {
    vec![
        Condition::Active,
        Condition::Cordoned,
        Condition::Draining { deadline: Some(LogicalTime(START_MS)) },
        Condition::Draining { deadline: None },
        Condition::Drained,
        Condition::Lost { since: LogicalTime(START_MS) },
    ]
}

fn end_reasons() -> Vec<EndReason> {
    vec![
        EndReason::Released,
        EndReason::JobFinished,
        EndReason::RequirementLowered,
        EndReason::TaskManagerLost,
        EndReason::TaskManagerLeft,
        EndReason::TaskManagerRestarted,
        EndReason::DrainDeadline,
        EndReason::StartFailed(Arc::from("no disk")),
        EndReason::ConfirmTimeout,
        EndReason::TaskManagerFenced,
        EndReason::NotHeld,
    ]
}

fn events() -> Vec<Event> {
    let (id, job_id) = (task_manager("tm"), job("job"));
    vec![
        Event::SessionBegan { session: SessionNumber(3), node_id: 1 },
        Event::TaskManagerRegistered { id: id.clone(), epoch: Epoch(7) },
        Event::TaskManagerChanged { id: id.clone(), condition: Condition::Drained },
        Event::TaskManagerRemoved { id: id.clone() },
        Event::JobPut { id: job_id.clone() },
        Event::JobFinished { id: job_id.clone(), reason: JobEnd::LeaseExpired },
        Event::JobForgotten { id: job_id.clone() },
        Event::AllocationGranted {
            id: allocation(1),
            job: job_id.clone(),
            task_manager: id.clone(),
            slot_index: 3,
            fencing_token: FencingToken(11),
        },
        Event::AllocationActive { id: allocation(1) },
        Event::AllocationEnded {
            id: allocation(1),
            job: job_id.clone(),
            task_manager: id,
            reason: EndReason::StartFailed(Arc::from("no disk")),
        },
        Event::RequirementsPut { job: job_id, version: RequirementVersion(5) },
        Event::QueuePut { name: queue("team") },
        Event::QueueDeleted { name: queue("team") },
        elections::event(),
        Event::Pool(pools::events().remove(2)),
        Event::Token(TokenEvent {
            id: token::TokenHash::of(b"a").id(),
            name: Name::new("ci").unwrap(),
            exists: true,
        }),
        Event::SettingsChanged,
        Event::NodeIdMinted { node_id: 4 },
        Event::FeatureLevelRaised { level: FeatureLevel::TWO },
        Event::KeptCordonChanged { id: task_manager("tm"), condition: Condition::Drained },
    ]
}

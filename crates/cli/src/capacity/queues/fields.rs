//! The configuration of a queue: its options in `put` and `set`, and its text in `get` and `apply`.

use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::{QueueOrdering, QueueSpec, QueueState};
use slotkeeper_api::capacity::resources::Ceiling;
use slotkeeper_api::ids::{QueueName, StrategyName};
use slotkeeper_api::units::MemorySize;
use slotkeeper_api::workload::job_options::{Memory, TimeLimit};

use crate::output::amounts::{self, limits};
use crate::values;

/// A count, or `None` for no limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct CountLimit(pub(super) Option<u64>);

#[derive(Debug, Clone, Copy)]
pub(super) struct PriorityLimit(pub(super) Option<i32>);

fn priority_limit(text: &str) -> Result<PriorityLimit, &'static str> {
    let number = Some(text.trim()).filter(|text| !text.eq_ignore_ascii_case("none"));
    number.map(str::parse).transpose().map(PriorityLimit).map_err(|_| "expected a whole number or `none`")
}

/// A value, or `None` for `none`.
#[derive(Debug, Clone, Copy)]
pub(super) struct OrNone<T>(pub(super) Option<T>);

fn is_none(text: &str) -> bool {
    matches!(text.trim(), "none" | "-")
}

fn time(text: &str) -> Result<OrNone<TimeLimit>, String> {
    if is_none(text) { Ok(OrNone(None)) } else { TimeLimit::parse(text).map(|time| OrNone(Some(time))) }
}

fn memory(text: &str) -> Result<OrNone<Memory>, String> {
    if is_none(text) { Ok(OrNone(None)) } else { Memory::parse(text).map(|memory| OrNone(Some(memory))) }
}

/// The options that `put` and `set` share.
#[derive(Debug, clap::Args)]
#[group(id = "fields", multiple = true)]
pub(super) struct Fields {
    /// The hard ceiling, for example `slots=10,cpu=4`, or `none`
    #[arg(long, value_name = "LIMITS", value_parser = values::ceiling)]
    pub(super) maximum: Option<Ceiling>,
    /// Whether it takes new grants: running or stopped
    #[arg(long, value_parser = state)]
    pub(super) state: Option<QueueState>,
    /// The parent queue
    #[arg(long, value_name = "QUEUE")]
    pub(super) parent: Option<QueueName>,
    /// Its share among its siblings
    #[arg(long, value_name = "NUMBER")]
    pub(super) weight: Option<u32>,
    /// What it gets before any sibling that has reached its own guarantee, or `none`
    #[arg(long, value_name = "LIMITS", value_parser = values::ceiling)]
    pub(super) guaranteed: Option<Ceiling>,
    /// How much it may use above its guarantee; `none` is no limit
    #[arg(long, value_name = "LIMITS", value_parser = values::ceiling)]
    pub(super) borrowing_limit: Option<Ceiling>,
    /// How much of its unused guarantee other queues may use; `none` is no limit
    #[arg(long, value_name = "LIMITS", value_parser = values::ceiling)]
    pub(super) lending_limit: Option<Ceiling>,
    /// The order of its jobs within a priority: fifo or fair
    #[arg(long, value_parser = ordering)]
    pub(super) ordering: Option<QueueOrdering>,
    /// Jobs that may hold slots at once; `none` is no limit
    #[arg(long, value_name = "COUNT", value_parser = count_limit)]
    pub(super) running_jobs_max: Option<CountLimit>,
    /// Slots that its jobs may wait for; `none` is no limit
    #[arg(long, value_name = "COUNT", value_parser = count_limit)]
    pub(super) pending_max: Option<CountLimit>,
    /// The highest priority that its jobs may be given; `none` is no limit
    #[arg(long, value_name = "PRIORITY", allow_negative_numbers = true, value_parser = priority_limit)]
    pub(super) priority_max: Option<PriorityLimit>,
    /// The strategy for its jobs; `none` is the parent's, or that of the settings
    #[arg(long, value_name = "NAME")]
    strategy: Option<StrategyName>,
    /// The time limit of a batch, `run` or `shell` that names none; `none` is the parent's
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) time_default: Option<OrNone<TimeLimit>>,
    /// The longest time limit that such work may name; `none` is no limit
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) time_max: Option<OrNone<TimeLimit>>,
    /// The memory for each core of work that names cores and no memory, for example `2G`; `none` is the parent's
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub(super) memory_per_core_default: Option<OrNone<Memory>>,
    /// The most that one user holds at a time, for example `cpu=32`; `none` is no limit
    #[arg(long, value_name = "LIMITS", value_parser = values::ceiling)]
    pub(super) owner_maximum: Option<Ceiling>,
    /// Refuse services and Flink, which no time limit ends
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    pub(super) tasks_only: Option<bool>,
}

impl Fields {
    /// The strategy, if the option is given.
    pub(super) fn strategy(&self) -> Option<Option<StrategyName>> {
        self.strategy.clone().map(|name| Some(name).filter(|name| !matches!(name.as_str(), "none" | "-")))
    }

    /// A whole configuration, with defaults for the missing options.
    pub(super) fn spec(&self) -> QueueSpec {
        let mut spec = QueueSpec::default();
        spec.maximum = self.maximum.clone();
        spec.state = self.state.unwrap_or_default();
        spec.parent = self.parent.clone();
        spec.weight = self.weight;
        spec.guaranteed = self.guaranteed.clone();
        spec.borrowing_limit = self.borrowing_limit.clone();
        spec.lending_limit = self.lending_limit.clone();
        spec.ordering = self.ordering;
        spec.running_jobs_max = self.running_jobs_max.and_then(|limit| limit.0);
        spec.pending_max = self.pending_max.and_then(|limit| limit.0);
        spec.priority_max = self.priority_max.and_then(|limit| limit.0);
        spec.strategy = self.strategy().flatten();
        spec.time_default = self.time_default.and_then(|given| given.0);
        spec.time_max = self.time_max.and_then(|given| given.0);
        spec.memory_per_core_default = self.memory_per_core_default.and_then(|given| given.0);
        spec.owner_maximum = self.owner_maximum.clone();
        spec.tasks_only = self.tasks_only.unwrap_or(false);
        spec
    }
}

/// One field that differs between two configurations.
#[derive(Debug, serde::Serialize)]
pub(super) struct Difference {
    pub(super) field: &'static str,
    pub(super) before: String,
    pub(super) after: String,
}

pub(super) fn differences(before: &QueueSpec, after: &QueueSpec) -> impl Iterator<Item = Difference> + use<> {
    let pairs = texts(before).into_iter().zip(texts(after));
    pairs.filter(|(old, new)| old != new).map(|((field, before), (_, after))| Difference {
        field,
        before,
        after,
    })
}

/// The fields that are not at their defaults, other than `state` and `maximum`.
pub(super) fn sharing_policy(queue: &Queue) -> impl Iterator<Item = (&'static str, String)> + use<> {
    differences(&QueueSpec::default(), &queue.spec())
        .filter(|difference| !matches!(difference.field, "state" | "maximum"))
        .map(|difference| (difference.field, difference.after))
}

/// The limits that apply to its jobs, where they differ from its own.
pub(super) fn inherited_limits(queue: &Queue) -> impl Iterator<Item = (&'static str, String)> + use<> {
    let mut effective = queue.clone();
    effective.limits = queue.effective_limits.clone();
    differences(&queue.spec(), &effective.spec()).map(|difference| (difference.field, difference.after))
}

fn texts(spec: &QueueSpec) -> [(&'static str, String); 17] {
    let time = |given: Option<TimeLimit>| given.map_or("-".to_owned(), |time| time.0.to_string());
    let amount = |given: &Option<Ceiling>| limits(&given.clone().unwrap_or_default());
    let count = |given: Option<u64>| given.map_or("-".to_owned(), |count| count.to_string());
    [
        ("state", state_text(spec.state).to_owned()),
        ("parent", spec.parent.as_ref().map_or("-".to_owned(), QueueName::to_string)),
        ("weight", spec.weight.unwrap_or(1).to_string()),
        ("guaranteed", amount(&spec.guaranteed)),
        ("maximum", amount(&spec.maximum)),
        ("borrowing_limit", amount(&spec.borrowing_limit)),
        ("lending_limit", amount(&spec.lending_limit)),
        ("ordering", spec.ordering.unwrap_or_default().as_str().to_owned()),
        ("running_jobs_max", count(spec.running_jobs_max)),
        ("pending_max", count(spec.pending_max)),
        ("priority_max", spec.priority_max.map_or_else(|| count(None), |max| max.to_string())),
        ("strategy", spec.strategy.as_ref().map_or("-".to_owned(), StrategyName::to_string)),
        ("time_default", time(spec.time_default)),
        ("time_max", time(spec.time_max)),
        (
            "memory_per_core_default",
            spec.memory_per_core_default
                .map_or("-".to_owned(), |size| amounts::memory(MemorySize { bytes: size.bytes() })),
        ),
        ("owner_maximum", amount(&spec.owner_maximum)),
        ("tasks_only", if spec.tasks_only { "true" } else { "-" }.to_owned()),
    ]
}

fn count_limit(text: &str) -> Result<CountLimit, &'static str> {
    match text.trim() {
        "none" | "-" => Ok(CountLimit(None)),
        count => count
            .parse()
            .map(|count| CountLimit(Some(count)))
            .map_err(|_| "a limit is a whole number or `none`"),
    }
}

fn state(text: &str) -> Result<QueueState, &'static str> {
    let named = [QueueState::Running, QueueState::Stopped]
        .into_iter()
        .find(|state| state_text(*state).eq_ignore_ascii_case(text));
    named.ok_or("a state is running or stopped")
}

pub(super) fn state_text(state: QueueState) -> &'static str {
    match state {
        QueueState::Running => "running",
        QueueState::Stopped => "stopped",
    }
}

fn ordering(text: &str) -> Result<QueueOrdering, &'static str> {
    let named = [QueueOrdering::Fifo, QueueOrdering::Fair]
        .into_iter()
        .find(|ordering| ordering.as_str().eq_ignore_ascii_case(text));
    named.ok_or("an ordering is fifo or fair")
}

//! Adds the patterns, bounds and enums that the server enforces to the OpenAPI document.
//!
//! A member's name means the same everywhere in the API, so one table covers all schemas and parameters. The
//! numbers are the constants that the handlers check. A schema's own pattern or enum is kept.

use slotkeeper_api::pages::PAGE_LIMIT_MAX;
use slotkeeper_api::units::{INTEGER_MAX, patterns};
use slotkeeper_api::workload::{
    images, job_options, listings, output, secrets, stop, streams, sweeps, work_files,
};
use slotkeeper_state::{election, limits, schedules, sso, token};
use slotkeeper_store::service::lost;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{
    AdditionalProperties, ArrayItems, KnownFormat, Object, Schema, SchemaFormat, SchemaType, Type,
};

use crate::handlers::workload::listings::SELECTED_VALUES_MAX;
use crate::response::events::KINDS;

/// The strategies of the default registry, and Flink's names for them. A program can add its own.
pub(super) const STRATEGIES: &[&str] = &[
    "any_fit",
    "auto",
    "best_fit",
    "dot_product",
    "least_fragmentation",
    "least_utilization",
    "most_utilization",
    "optimal",
    "NONE",
    "SLOTS",
    "MIN_RESOURCES",
];

/// What a value may be. For a list or a map it describes the items.
enum Rule {
    /// A name with these characters beyond the plain ones.
    Name(&'static str),
    Key,
    Duration,
    Address,
    LabelValue,
    /// A pattern and the greatest length.
    Bounded(String, usize),
    /// Any text up to this length.
    Text(usize),
    Pattern(String),
    OneOf(&'static [&'static str]),
    Between(u64, u64),
}

/// The rule of `member`. `owner` is the name of its schema, or the path of its operation.
fn rule(owner: &str, member: &str) -> Option<Rule> {
    let in_path = |start: &str| owner.starts_with(start);
    Some(match member {
        "job_id" | "queue" | "requirement" | "parent" | "exclusive_to" | "pool" => Rule::Name(""),
        "delete" if owner == "ChangeQueues" => Rule::Name(""),
        "name" if in_path("/v1/pools") || owner.contains("Pool") => Rule::Name(""),
        "name" if owner.contains("/flink/") => Rule::Bounded("^[A-Za-z0-9_-]+$".to_owned(), 64),
        "name" if matches!(owner, "PutJob" | "PatchJob" | "Submission") => {
            Rule::Bounded(r"^[^\x00-\x1f\x7f-\x9f]+$".to_owned(), limits::JOB_NAME_BYTES_MAX)
        }
        "launcher" | "launchers" | "provider" => Rule::Key,
        "kind" if owner.starts_with("Device") => {
            Rule::Bounded(patterns::key(), limits::DEVICE_KIND_BYTES_MAX)
        }
        "id" if owner.starts_with("Device") => Rule::Key,
        "args" | "env" if owner == "Launch" => {
            Rule::Bounded(r"^[^\x00]*$".to_owned(), limits::LAUNCH_BYTES_MAX)
        }
        "queues" if ["Token", "Invitation", "User"].iter().any(|part| owner.contains(part)) => Rule::Name(""),
        "queues" | "launcher_queues" if matches!(owner, "RegisterTaskManager" | "PoolSpec") => Rule::Name(""),
        "name" if owner == "CreateToken" => Rule::Key,
        "user" | "owner" | "unix_user" => {
            Rule::Bounded(patterns::key().replace(":-]", ":@-]"), limits::NAME_BYTES_MAX)
        }
        "by" => Rule::OneOf(&["queue", "owner", "day"]),
        "secret" => Rule::Bounded("^[0-9a-fA-F]{32,}$".to_owned(), 256),
        "token" | "renewal_key" => Rule::Bounded("^[!-~]{32,}$".to_owned(), 256),
        "signal" if owner.ends_with("Request") => Rule::Text(stop::SIGNAL_BYTES_MAX),
        "strategy_parameters" | "job_name" => Rule::Text(256),
        "weight" if owner.contains("Queue") => Rule::Between(1, limits::QUEUE_WEIGHT_MAX.into()),
        "name" if in_path("/v1/queues") || owner.contains("Queue") || owner.contains("Requirement") => {
            Rule::Name("")
        }
        "name" | "key" | "election" if member == "election" || in_path("/v1/elections") => {
            Rule::Bounded(patterns::name(""), election::NAME_BYTES_MAX)
        }
        "prefix" if in_path("/v1/elections") => Rule::Text(election::NAME_BYTES_MAX),
        "candidate" => Rule::Bounded(r"^[^\x00-\x1f\x7f-\x9f]+$".to_owned(), election::CANDIDATE_BYTES_MAX),
        "value" if owner.contains("Record") => Rule::Text(election::VALUE_BYTES_MAX),
        "id" if in_path("/v1/task-managers") || in_path("/taskmanagers") => Rule::Name(":"),
        "to" | "worker_id" | "task_manager_id" | "task_manager" | "task_managers" | "session_id"
        | "session_ids" | "job_master_id" => Rule::Name(":"),
        "label" | "spread_by" if owner == "Constraint" => Rule::Key,
        "labels" | "values" => Rule::LabelValue,
        "files_id" | "dir_id" | "chunk_id" | "chunk_ids" => Rule::Bounded("^[0-9a-fA-F]{64}$".to_owned(), 64),
        "host" | "address" | "api_addr" | "peer_addr" => Rule::Address,
        "time_limit" | "wait" | "lease" | "deadline" | "heartbeat_interval" | "max_duration" | "keep_for"
        | "wait_max" | "ttl" | "ready_after" | "stop_graces" | "usage_half_life" => Rule::Duration,
        _ if ["_timeout", "_grace", "_retention", "_delay"].iter().any(|end| member.ends_with(end)) => {
            Rule::Duration
        }
        "since" | "before" if in_path("/v1/") => Rule::Text(64),
        "scripts" => Rule::Text(sweeps::SCRIPT_BYTES_MAX),
        "job" if in_path("/v1/events") => Rule::Pattern(patterns::list(&patterns::name(""))),
        "kind" if in_path("/v1/events") => Rule::Pattern(patterns::list(&KINDS.join("|"))),
        "job_ids" | "id_prefix" => Rule::Name(""),
        "path" if owner.contains("/processes/") => Rule::Text(output::PATH_BYTES_MAX),
        "Last-Event-ID" => Rule::Pattern(r"^([0-9]+(\.[0-9]+)?)?$".to_owned()),
        "strategy" => Rule::Name(""),
        "consistency" => Rule::OneOf(&["linearizable", "stale"]),
        "slotkeeper-forward" => Rule::OneOf(&["never"]),
        "Idempotency-Key" => Rule::Pattern(patterns::IDEMPOTENCY_KEY.to_owned()),
        "limit" => Rule::Between(1, PAGE_LIMIT_MAX.into()),
        "max_per" | "expiries_per_second_max" | "preemption_slots_max" => Rule::Between(1, u32::MAX.into()),
        "max_parallel" => Rule::Between(1, limits::MOVES_PARALLEL_MAX.into()),
        "mass_loss_share_percent" => Rule::Between(1, 100),
        "idempotency_keys_max" => Rule::Between(1_000, 4_000_000),
        "extended_resources" if matches!(owner, "Profile" | "Ceiling") => Rule::Between(0, INTEGER_MAX),
        _ => return rule_of_work(owner, member),
    })
}

/// As [`rule`], for the options of launched work, its streams and its history.
fn rule_of_work(owner: &str, member: &str) -> Option<Rule> {
    Some(match member {
        "after" | "after_any" | "after_failure" | "after_any_failure" | "input_from"
            if owner == "BatchRequest" =>
        {
            Rule::Name("")
        }
        "results" | "required_results" | "chdir" | "stdout" | "stderr" if owner.ends_with("Request") => {
            Rule::Bounded(r"^[^\x00-\x1f\x7f-\x9f]+$".to_owned(), output::PATH_BYTES_MAX)
        }
        "path" | "cursor" if owner == "ProcessRead" => Rule::Text(output::PATH_BYTES_MAX),
        "run" if owner == "Setup" => Rule::Bounded(r"^[^\x00]+$".to_owned(), limits::LAUNCH_BYTES_MAX),
        "key" if owner == "Setup" => {
            Rule::Bounded(r"^[^\x00-\x1f\x7f-\x9f]+$".to_owned(), output::PATH_BYTES_MAX)
        }
        "image" | "digest" => Rule::Text(images::IMAGE_BYTES_MAX),
        "detail" if owner == "PullReport" => Rule::Text(images::PULL_DETAIL_BYTES_MAX),
        "start_within" | "timeout" if owner == "HealthCheck" => Rule::Duration,
        "visible_to" => Rule::Name(""),
        "command" if matches!(owner, "ExecRequest" | "HealthCheck") => {
            Rule::Bounded(r"^[^\x00]*$".to_owned(), limits::LAUNCH_BYTES_MAX)
        }
        "term" if owner == "Terminal" => Rule::Text(streams::TERM_BYTES_MAX),
        "array" | "tasks" if matches!(owner, "BatchRequest" | "Retry") => {
            Rule::Text(job_options::ARRAY_BYTES_MAX)
        }
        "job" if owner.starts_with("/v1/store") => Rule::Name(""),
        "keys" if owner == "ForgetLost" => Rule::Text(lost::KEY_BYTES_MAX),
        "after_key" | "object_key" => Rule::Text(slotkeeper_store::objects::KEY_BYTES_MAX),
        "time" if matches!(owner, "BatchRequest" | "JobTimeLimit" | "Retry") => Rule::Text(64),
        "time_default" | "time_max" => Rule::Text(64),
        "at" if owner.starts_with("/v1/schedules") => Rule::Text(64),
        "pipeline_id" => Rule::Name(""),
        "secret_id" => Rule::Bounded("^[0-9a-fA-F]{64}$".to_owned(), 64),
        "name" if owner.starts_with("/v1/schedules") => {
            Rule::Bounded(patterns::name(""), schedules::SCHEDULE_NAME_BYTES_MAX)
        }
        "groups" if owner == "SsoSettings" => Rule::Name(""),
        "mem" | "history_memory" | "memory_per_core_default" => Rule::Pattern(patterns::memory()),
        _ => return None,
    })
}

/// The rule of a map's keys.
fn key_rule(member: &str) -> Option<Rule> {
    Some(match member {
        "labels" | "extended_resources" | "strategy_parameters" | "stop_graces" => Rule::Key,
        "devices" => Rule::Bounded(patterns::key(), limits::DEVICE_KIND_BYTES_MAX),
        "launcher_queues" => Rule::Key,
        "put" => Rule::Name(""),
        "scripts" => Rule::Text(sweeps::SCRIPT_BYTES_MAX),
        "groups" => Rule::Text(sso::SSO_TEXT_BYTES_MAX),
        "env" | "env_files" => Rule::Pattern(r"^[^=\x00]+$".to_owned()),
        _ => return None,
    })
}

/// The most items of a list or a map.
fn items_max(owner: &str, member: &str) -> Option<usize> {
    Some(match member {
        "labels" => limits::LABELS_MAX,
        "extended_resources" if matches!(owner, "Profile" | "Ceiling") => limits::EXTENDED_RESOURCES_MAX,
        "job_ids" if owner.contains("/v1/batches") || owner.contains("/v1/expected-starts") => {
            listings::JOB_IDS_MAX
        }
        "task_status" | "fields" if owner.contains("/v1/batches") => SELECTED_VALUES_MAX,
        "keys" if owner == "ForgetLost" => slotkeeper_api::cluster::store::LOST_FILES_MAX,
        "constraints" => limits::CONSTRAINTS_MAX,
        "session_ids" => limits::RESUMED_SESSIONS_MAX,
        "values" | "task_managers" if matches!(owner, "Constraint" | "Preference") => {
            limits::CONSTRAINT_VALUES_MAX
        }
        "stop_graces" => limits::LAUNCHERS_MAX,
        "requirements" => limits::REQUIREMENTS_PER_JOB_MAX,
        "allocation_ids" | "held" | "failed" | "exited" | "ends" => limits::ALLOCATIONS_PER_REQUEST_MAX,
        "queues" if matches!(owner, "CreateToken" | "CreateInvitation" | "PatchUser") => {
            token::TOKEN_QUEUES_MAX
        }
        "devices"
            if matches!(owner, "AllocationRequest" | "PlanRequest" | "Requirement" | "BatchRequest") =>
        {
            limits::DEVICE_KINDS_MAX
        }
        "devices" if owner != "Allocation" => limits::DEVICES_MAX,
        "queues" | "launcher_queues" if matches!(owner, "RegisterTaskManager" | "PoolSpec") => {
            limits::KEPT_QUEUES_MAX
        }
        "launchers" => limits::LAUNCHERS_MAX,
        "after" | "after_any" | "after_failure" | "after_any_failure" | "input_from" => {
            limits::DEPENDENCIES_MAX
        }
        "results" | "required_results" => work_files::RESULT_PATTERNS_MAX,
        "args" | "env" if owner == "Launch" => limits::LAUNCH_ITEMS_MAX,
        "put" | "delete" if owner == "ChangeQueues" => limits::QUEUES_MAX,
        "slots" if owner == "StuckSlots" => limits::SLOTS_PER_TASK_MANAGER_MAX as usize,
        "env_files" => secrets::SECRETS_MAX,
        "scripts" => sweeps::SCRIPTS_MAX,
        "strategy_parameters" => 64,
        "groups" if owner == "SsoSettings" => sso::SSO_GROUPS_MAX,
        _ => return None,
    })
}

/// Completes the schema of `member` and all schemas inside it.
pub(super) fn add(owner: &str, member: &str, schema: &mut RefOr<Schema>) {
    let RefOr::T(schema) = schema else { return };
    match schema {
        Schema::Array(array) => {
            array.max_items = array.max_items.or(items_max(owner, member));
            if let ArrayItems::RefOrSchema(items) = &mut array.items {
                add(owner, member, items);
            }
        }
        Schema::OneOf(one_of) => one_of.items.iter_mut().for_each(|item| add(owner, member, item)),
        Schema::AllOf(all_of) => all_of.items.iter_mut().for_each(|item| add(owner, member, item)),
        Schema::Object(object) => {
            object.properties.iter_mut().for_each(|(name, property)| add(owner, name, property));
            if let Some(AdditionalProperties::RefOr(values)) = object.additional_properties.as_deref_mut() {
                add(owner, member, values);
                object.max_properties = object.max_properties.or(items_max(owner, member));
            }
            if let (Some(Schema::Object(keys)), Some(rule)) =
                (object.property_names.as_deref_mut(), key_rule(member))
            {
                apply(rule, keys);
            }
            if let Some(rule) = rule(owner, member) {
                apply(rule, object);
            }
            bound_32_bits(object);
        }
        _ => {}
    }
}

fn has_type(object: &Object, wanted: &Type) -> bool {
    match &object.schema_type {
        SchemaType::Type(only) => only == wanted,
        SchemaType::Array(types) => types.contains(wanted),
        SchemaType::AnyValue => false,
    }
}

fn apply(rule: Rule, object: &mut Object) {
    let is_open_text = has_type(object, &Type::String)
        && object.pattern.is_none()
        && object.enum_values.is_none()
        && object.format.is_none();
    let (pattern, length_max) = match rule {
        Rule::Between(least, most) if has_type(object, &Type::Integer) => {
            (object.minimum, object.maximum) = (Some(least.into()), Some(most.into()));
            return;
        }
        Rule::Between(..) => return,
        _ if !is_open_text => return,
        Rule::OneOf(values) => {
            let null = has_type(object, &Type::Null).then_some(serde_json::Value::Null);
            object.enum_values = Some(values.iter().map(|value| (*value).into()).chain(null).collect());
            return;
        }
        Rule::Text(length_max) => {
            object.max_length = Some(length_max);
            return;
        }
        Rule::Bounded(pattern, length_max) => (pattern, Some(length_max)),
        Rule::Name(more) => (patterns::name(more), Some(limits::NAME_BYTES_MAX)),
        Rule::Key => (patterns::key(), Some(limits::NAME_BYTES_MAX)),
        Rule::Duration => (patterns::duration(), None),
        Rule::Address => (r"^[^\x00-\x20\x7f-\xa0]+$".to_owned(), Some(limits::ADDRESS_BYTES_MAX)),
        Rule::LabelValue => (r"^[^\x00-\x1f\x7f-\x9f]*$".to_owned(), Some(limits::LABEL_VALUE_BYTES_MAX)),
        Rule::Pattern(pattern) => (pattern, None),
    };
    (object.pattern, object.max_length) = (Some(pattern), length_max);
}

/// utoipa gives `i32` and `u32` the same format, which validators ignore, and only `u32` a minimum.
fn bound_32_bits(object: &mut Object) {
    if object.format == Some(SchemaFormat::KnownFormat(KnownFormat::Int32)) {
        if object.minimum.is_none() {
            (object.minimum, object.maximum) = (Some(i32::MIN.into()), Some(i32::MAX.into()));
        }
        object.maximum.get_or_insert(u32::MAX.into());
    }
}

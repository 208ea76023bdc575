//! Converts a batch with `replicas` to the requirement of a service.

use slotkeeper_state::{Constraint, Name, Requirement, RequirementName, limits};

use super::InvalidField;
use crate::units::DurationText;
use crate::workload::batches::BatchRequest;
use crate::workload::launch::OnDisconnect;
use crate::workload::launchers::{COMMAND_AGENT_LABEL, COMMAND_LAUNCHER};
use crate::workload::notifications::NotifyEvent;
use crate::workload::services::{HealthCheck, Port};

/// Path of a health check.
const PATH_BYTES_MAX: usize = 2_048;
/// `start_within` of a health check.
const START_WITHIN_MAX_MS: u64 = 86_400_000;
/// `timeout` of a health check.
const TIMEOUT_MAX_MS: u64 = 600_000;

fn refuse_any(members: &[(&'static str, bool)], problem: &str) -> Result<(), InvalidField> {
    let given = members.iter().find(|(_, is_given)| *is_given);
    given.map_or(Ok(()), |(field, _)| Err(InvalidField::new(*field, problem)))
}

/// Refuses the members that do not fit the kind of the work, and gives a service its defaults.
pub(super) fn complete(request: &mut BatchRequest) -> Result<(), InvalidField> {
    let Some(replicas) = request.replicas else {
        let members = [
            ("port", request.port.is_some()),
            ("health", request.health.is_some()),
            ("visible_to", !request.visible_to.is_empty()),
            ("migrate", request.migrate.is_some()),
        ];
        return refuse_any(&members, "only a service has it; add `replicas`");
    };

    refuse_members_of_batches(request)?;
    if replicas > limits::REPLICAS_MAX {
        return Err(InvalidField::new("replicas", format!("at most {}", limits::REPLICAS_MAX)));
    }
    super::check_count("visible_to", request.visible_to.len(), limits::VISIBLE_TO_MAX)?;
    if request.port.is_some() && request.launch.env.contains_key("PORT") {
        return Err(InvalidField::new("port", "it sets the variable `PORT`; remove that from `env`"));
    }

    if let Some(health) = &request.health {
        check_health(health, request.port)?;
    }
    request.health.get_or_insert_default();
    request.migrate.get_or_insert_default();
    request
        .on_disconnect
        .get_or_insert(OnDisconnect::new(DurationText { ms: limits::KEEP_FOR_MAX_MS }, true));
    Ok(())
}

fn refuse_members_of_batches(request: &BatchRequest) -> Result<(), InvalidField> {
    let members = [
        ("tasks", request.tasks != 1),
        ("array", request.array.is_some()),
        ("table", request.table.is_some()),
        ("parallel", request.parallel.is_some()),
        ("retries", request.retries != 0),
        ("gang", request.gang),
        ("max_failures", request.max_failures.is_some()),
        ("time", request.time.is_some()),
        ("max_duration", request.max_duration.is_some()),
        ("signal", request.signal.is_some()),
        ("after", !request.after.is_empty()),
        ("after_any", !request.after_any.is_empty()),
        ("after_failure", !request.after_failure.is_empty()),
        ("after_any_failure", !request.after_any_failure.is_empty()),
        ("input_from", !request.input_from.is_empty()),
        ("hold", request.hold),
        ("begin", request.begin.is_some()),
        ("results", !request.results.is_empty()),
        ("required_results", !request.required_results.is_empty()),
        ("mail_user", request.mail_user.is_some()),
    ];
    refuse_any(&members, "only a batch has it, and `replicas` makes this a service")?;

    let has_other_event = request.notify.iter().any(|event| *event != NotifyEvent::Fail);
    refuse_any(&[("notify", has_other_event)], "a service has only the event `fail`")
}

fn check_health(health: &HealthCheck, port: Option<Port>) -> Result<(), InvalidField> {
    let refuse = |field: &str, problem: &str| Err(InvalidField::new(format!("health{field}"), problem));
    let is_path = |path: &str| {
        path.starts_with('/')
            && path.len() <= PATH_BYTES_MAX
            && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>`#".contains(&byte))
    };
    let is_command = |words: &[String]| {
        words.first().is_some_and(|program| !program.is_empty())
            && words.len() <= limits::LAUNCH_ITEMS_MAX
            && words.iter().all(|word| !word.contains('\0'))
    };

    match (&health.http, &health.command) {
        (Some(_), Some(_)) => refuse("", "it has either `http` or `command`"),
        (_, None) if port.is_none() => refuse("", "it needs a `port`, or a `command`"),
        (Some(path), _) if !is_path(path) => refuse(
            ".http",
            "it is a path such as `/health`: at most 2,048 characters of a URL, without spaces",
        ),
        (_, Some(words)) if !is_command(words) => {
            refuse(".command", "it names a program, and has at most 1,024 words and no NUL")
        }
        _ if !(1..=START_WITHIN_MAX_MS).contains(&health.start_within.ms) => {
            refuse(".start_within", "1ms to 24h")
        }
        _ if !(1..=TIMEOUT_MAX_MS).contains(&health.timeout.ms) => refuse(".timeout", "1ms to 10m"),
        _ => Ok(()),
    }
}

/// Turns the requirement of a batch into that of a service.
pub(super) fn requirement(mut requirement: Requirement, replicas: u32, port: Option<Port>) -> Requirement {
    requirement.name = RequirementName::new("replicas").expect("the name is valid");
    requirement.desired = replicas;

    // Only the agents with that launcher have the label. Any other agent refuses a port that is in use.
    let launch = requirement.work.as_ref().and_then(|work| work.launch.as_ref());
    let has_label = launch.is_some_and(|launch| launch.launcher.as_str() == COMMAND_LAUNCHER);
    let label = Name::new(COMMAND_AGENT_LABEL).expect("the name is valid");
    let one_per_machine = Constraint::SpreadBy { label, per_value_max: 1 };
    let constraints = &mut requirement.rules.constraints;
    if has_label && matches!(port, Some(Port::Fixed(_))) && !constraints.contains(&one_per_machine) {
        constraints.push(one_per_machine);
    }
    requirement
}

//! The key `placement` of an application's file: Flink options for the TaskManagers, and constraints for the
//! JobManagers.

use std::collections::BTreeMap;

use serde::Deserialize;
use slotkeeper_agent::flink::{self, AGENT_LABEL, VERSION_LABEL};
use slotkeeper_api::framework::allocations::SlotRequest;
use slotkeeper_api::framework::constraints::{Constraint, LabelOperator};
use slotkeeper_api::framework::plan::DryRun;
use slotkeeper_api::ids::{JobId, Name};
use slotkeeper_client::Client;
use slotkeeper_state::limits::LABEL_VALUE_BYTES_MAX;

use super::file::{Invalid, invalid, texts};

pub(super) const SPREAD: &str = "placement.spread";
pub(super) const JOBMANAGER_LABELS: &str = "placement.jobmanager_labels";
pub(super) const TASKMANAGER_LABELS: &str = "placement.taskmanager_labels";
/// The file's word for [`AGENT_LABEL`].
pub(super) const MACHINE: &str = "machine";
/// Half of a requirement's constraints, because the plug-in adds its own.
const LABELS_MAX: usize = 16;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Placement {
    /// A label of the agents, or `machine`. JobManagers must differ in it, and TaskManagers prefer to.
    spread: Option<Name>,
    /// The labels that the machines of JobManagers must have.
    #[serde(default, deserialize_with = "texts")]
    jobmanager_labels: BTreeMap<String, String>,
    /// The labels that the machines of TaskManagers must have.
    #[serde(default, deserialize_with = "texts")]
    taskmanager_labels: BTreeMap<String, String>,
}

impl Placement {
    /// The values of the keys that are Flink options.
    pub(super) fn fields(&self) -> Result<Vec<(&'static str, String)>, Invalid> {
        let spread = self.spread_label().map(|label| (SPREAD, label.to_string()));
        let labels = labels_text(&label_constraints(TASKMANAGER_LABELS, &self.taskmanager_labels)?);
        Ok(spread.into_iter().chain(labels.map(|text| (TASKMANAGER_LABELS, text))).collect())
    }

    pub(super) fn jobmanager_constraints(&self) -> Result<Vec<Constraint>, Invalid> {
        let mut constraints = label_constraints(JOBMANAGER_LABELS, &self.jobmanager_labels)?;
        // JobManagers are always on different agents.
        if let Some(spread_by) = self.spread_label().filter(|label| label.as_str() != AGENT_LABEL) {
            constraints.push(Constraint::SpreadBy { spread_by, max_per: 1 });
        }
        Ok(constraints)
    }

    /// The keys whose labels no available agent has. A tenant cannot list the agents, so this plans a slot
    /// for its existing `job`.
    pub(super) async fn unmatched(&self, client: &Client, job: &JobId) -> Vec<&'static str> {
        let roles =
            [(JOBMANAGER_LABELS, &self.jobmanager_labels), (TASKMANAGER_LABELS, &self.taskmanager_labels)];
        let mut unmatched = Vec::new();
        for (field, labels) in roles.into_iter().filter(|(_, labels)| !labels.is_empty()) {
            let mut request = SlotRequest::default();
            request.slots = 1;
            request.constraints = label_constraints(field, labels).unwrap_or_default();
            let Ok(plan) = client.dry_run(&DryRun::of(job, request)).await else { continue };

            let mut reasons = plan.reasons.iter().map(|count| count.reason.as_str());
            if plan.missing > 0
                && reasons.all(|reason| matches!(reason, "constraint" | "lost" | "not_accepting"))
            {
                unmatched.push(field);
            }
        }
        unmatched
    }

    fn spread_label(&self) -> Option<Name> {
        let given = self.spread.clone()?;
        Some(if given.as_str() == MACHINE { flink::name(AGENT_LABEL) } else { given })
    }
}

fn label_constraints(field: &str, labels: &BTreeMap<String, String>) -> Result<Vec<Constraint>, Invalid> {
    if labels.len() > LABELS_MAX {
        return Err(invalid(field, format!("the most is {LABELS_MAX} labels")));
    }

    let mut constraints = Vec::new();
    for (key, value) in labels {
        let field = format!("{field}.{key}");
        let label = Name::new(key).map_err(|error| invalid(&field, error.to_string()))?;
        if key == VERSION_LABEL {
            return Err(invalid(&field, "use `flink_version`"));
        }
        if value.len() > LABEL_VALUE_BYTES_MAX || value.contains(char::is_control) {
            let problem = format!("at most {LABEL_VALUE_BYTES_MAX} bytes without control characters");
            return Err(invalid(&field, problem));
        }
        constraints.push(Constraint::Label { label, op: LabelOperator::Equal, values: vec![value.clone()] });
    }
    Ok(constraints)
}

/// The user's labels among `constraints`, as Flink reads a map. `None` if there are none.
pub(super) fn labels_text(constraints: &[Constraint]) -> Option<String> {
    let mut labels = BTreeMap::new();
    for constraint in constraints {
        if let Constraint::Label { label, op: LabelOperator::Equal, values } = constraint
            && label.as_str() != VERSION_LABEL
        {
            labels.insert(label.as_str(), values.concat());
        }
    }

    // Flink's short form would misread a comma, a colon or a quote.
    if !labels.iter().all(|(key, value)| is_word(key) && is_word(value)) {
        return Some(serde_json::json!(labels).to_string());
    }
    let pairs: Vec<_> = labels.iter().map(|(key, value)| format!("{key}:{value}")).collect();
    (!pairs.is_empty()).then(|| pairs.join(","))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte))
}

//! The node selectors and the topology key of a `FlinkDeployment`'s pod templates, as `placement`.

use serde_json::{Map, Value, json};
use slotkeeper_api::ids::Name;

use super::Converted;
use crate::flink::placement::{JOBMANAGER_LABELS, MACHINE, SPREAD, TASKMANAGER_LABELS};
use crate::flink::tree::Tree;

/// Takes what it converts out of `spec`.
pub(super) fn convert(spec: &mut Tree, converted: &mut Converted) {
    let common = take_labels(spec, "podTemplate");
    for (role, key) in [("jobManager", JOBMANAGER_LABELS), ("taskManager", TASKMANAGER_LABELS)] {
        // As on Kubernetes, a role's template overrides the common one, and Flink's option overrides both.
        let mut labels = common.clone();
        labels.extend(take_labels(spec, &format!("{role}.podTemplate")));
        let of_option =
            key.split_once('.').and_then(|(section, inner)| converted.keys.get(section)?.get(inner));
        labels.extend(of_option.and_then(Value::as_object).cloned().unwrap_or_default());
        if !labels.is_empty() {
            converted.set(key, Value::Object(labels));
        }
    }

    if let Some(label) =
        take_spread(spec, "taskManager.podTemplate").or_else(|| take_spread(spec, "podTemplate"))
    {
        converted.set(SPREAD, json!(label));
        converted.notes.push(format!("`{SPREAD}` keeps only the `topologyKey`, and applies to both roles"));
    }
    if converted.keys.contains_key("placement") {
        converted.notes.push("`placement` needs agents that have the labels of the nodes".to_owned());
    }
}

fn take_labels(spec: &mut Tree, template: &str) -> Map<String, Value> {
    let Some(Tree::Map(selector)) = spec.get_mut(&format!("{template}.spec.nodeSelector")) else {
        return Map::new();
    };
    let valid = selector.extract_if(.., |key, value| Name::new(key).is_ok() && value.text().is_some());
    valid.map(|(key, value)| (key, json!(value.text()))).collect()
}

fn take_spread(spec: &mut Tree, template: &str) -> Option<Name> {
    let path = format!("{template}.spec.topologySpreadConstraints");
    let Tree::List(constraints) = spec.get(&path)? else { return None };
    let [only] = constraints.as_slice() else { return None };

    let key = only.get("topologyKey")?.text()?;
    let label = Name::new(if key == "kubernetes.io/hostname" { MACHINE } else { key }).ok()?;
    spec.take(&path);
    Some(label)
}

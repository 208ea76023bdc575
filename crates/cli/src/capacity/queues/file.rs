//! The file of `queues apply`: the body of the API, or the output of `queues list`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use slotkeeper_api::capacity::queues::{ChangeQueues, QueueSpec};
use slotkeeper_api::ids::QueueName;
use slotkeeper_base::erased;

use crate::failure::Failure;
use crate::values::document::{Printed, PutBack};
use crate::values::unquoted;

/// The members of a queue that hold amounts.
pub(super) const AMOUNTS: &[&str] =
    &["maximum", "guaranteed", "borrowing_limit", "lending_limit", "owner_maximum"];

/// The members of a queue that hold a number or a boolean.
const PLAIN_VALUES: [&str; 5] = ["weight", "running_jobs_max", "pending_max", "priority_max", "tasks_only"];

#[derive(Default)]
pub(crate) struct QueueFile(pub(crate) ChangeQueues);

/// It repeats the members of `ChangeQueues`, so that its queues take the amounts of the command line.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    #[serde(alias = "queues", deserialize_with = "slotkeeper_api::unique_map")]
    put: BTreeMap<QueueName, Printed<WrittenQueue>>,
    delete: Vec<QueueName>,
    force: bool,
    dry_run: bool,
}

/// A queue that a user has written. A key such as `jobs` is a mistake there, and is not skipped.
#[derive(Deserialize)]
#[serde(transparent)]
struct WrittenQueue(QueueSpec);

impl PutBack for WrittenQueue {
    const REPORTED: &[&str] = &[];
    const AMOUNTS: &[&str] = AMOUNTS;
}

/// An amount without a value, such as `cpu_cores:` under `maximum`, would lift the limit. `path` leads to
/// `value`.
pub(super) fn refuse_empty_amounts(path: &str, value: &Value) -> Result<(), Failure> {
    for queue in value.as_array().into_iter().flatten() {
        refuse_empty_amounts(&format!("{}.", queue["name"].as_str().unwrap_or_default()), queue)?;
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        if !AMOUNTS.contains(&key.as_str()) {
            refuse_empty_amounts(&format!("{path}{key}."), member)?;
            continue;
        }
        if let Some((name, _)) = member.as_object().into_iter().flatten().find(|(_, amount)| amount.is_null())
        {
            return Err(Failure::usage(format!("`{path}{key}.{name}` has no value"))
                .with_hint("give an amount, or leave the key out"));
        }
    }
    Ok(())
}

impl<'de> Deserialize<'de> for QueueFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(QueueFile(ChangeQueues::default()))
    }
}

impl<'de> Visitor<'de> for QueueFile {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with `queues`, or a list of queues")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, access: A) -> Result<Self, A::Error> {
        let body = Body::deserialize(MapAccessDeserializer::new(access))?;
        self.0.put = body.put.into_iter().map(|(name, Printed(WrittenQueue(spec)))| (name, spec)).collect();
        self.0.delete = body.delete;
        self.0.force = body.force;
        self.0.dry_run = body.dry_run;
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> Result<Self, A::Error> {
        while let Some(mut queue) = access.next_element::<Value>()? {
            let name = QueueName::deserialize(&queue["name"])
                .map_err(|error| A::Error::custom(format!("`name`: {error}")))?;
            let refused = |problem: &dyn fmt::Display| A::Error::custom(format!("queue `{name}`: {problem}"));
            for (key, value) in queue.as_object_mut().into_iter().flatten() {
                if PLAIN_VALUES.contains(&key.as_str()) {
                    *value = unquoted(value.take());
                }
            }

            let Printed(spec) = erased::deserialize(queue).map_err(|error| refused(&error))?;
            if self.0.put.insert(name.clone(), spec).is_some() {
                return Err(refused(&"it is there twice"));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::{ceiling, document};

    fn research(keys: &str) -> Result<QueueSpec, String> {
        let QueueFile(change) =
            document::parse(&format!("queues:\n  research:\n    weight: 2\n    {keys}\n"))?;
        Ok(change.put.into_values().next().unwrap())
    }

    #[test]
    fn amounts_have_the_spellings_of_the_command_line() {
        let meant = ceiling("cpu=80,heap=64GiB,gpu=4").ok();
        for amounts in [
            "cpu=80,mem=64G,gpu=4",
            "{cpus: 80, memory: 64GiB, gpu: 4}",
            "{cpu_cores: 80, task_heap_memory: 68719476736, extended_resources: {gpu: 4}}",
        ] {
            assert_eq!(
                research(&format!("owner_maximum: {amounts}")).unwrap().owner_maximum,
                meant,
                "{amounts}"
            );
        }
        assert_eq!(research("maximum:").unwrap().maximum, None);
    }

    #[test]
    fn a_mistake_is_refused_with_its_line() {
        for (keys, cause) in [
            ("maximum: {mem: 64}", "add a unit"),
            ("maximum: {cpuu: 1}", "misspelling"),
            ("jobs: 5", "unknown field"),
        ] {
            let problem = research(keys).unwrap_err();
            assert!(problem.starts_with("line 4") && problem.contains(cause), "{keys}: {problem}");
        }
    }
}

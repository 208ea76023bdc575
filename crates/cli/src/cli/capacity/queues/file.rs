//! The file of `queues apply`: the body of the API, or the output of `queues list`.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use slotkeeper_api::ids::QueueName;
use slotkeeper_api::queues::ChangeQueues;
use slotkeeper_base::erased;

use crate::cli::output::printer::Printer;
use crate::cli::values::document::Printed;

#[derive(Default)]
pub(crate) struct QueueFile(pub(in crate::cli) ChangeQueues);

/// Warns of each amount without a value, such as `cpu_cores:` under `maximum`. `path` leads to `value`.
pub(crate) fn warn_of_empty_amounts(path: &str, value: &Value, printer: Printer) {
    for queue in value.as_array().into_iter().flatten() {
        warn_of_empty_amounts(&format!("{}.", queue["name"].as_str().unwrap_or_default()), queue, printer);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        if !["maximum", "guaranteed", "borrowing_limit", "lending_limit"].contains(&key.as_str()) {
            warn_of_empty_amounts(&format!("{path}{key}."), member, printer);
            continue;
        }
        for (name, _) in member.as_object().into_iter().flatten().filter(|(_, amount)| amount.is_null()) {
            printer.talk(&format!(
                "warning: `{path}{key}.{name}` has no value, so it sets no limit or guarantee"
            ));
        }
    }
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

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<Self, A::Error> {
        ChangeQueues::deserialize(MapAccessDeserializer::new(access)).map(Self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> Result<Self, A::Error> {
        while let Some(queue) = access.next_element::<Value>()? {
            let name = QueueName::deserialize(&queue["name"])
                .map_err(|error| A::Error::custom(format!("`name`: {error}")))?;
            let refused = |problem: &dyn fmt::Display| A::Error::custom(format!("queue `{name}`: {problem}"));
            let Printed(spec) = erased::deserialize(queue).map_err(|error| refused(&error))?;
            if self.0.put.insert(name.clone(), spec).is_some() {
                return Err(refused(&"it is there twice"));
            }
        }
        Ok(self)
    }
}

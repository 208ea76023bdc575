//! Warns of memory without a unit. It is bytes here, and megabytes in Slurm and YARN.

use std::sync::Once;

use serde_json::Value;

use super::MEMBERS;
use crate::output::printer::{Output, Printer};

/// No process runs with less, so a smaller number was not meant as bytes.
const PLAUSIBLE_BYTES_MIN: u64 = 1 << 20;

/// Looks through a profile, or through a document with profiles in it.
pub(super) fn warn(value: &Value) {
    // The options of an agent are parsed several times.
    static ONCE: Once = Once::new();
    if let Some((name, bytes)) = find(value) {
        let warning = format!("warning: `{name}` is {bytes} bytes; for megabytes write `{bytes}MiB`");
        ONCE.call_once(|| Printer::new(Output::Table).talk(&warning));
    }
}

fn find(value: &Value) -> Option<(&str, u64)> {
    if let Value::Array(items) = value {
        return items.iter().find_map(find);
    }
    value.as_object()?.iter().find_map(|(name, member)| {
        let is_memory = name.ends_with("_memory") && MEMBERS.iter().any(|names| names[0] == name);
        let number = member.as_u64().or_else(|| member.as_str()?.trim().parse().ok());
        let bytes = number.filter(|bytes| is_memory && (1..PLAUSIBLE_BYTES_MIN).contains(bytes));
        bytes.map(|bytes| (name.as_str(), bytes)).or_else(|| find(member))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_small_amount_of_memory_without_a_unit_is_found() {
        let lines = json!([{"profile": {"managed_memory": 0}}, {"profile": {"network_memory": "8000"}}]);
        assert_eq!(find(&lines), Some(("network_memory", 8000)));
        let meant = json!({"task_heap_memory": 1 << 30, "network_memory": "7B", "labels": {"mem": 64}});
        assert_eq!(find(&meant), None);
    }
}

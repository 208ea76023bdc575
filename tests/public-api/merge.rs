//! Joins rustdoc's JSON of several crates into that of one, so that re-exports lead to their items.

use std::collections::HashMap;

use rustdoc_types::Crate;
use serde_json::Value;

/// More than the ids of any one crate.
const IDS_PER_CRATE: u64 = 10_000_000;
/// The members below which a number is no id.
const OTHER_NUMBERS: [&str; 4] = ["attrs", "crate_id", "format_version", "span"];

/// The first crate, with the items of all.
pub fn merge(crates: Vec<Value>) -> serde_json::Result<Crate> {
    let offsets = || (0..).map(|number| number * IDS_PER_CRATE);
    let mut defined = HashMap::new();
    for (krate, offset) in crates.iter().zip(offsets()) {
        let own = paths(krate).filter(|(_, summary)| summary["crate_id"] == 0);
        defined.extend(own.map(|(id, summary)| (identity(summary), id + offset)));
    }

    let mut renumbered = Vec::new();
    for (mut krate, offset) in crates.into_iter().zip(offsets()) {
        let foreign = paths(&krate).filter(|(_, summary)| summary["crate_id"] != 0);
        let imported: HashMap<u64, u64> =
            foreign.filter_map(|(id, summary)| Some((id, *defined.get(&identity(summary))?))).collect();
        renumber(&mut krate, &|id| imported.get(&id).copied().unwrap_or(id + offset));
        renumbered.push(serde_json::from_value::<Crate>(krate)?);
    }

    let mut merged = renumbered.remove(0);
    for krate in renumbered {
        merged.index.extend(krate.index.into_iter().filter(|(_, item)| item.crate_id == 0));
        merged.paths.extend(krate.paths);
    }

    for summary in merged.paths.values_mut().filter(|summary| summary.path[0].starts_with("slotkeeper_")) {
        // This crate is a module of `slotkeeper`. The others contain their modules.
        if summary.path[0] == "slotkeeper_api" {
            summary.path.insert(1, "api".to_owned());
        }
        summary.path[0] = "slotkeeper".to_owned();
    }
    Ok(merged)
}

fn paths(krate: &Value) -> impl Iterator<Item = (u64, &Value)> {
    let all = krate["paths"].as_object().into_iter().flatten();
    all.filter_map(|(id, summary)| Some((id.parse().ok()?, summary)))
}

fn identity(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

fn renumber(value: &mut Value, new_id: &dyn Fn(u64) -> u64) {
    match value {
        Value::Number(number) => *value = number.as_u64().map(new_id).into(),
        Value::Array(items) => items.iter_mut().for_each(|item| renumber(item, new_id)),
        Value::Object(members) => {
            for (key, mut member) in std::mem::take(members) {
                if !OTHER_NUMBERS.contains(&key.as_str()) {
                    renumber(&mut member, new_id);
                }
                let key = key.parse().map_or(key, |id| new_id(id).to_string());
                members.insert(key, member);
            }
        }
        _ => {}
    }
}

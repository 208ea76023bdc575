//! Any answer as rows and columns, for `--output csv` and `--output wide`.
//!
//! A list gives one row for each item, and anything else one row. Members of nested objects get dotted names.

use serde_json::{Map, Value};

use super::table;

/// The members that events of many kinds have. The others go into `details`, so that a stream keeps its
/// columns.
const EVENT_COLUMNS: [&str; 7] =
    ["time", "id", "kind", "job_id", "task_manager_id", "allocation_id", "reason"];

/// These columns identify a row and come first. The others are in alphabetical order.
const FIRST: [&str; 7] =
    ["allocation_id", "worker_id", "token_id", "node_id", "name", "job_id", "task_manager_id"];

/// These columns of a job come last, because scripts rely on the positions of the others.
const LAST_OF_JOB: [&str; 4] = ["owner", "name", "status", "owner_only"];

/// The rows of an answer.
pub(crate) struct Columns {
    names: Vec<String>,
    rows: Vec<Map<String, Value>>,
    is_list: bool,
}

fn flatten(name: &str, value: Value, row: &mut Map<String, Value>) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                flatten(&if name.is_empty() { key } else { format!("{name}.{key}") }, member, row);
            }
        }
        other => drop(row.insert(if name.is_empty() { "value" } else { name }.to_owned(), other)),
    }
}

/// A value of `schema` with its members, and `null` for each plain one. `named` has the schemas that it
/// names.
fn outline(schema: &Value, named: &Map<String, Value>) -> Value {
    if let Some(other) = schema["$ref"].as_str().and_then(|path| named.get(path.rsplit('/').next()?)) {
        return outline(other, named);
    }
    if schema["type"] != "object" && schema["allOf"].is_null() {
        return Value::Null;
    }
    let own = schema["properties"].as_object().into_iter().flatten();
    let mut members: Map<_, _> = own.map(|(name, member)| (name.clone(), outline(member, named))).collect();
    for part in schema["allOf"].as_array().into_iter().flatten() {
        members.extend(outline(part, named).as_object().cloned().unwrap_or_default());
    }
    Value::Object(members)
}

impl Columns {
    /// The columns of an empty list of `T`.
    pub(crate) fn of_schema<T: utoipa::ToSchema>() -> Self {
        let mut named = Vec::new();
        T::schemas(&mut named);
        let named = named.into_iter().map(|(name, schema)| (name, serde_json::json!(schema))).collect();
        Self::of(&[outline(&serde_json::json!(T::schema()), &named)]).without_rows()
    }

    pub(crate) fn without_rows(self) -> Self {
        Self { rows: Vec::new(), ..self }
    }

    pub(crate) fn of(value: &dyn erased_serde::Serialize) -> Self {
        let (items, is_list) = match serde_json::to_value(value).unwrap_or_default() {
            Value::Array(items) => (items, true),
            // `members list` prints the cluster, whose JSON is fixed.
            Value::Object(ref cluster) if let Some(Value::Array(members)) = cluster.get("members") => {
                (members.clone(), true)
            }
            one => (vec![one], false),
        };
        let (mut names, mut rows) = (Vec::new(), Vec::new());
        for item in items {
            let mut row = Map::new();
            flatten("", item, &mut row);
            names.extend(row.keys().filter(|name| !names.contains(*name)).cloned().collect::<Vec<_>>());
            rows.push(row);
        }
        let is_job = names.iter().any(|name| name == "requirements_version");
        if is_job && names.iter().any(|name| LAST_OF_JOB.contains(&name.as_str())) {
            names.retain(|name| !LAST_OF_JOB.contains(&name.as_str()));
            names.extend(LAST_OF_JOB.map(String::from));
        }
        names.sort_by_cached_key(|name| {
            let last = LAST_OF_JOB.iter().position(|last| is_job && last == name);
            (last, FIRST.iter().position(|first| first == name).unwrap_or(FIRST.len()), name.clone())
        });
        Self { names, rows, is_list }
    }

    pub(crate) fn of_event(event: &dyn erased_serde::Serialize) -> Self {
        let Ok(Value::Object(members)) = serde_json::to_value(event) else { return Self::of(event) };
        let (mut row, details): (Map<_, _>, Map<_, _>) =
            members.into_iter().partition(|(name, _)| EVENT_COLUMNS.contains(&name.as_str()));
        row.insert("details".to_owned(), details.into());
        let names = EVENT_COLUMNS.into_iter().chain(["details"]).map(str::to_owned).collect();
        Self { names, rows: vec![row], is_list: true }
    }

    /// A table of a list with items. A nested list of objects shows its length.
    pub(crate) fn table(&self) -> Option<String> {
        let cell = |value: Option<&Value>| match value {
            Some(Value::Array(items)) if items.iter().all(Value::is_object) => items.len().to_string(),
            other => text(other),
        };
        let header = self.names.iter().map(|name| name.to_uppercase()).collect();
        let rows = self.rows.iter().map(|row| self.names.iter().map(|name| cell(row.get(name))).collect());
        (self.is_list && !self.rows.is_empty())
            .then(|| table::grid(&std::iter::once(header).chain(rows).collect::<Vec<_>>()))
    }

    /// RFC 4180, with line feeds.
    pub(crate) fn csv(&self, with_header: bool) -> String {
        let cell = |value: Option<&Value>| match value {
            Some(Value::String(given)) => inert(given),
            other => text(other),
        };
        let header = (with_header && !self.names.is_empty())
            .then(|| self.names.iter().map(|name| inert(name)).collect());
        let rows =
            self.rows.iter().map(|row| self.names.iter().map(|name| cell(row.get(name))).collect::<Vec<_>>());
        let mut writer = csv::Writer::from_writer(Vec::new());
        for record in header.into_iter().chain(rows) {
            writer.write_record(record).expect("all records have the same length, and memory takes them");
        }
        String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
    }
}

fn text(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string().chars().map(escaped).collect(),
    }
}

/// JSON escapes only the control characters below U+0020, and a terminal also executes U+009B.
fn escaped(c: char) -> String {
    if c.is_control() { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }
}

/// Text that neither a spreadsheet nor a terminal executes. Some spreadsheets also start a cell after a
/// semicolon or a tab.
fn inert(given: &str) -> String {
    let (mut text, mut starts_cell) = (String::new(), true);
    for c in given.chars() {
        if starts_cell && matches!(c, '=' | '+' | '-' | '@') {
            text.push('\'');
        }
        starts_cell = matches!(c, ';' | '\t' | '\n') || (starts_cell && (c.is_whitespace() || c == '"'));
        text.push(if c.is_control() && !matches!(c, '\n' | '\t') { '?' } else { c });
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_share_their_columns_and_no_cell_is_a_formula() {
        let items = json!([
            {"job_id": "a", "priority": -1, "labels": {"x": "=1+1"}},
            {"job_id": "b", "priority": 2, "labels": {"y": " @cmd;+2,\"q\""}},
        ]);
        let expected = "job_id,labels.x,labels.y,priority\na,'=1+1,,-1\nb,,\" '@cmd;'+2,\"\"q\"\"\",2\n";
        assert_eq!(Columns::of(&items).csv(true), expected);
        assert!(Columns::of(&items).table().unwrap().starts_with("JOB_ID  LABELS.X"));
    }

    #[test]
    fn a_cell_with_json_has_no_control_character_and_stays_json() {
        let args = json!(["\u{9b}2J\u{7f}"]);
        let cell = text(Some(&args));
        assert!(!Columns::of(&json!({"args": args})).csv(false).trim_end().contains(char::is_control));
        assert_eq!(serde_json::from_str::<Value>(&cell).unwrap(), args);
    }
}

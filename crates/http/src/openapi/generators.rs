//! Fits the OpenAPI document to client generators, so that a generated client means what its caller wrote,
//! and can read the answers of a later release.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::bounds::STRATEGIES;

const SCHEMA_PREFIX: &str = "#/components/schemas/";
/// The keywords whose values are schemas, or lists of schemas.
const NESTING: [&str; 4] = ["items", "additionalProperties", "oneOf", "allOf"];

pub(super) fn adapt(document: &mut Value) {
    let original = document["components"]["schemas"].clone();
    let in_answers = schemas_in_answers(document);

    for (name, schema) in document["components"]["schemas"].as_object_mut().into_iter().flatten() {
        let is_in_answers = in_answers.contains(name);
        for_each_schema(schema, &mut |schema| {
            omit_unset_members(schema);
            copy_linked_description(schema, &original);
            remove_default(schema, !is_in_answers);
            list_strategies(schema);
            if is_in_answers {
                admit_additions(schema);
            }
        });
        // This comes last, because the steps above look for `oneOf`.
        for_each_schema(schema, &mut take_first_match);
    }
    mark_ended_allocations(&mut document["components"]["schemas"]["Ended"], &original["Ended"]);
    correct_formats(document);
}

/// A Java client finds that a number is also a string, and so refuses it under `oneOf`. Under `anyOf` it
/// takes the first choice that it can read. No value fits two choices, so both keywords allow the same.
fn take_first_match(schema: &mut Value) {
    let choices = schema["oneOf"].as_array().into_iter().flatten();
    if choices.filter(|choice| choice["type"] != "null").count() > 1
        && let Value::Object(keywords) = schema
        && let Some(choices) = keywords.remove("oneOf")
    {
        keywords.insert("anyOf".to_owned(), choices);
    }
}

/// A Java client ignores `required` and, by default, `discriminator`. Only a constant `state` keeps it from
/// reading a live allocation as an ended one. Any state that a later release adds then counts as live.
fn mark_ended_allocations(state: &mut Value, original: &Value) {
    *state = json!({"type": "string", "const": "ended", "description": original["description"]});
}

/// Gives numbers a format that holds all their values, and makes a body of bytes a binary string.
fn correct_formats(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(correct_formats),
        Value::Object(members) => {
            let is_set = |keyword: &str, text: &str| members.get(keyword).is_some_and(|own| own == text);
            let maximum = members.get("maximum").and_then(Value::as_f64);
            if is_set("format", "int32") && maximum > Some(i32::MAX.into()) {
                members.insert("format".to_owned(), json!("int64"));
            } else if is_set("type", "number") {
                members.entry("format").or_insert(json!("double"));
            } else if is_set("type", "integer") {
                members.entry("format").or_insert(json!("int64"));
            }

            if let Some(body) = members.get_mut("application/octet-stream") {
                body["schema"] = json!({"type": "string", "format": "binary"});
            }
            members.values_mut().for_each(correct_formats);
        }
        _ => {}
    }
}

/// With the keyword `default`, TypeScript's generator requires the member, and Python's leaves out some
/// models. In a request, the description names the value instead.
fn remove_default(schema: &mut Value, is_only_in_requests: bool) {
    let Some(default) = schema.as_object_mut().and_then(|keywords| keywords.remove("default")) else {
        return;
    };
    if is_only_in_requests && (default.is_boolean() || default.is_number() || default.is_string()) {
        let description = schema["description"].as_str().unwrap_or_default();
        schema["description"] = json!(format!("{description} The default is `{default}`.").trim_start());
    }
}

fn for_each_schema(schema: &mut Value, change: &mut dyn FnMut(&mut Value)) {
    match schema {
        Value::Array(all) => all.iter_mut().for_each(|one| for_each_schema(one, change)),
        Value::Object(keywords) => {
            for (keyword, value) in keywords {
                if let ("properties", Value::Object(members)) = (keyword.as_str(), &mut *value) {
                    members.values_mut().for_each(|member| for_each_schema(member, change));
                } else if NESTING.contains(&keyword.as_str()) {
                    for_each_schema(value, change);
                }
            }
            change(schema);
        }
        _ => {}
    }
}

/// The names of the schemas that any response refers to, also through other schemas.
fn schemas_in_answers(document: &Value) -> BTreeSet<String> {
    let items = document["paths"].as_object().into_iter().flat_map(|paths| paths.values());
    let operations = items.filter_map(Value::as_object).flat_map(|item| item.values());
    let mut open: Vec<&Value> = operations.map(|operation| &operation["responses"]).collect();

    let mut found = BTreeSet::new();
    while let Some(value) = open.pop() {
        match value {
            Value::Array(items) => open.extend(items),
            Value::Object(members) => open.extend(members.values()),
            Value::String(text) => {
                if let Some(name) = text.strip_prefix(SCHEMA_PREFIX)
                    && found.insert(name.to_owned())
                {
                    open.push(&document["components"]["schemas"][name]);
                }
            }
            _ => {}
        }
    }
    found
}

/// In a patch, null resets a member. Without this keyword, a Go client sends null for every member that its
/// caller has not set.
fn omit_unset_members(schema: &mut Value) {
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    let Some(Value::Object(members)) = schema.get_mut("properties") else { return };

    for (name, member) in members {
        if may_be_null(member) && !required.contains(&json!(name)) {
            member["x-omitempty"] = json!(true);
        }
    }
}

fn may_be_null(schema: &Value) -> bool {
    let is_null = |kind: &Value| kind == "null";
    is_null(&schema["type"])
        || schema["type"].as_array().is_some_and(|kinds| kinds.iter().any(is_null))
        || schema["oneOf"].as_array().is_some_and(|choices| choices.iter().any(may_be_null))
}

fn list_strategies(schema: &mut Value) {
    if let Some(strategy) = schema.pointer_mut("/properties/strategy") {
        add_known_values(strategy, STRATEGIES.iter().map(|name| json!(name)).collect());
    }
}

/// A later release can add values and members to an answer, and a generated client must not refuse them.
fn admit_additions(schema: &mut Value) {
    let Value::Object(keywords) = schema else { return };
    if keywords.get("additionalProperties") == Some(&json!(false)) {
        keywords.remove("additionalProperties");
    }
    if let Some(Value::Array(values)) = keywords.remove("enum") {
        add_known_values(schema, values);
    }
}

fn add_known_values(schema: &mut Value, values: Vec<Value>) {
    let names: Vec<_> = values.iter().filter_map(Value::as_str).map(|name| format!("`{name}`")).collect();
    let description = schema["description"].as_str().unwrap_or_default();
    let description = format!("{description}\n\nThe known values are {}.", names.join(", "));

    schema["description"] = json!(description.trim_start());
    schema["x-extensible-enum"] = Value::Array(values);
}

/// Replaces a Rust link to a member of another type by the description of that member.
fn copy_linked_description(schema: &mut Value, schemas: &Value) {
    let link = schema["description"].as_str().and_then(|text| text.strip_prefix("See [`")?.split_once("`]."));
    let Some((path, rest)) = link else { return };
    let Some((owner, member)) = path.split_once("::") else { return };

    let owner = if owner == "QueueSpec" { "PutQueue" } else { owner };
    let target = &schemas[owner]["properties"][member];
    let choices = target["oneOf"].as_array().into_iter().flatten();
    if let Some(text) = std::iter::once(target).chain(choices).find_map(|own| own["description"].as_str()) {
        // In a patch, a missing member stays as it is, and null stands for the default.
        schema["description"] = json!(format!("{}{rest}", text.replace("; missing is", "; null is")));
    }
}

//! Validates every answer of the HTTP tests against the OpenAPI document.
//!
//! It is stricter than JSON Schema: a member that the document does not list is a fault. A validator crate would
//! make `cargo test` compile the whole program again, for its features of the regex crates.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use regex_automata::meta::Regex;
use serde_json::{Value, json};

use super::api::Answered;

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(slotkeeper_http::openapi_json()).unwrap());

pub fn check(method: &str, target: &str, answer: &Answered) {
    let media_type = answer.header("content-type");
    if !media_type.ends_with("json") || method == "HEAD" || target == "/openapi.json" {
        return;
    }

    // Any request can get a problem, also one without a route.
    let problem = json!({"$ref": "#/components/schemas/Problem"});
    let schema = if media_type == "application/problem+json" {
        &problem
    } else {
        &operation(method, target)["responses"][answer.status.to_string()]["content"][media_type]["schema"]
    };
    assert!(!schema.is_null(), "the document lacks the answer {} of {method} {target}", answer.status);

    let faults = faults(schema, &answer.json(), "");
    assert!(faults.is_empty(), "{method} {target} breaks the document: {faults:#?}\n{}", answer.text);
}

/// The route without parameters comes first, as in the router.
fn operation(method: &str, target: &str) -> &'static Value {
    let segments: Vec<_> = target.split('?').next().unwrap().split('/').collect();
    let matches = |template: &str| {
        template.split('/').count() == segments.len()
            && template.split('/').zip(&segments).all(|(own, given)| own.starts_with('{') || own == *given)
    };
    let mut items = DOCUMENT["paths"].as_object().unwrap().iter().filter(|(template, _)| matches(template));
    items.find_map(|(_, item)| item.get(method.to_lowercase())).unwrap_or(&Value::Null)
}

fn resolved(schema: &Value) -> &Value {
    schema["$ref"].as_str().map_or(schema, |reference| resolved(DOCUMENT.pointer(&reference[1..]).unwrap()))
}

/// `schema`, and all that it combines with `allOf`.
fn parts(schema: &Value) -> Vec<&Value> {
    let schema = resolved(schema);
    schema["allOf"].as_array().into_iter().flatten().flat_map(parts).chain([schema]).collect()
}

fn faults(schema: &Value, value: &Value, place: &str) -> Vec<String> {
    let parts = parts(schema);
    let mut found = Vec::new();
    for part in &parts {
        let broken =
            part.as_object().unwrap().iter().filter(|(keyword, wanted)| !holds(keyword, wanted, value));
        found
            .extend(broken.map(|(keyword, wanted)| format!("{place}: {value} breaks `{keyword}`: {wanted}")));
    }

    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        let schemas = parts.iter().filter_map(|part| part.get("items"));
        found.extend(schemas.flat_map(|schema| faults(schema, item, &format!("{place}/{index}"))));
    }

    let lists_members = parts.iter().any(|part| part.get("properties").is_some());
    for (name, member) in value.as_object().into_iter().flatten() {
        let listed = parts.iter().find_map(|part| part["properties"].get(name));
        let of_others = || parts.iter().map(|part| &part["additionalProperties"]).find(|own| own.is_object());
        match listed.or_else(of_others) {
            Some(schema) => found.extend(faults(schema, member, &format!("{place}/{name}"))),
            None if lists_members => found.push(format!("{place}: `{name}` is not in the document")),
            None => {}
        }
    }
    found
}

fn holds(keyword: &str, wanted: &Value, value: &Value) -> bool {
    let choices = || wanted.as_array().map_or(std::slice::from_ref(wanted), Vec::as_slice).iter();
    let within = |size: Option<usize>| size.is_none_or(|size| size as u64 <= wanted.as_u64().unwrap());
    match keyword {
        "type" => choices().any(|kind| has_type(value, kind.as_str().unwrap())),
        "enum" | "const" => choices().any(|choice| choice == value),
        "oneOf" => choices().filter(|choice| faults(choice, value, "").is_empty()).count() == 1,
        "anyOf" => choices().any(|choice| faults(choice, value, "").is_empty()),
        "required" => !value.is_object() || choices().all(|name| value.get(name.as_str().unwrap()).is_some()),
        "minimum" => value.as_f64().is_none_or(|number| Some(number) >= wanted.as_f64()),
        "maximum" => value.as_f64().is_none_or(|number| Some(number) <= wanted.as_f64()),
        "maxLength" => within(value.as_str().map(|text| text.chars().count())),
        "maxItems" => within(value.as_array().map(Vec::len)),
        "maxProperties" => within(value.as_object().map(serde_json::Map::len)),
        "pattern" => value.as_str().is_none_or(|text| is_match(wanted.as_str().unwrap(), text)),
        "propertyNames" => {
            let mut names = value.as_object().into_iter().flat_map(|members| members.keys());
            names.all(|name| faults(wanted, &json!(name), "").is_empty())
        }
        _ => true,
    }
}

fn has_type(value: &Value, kind: &str) -> bool {
    match value {
        Value::Null => kind == "null",
        Value::Bool(_) => kind == "boolean",
        Value::Number(number) => kind == "number" || (kind == "integer" && !number.is_f64()),
        Value::String(_) => kind == "string",
        Value::Array(_) => kind == "array",
        Value::Object(_) => kind == "object",
    }
}

fn is_match(pattern: &str, text: &str) -> bool {
    static COMPILED: LazyLock<Mutex<HashMap<String, Regex>>> = LazyLock::new(Mutex::default);
    let mut compiled = COMPILED.lock().unwrap();
    compiled.entry(pattern.to_owned()).or_insert_with(|| Regex::new(pattern).unwrap()).is_match(text)
}

#[test]
fn a_wrong_type_a_missing_member_and_an_unlisted_one_are_found() {
    let schema = json!({"$ref": "#/components/schemas/QueueDeleted"});
    let count = |value| faults(&schema, &value, "").len();

    assert_eq!(count(json!({"name": "a", "revision": 1})), 0);
    assert_eq!(count(json!({"name": "a", "revision": "1"})), 1);
    assert_eq!(count(json!({"name": "a/b", "revision": -1})), 2);
    assert_eq!(count(json!({"name": "a", "other": 1})), 2);
}

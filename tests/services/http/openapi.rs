//! The OpenAPI document: stored as it is served, complete, and in step with the contract and the problem
//! codes.
//!
//! `tests/regenerate` rewrites `docs/openapi.json`.

use std::collections::BTreeSet;

use regex_automata::dfa::regex::Regex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use slotkeeper::api::ProblemCode;
use slotkeeper::api::ids::{JobId, Name, QueueName, StrategyName, TaskManagerId};
use slotkeeper::api::units::{CpuCores, DurationText, MemorySize};
use slotkeeper_scheduler::Registry;
use slotkeeper_state::{Settings, SettingsPatch};

fn document() -> Value {
    serde_json::from_str(slotkeeper_http::openapi_json()).unwrap()
}

/// `METHOD /path` of every operation in `document`, with the operation.
fn operations(document: &Value) -> Vec<(String, &Value)> {
    let paths = document["paths"].as_object().unwrap();
    let mut all = Vec::new();
    for (path, item) in paths {
        for (method, operation) in item.as_object().unwrap() {
            all.push((format!("{} {path}", method.to_uppercase()), operation));
        }
    }
    all
}

#[test]
fn the_stored_document_is_the_one_that_is_served() {
    slotkeeper_testkit::tutorial::assert_generated("docs/openapi.json", slotkeeper_http::openapi_json());
}

#[test]
fn every_operation_says_what_it_does_and_what_can_go_wrong() {
    let document = document();
    let mut ids = BTreeSet::new();
    for (name, operation) in operations(&document) {
        assert!(operation["summary"].as_str().is_some_and(|text| !text.is_empty()), "{name} has no summary");
        assert!(ids.insert(operation["operationId"].as_str().unwrap().to_owned()), "{name} shares its id");
        let responses = operation["responses"].as_object().unwrap();
        let succeeds = |status: &String| status.starts_with(['2', '3']) || status == "101";
        assert!(responses.keys().any(succeeds), "{name} never succeeds");
        let problem = &responses["default"]["content"]["application/problem+json"]["schema"]["$ref"];
        assert_eq!(problem, "#/components/schemas/Problem", "{name}");
    }
}

#[test]
fn every_reference_leads_somewhere() {
    let document = document();
    let mut references = BTreeSet::new();
    collect_references(&document, &mut references);
    assert!(references.len() > 20);
    for reference in references {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
    }
}

fn collect_references(value: &Value, into: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            if let Some(reference) = members.get("$ref").and_then(Value::as_str) {
                into.insert(reference.to_owned());
            }
            members.values().for_each(|member| collect_references(member, into));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_references(item, into)),
        _ => {}
    }
}

#[test]
fn the_document_lists_every_problem_code() {
    let codes: Vec<&str> = ProblemCode::ALL.iter().map(|code| code.as_str()).collect();
    assert_eq!(document()["components"]["schemas"]["ProblemCode"]["x-extensible-enum"], json!(codes));
}

/// Checks that the pattern at `pointer` and the reader of `T` agree on every concatenation of one text of
/// each part.
fn assert_pattern_is_the_grammar<T: DeserializeOwned>(pointer: &str, parts: &[&[&str]]) {
    let document = document();
    let pattern = document.pointer(&format!("/components/schemas/{pointer}/pattern")).expect(pointer);
    let pattern = Regex::new(pattern.as_str().unwrap()).unwrap();
    let texts = parts.iter().fold(vec![String::new()], |starts, part| {
        starts.iter().flat_map(|start| part.iter().map(move |end| format!("{start}{end}"))).collect()
    });
    let is_read = |text: &&String| serde_json::from_value::<T>(json!(text)).is_ok();
    let (read, refused): (Vec<_>, Vec<_>) = texts.iter().partition(is_read);
    assert!(!read.is_empty() && !refused.is_empty());
    assert_eq!(read.iter().find(|text| !pattern.is_match(text.as_str())), None, "read, but not in {pointer}");
    assert_eq!(
        refused.iter().find(|text| pattern.is_match(text.as_str())),
        None,
        "refused, but in {pointer}"
    );
}

#[test]
fn patterns_allow_exactly_what_is_read() {
    let name: &[&str] = &["", "a", "Z9", ".", "-", "_", ":", "/", " ", "ä"];
    assert_pattern_is_the_grammar::<JobId>("Job/properties/job_id", &[name; 4]);
    assert_pattern_is_the_grammar::<TaskManagerId>("Allocation/properties/task_manager_id", &[name; 4]);
    assert_pattern_is_the_grammar::<Name>("Preference/properties/labels/propertyNames", &[name; 4]);
    assert_pattern_is_the_grammar::<Name>("Launch/properties/launcher", &[name; 3]);
    assert_pattern_is_the_grammar::<QueueName>("ChangeQueues/properties/put/propertyNames", &[name; 3]);
    assert_pattern_is_the_grammar::<QueueName>("PatchQueue/properties/parent", &[name; 3]);
    let (number, gap): (&[&str], &[&str]) =
        (&["", "0", "2", "1.5", ".5", "1.", "1.2345", "1,5", "-1", "1e3"], &["", " "]);
    let unit = &["", "m", "M", "b", "kb", "Gi", "GiB", "tebibytes", "cores", "x"];
    assert_pattern_is_the_grammar::<MemorySize>(
        "Profile/properties/managed_memory/anyOf/1",
        &[gap, number, gap, unit],
    );
    assert_pattern_is_the_grammar::<CpuCores>(
        "Profile/properties/cpu_cores/anyOf/1",
        &[gap, number, gap, unit],
    );
    let wait = "AllocationRequest/properties/wait";
    let unit = &["", "s", "S", "m", "min", "hours", "y", "x"];
    assert_pattern_is_the_grammar::<DurationText>(
        wait,
        &[&["", "1d", "1 day "], &["", "2", "1.5", "1,5", "-1"], gap, unit],
    );
    let iso: [&[&str]; 4] = [&["P", "p"], &["", "1D", "1Y", "1M"], &["", "T"], &["", "1H30M", "0.5S", "30"]];
    assert_pattern_is_the_grammar::<DurationText>(wait, &iso);
    let field: &[&str] = &["", ":", ":5", ":30", ":100"];
    assert_pattern_is_the_grammar::<DurationText>(
        wait,
        &[&["", "-", "2-"], &["", "1", "100"], field, field, field],
    );
}

#[test]
fn every_text_and_list_of_a_request_is_bounded() {
    let document = document();
    let mut open = BTreeSet::new();
    for (name, operation) in operations(&document) {
        let body = &operation["requestBody"]["content"]["application/json"]["schema"];
        collect_unbounded(&document, &name, body, &mut open);
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            // A cursor is opaque, a selector has a grammar of its own, and any code may be looked up.
            // The limit of a request's head bounds the rest of a path.
            if !["cursor", "label", "code", "rest"].contains(&parameter["name"].as_str().unwrap()) {
                collect_unbounded(
                    &document,
                    &format!("{name} {}", parameter["name"]),
                    &parameter["schema"],
                    &mut open,
                );
            }
        }
    }
    // These texts are cut, not refused.
    let cut = [" reason", " detail", " stderr_tail", " problem"];
    open.retain(|place| !cut.iter().any(|end| place.ends_with(end)));
    assert_eq!(
        open,
        BTreeSet::new(),
        "give these a bound, in their schema or in crates/http/src/openapi/bounds.rs"
    );
}

fn collect_unbounded(document: &Value, place: &str, schema: &Value, into: &mut BTreeSet<String>) {
    if let Some(reference) = schema["$ref"].as_str() {
        let reference = reference.strip_suffix("OrSelector").unwrap_or(reference);
        return collect_unbounded(document, place, document.pointer(&reference[1..]).unwrap(), into);
    }
    let is = |kind: &str| schema["type"] == kind || schema["type"][0] == kind;
    let has = |words: &[&str]| words.iter().any(|word| schema.get(word).is_some());
    if (is("string") && !has(&["pattern", "enum", "x-extensible-enum", "format", "maxLength"]))
        || (is("array") && !has(&["maxItems"]))
        || (schema["additionalProperties"].is_object() && !has(&["maxProperties"]))
    {
        into.insert(place.to_owned());
    }
    for (name, member) in schema["properties"].as_object().into_iter().flatten() {
        collect_unbounded(document, &format!("{place} {name}"), member, into);
    }
    let variants = ["oneOf", "anyOf", "allOf"].iter().filter_map(|word| schema[word].as_array()).flatten();
    for inner in variants.chain(
        ["items", "additionalProperties", "propertyNames"].into_iter().filter_map(|word| schema.get(word)),
    ) {
        collect_unbounded(document, place, inner, into);
    }
}

#[test]
fn the_strategies_and_the_ranges_of_settings_are_those_of_the_server() {
    let (document, registry) = (document(), Registry::default());
    let settings = &document["components"]["schemas"]["PatchSettings"]["properties"];
    let listed: Vec<&str> = settings["strategy"]["x-extensible-enum"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
        .collect();
    assert!(registry.names().all(|name| listed.contains(&name)), "{listed:?}");
    assert!(
        listed.iter().all(|name| registry.get(&StrategyName::new(name).unwrap()).is_some()),
        "{listed:?}"
    );
    for name in ["mass_loss_share_percent", "idempotency_keys_max"] {
        let is_taken = |value: u64| {
            let mut patch = SettingsPatch::default();
            match name {
                "idempotency_keys_max" => patch.idempotency_keys_max = Some(value),
                _ => patch.mass_loss_share_percent = Some(value.try_into().unwrap()),
            }
            Settings::default().patched(&patch).is_ok()
        };
        let [least, most] = ["minimum", "maximum"].map(|bound| settings[name][bound].as_u64().unwrap());
        assert_eq!([least - 1, least, most, most + 1].map(is_taken), [false, true, true, false], "{name}");
    }
}

/// Every object in `value`, at any depth.
fn objects(value: &Value) -> Vec<&Value> {
    match value {
        Value::Object(members) => members.values().flat_map(objects).chain([value]).collect(),
        Value::Array(items) => items.iter().flat_map(objects).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn descriptions_and_patterns_hold_nothing_that_only_rust_reads() {
    let nested_class = Regex::new(r"\[[^\]]*\[").unwrap();
    for object in objects(&document()) {
        for text in ["description", "summary"].iter().filter_map(|key| object[key].as_str()) {
            assert!(!text.contains("[`") && !text.contains("::"), "{text}");
        }
        assert!(object["pattern"].as_str().is_none_or(|pattern| !nested_class.is_match(pattern)), "{object}");
    }
}

#[test]
fn a_generated_client_sends_no_member_of_a_patch_that_its_caller_has_not_set() {
    let document = document();
    let patches = operations(&document).into_iter().filter(|(name, _)| name.starts_with("PATCH"));
    for (name, operation) in patches {
        let reference =
            operation["requestBody"]["content"]["application/json"]["schema"]["$ref"].as_str().unwrap();
        for (member, schema) in document.pointer(&reference[1..]).unwrap()["properties"].as_object().unwrap()
        {
            let may_be_null =
                ["type", "oneOf", "anyOf"].iter().any(|word| schema[word].to_string().contains(r#""null""#));
            assert_eq!(schema["x-omitempty"] == true, may_be_null, "{name} {member}");
            assert_ne!(schema.get("default"), Some(&Value::Null), "{name} {member}");
        }
    }
}

#[test]
fn a_generated_client_reads_values_that_a_later_release_adds() {
    let document = document();
    for name in ["ProblemCode", "BatchStatus", "TaskManagerState", "Queue", "Profile"] {
        for schema in objects(&document["components"]["schemas"][name]) {
            assert!(
                schema.get("enum").is_none() && schema["additionalProperties"] != false,
                "{name}: {schema}"
            );
        }
    }
}

//! Parsers for command-line values: profiles, queue limits, labels and constraints.
//!
//! Each also accepts the API's JSON form. A parse error includes a valid example. Only syntax is checked
//! here; the server validates the values.

mod bare_memory;
pub(crate) mod definition;
pub(crate) mod document;
pub(crate) mod source;

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use slotkeeper_api::capacity::resources::{Ceiling, HEAP_AS_MEMORY, NEEDS_UNIT, Profile};
use slotkeeper_api::framework::constraints::{Constraint, selector};
use slotkeeper_api::units::in_words_of_json;
use slotkeeper_base::erased;

/// The spellings of each member of a profile or ceiling, in any case and with `-` for `_`. The first is the
/// API's.
const MEMBERS: [&[&str]; 6] = [
    &["slots", "slot"],
    &["cpu_cores", "cpu", "cpus", "core", "cores", "vcpu", "vcpus", "vcores"],
    &["task_heap_memory", "heap", "task_heap", "heap_memory"],
    &["task_off_heap_memory", "off_heap", "task_off_heap", "off_heap_memory"],
    &["managed_memory", "managed"],
    &["network_memory", "network"],
];
const EXTENDED: &str = "extended_resources";

/// Reads `cpu=1.5,mem=1GiB,gpu=1`, or the JSON of the API.
pub(crate) fn profile(text: &str) -> Result<Profile, String> {
    amounts(text).map_err(|problem| format!("{problem}; for example `cpu=1.5,mem=1GiB,gpu=1`"))
}

/// Reads `slots=10,cpu=4`, `none`, or the JSON of the API.
pub(crate) fn ceiling(text: &str) -> Result<Ceiling, String> {
    amounts(text).map_err(|problem| format!("{problem}; for example `slots=10,cpu=4`"))
}

fn amounts<T: DeserializeOwned + Default>(text: &str) -> Result<T, String> {
    match text.trim() {
        // Tables print `-` for no amounts.
        "-" | "none" => return Ok(T::default()),
        text if text.starts_with('{') => {
            bare_memory::warn(&document::parse(text).unwrap_or_default());
            return document::parse(text);
        }
        _ => {}
    }
    named_amounts(
        pairs(text)?.into_iter().map(|(name, amount)| (name.to_owned(), number_or_text(amount))).collect(),
    )
}

/// Reads amounts whose names have any of their spellings.
fn named_amounts<T: DeserializeOwned>(given: Vec<(String, Value)>) -> Result<T, String> {
    let (mut members, mut extended) = (Map::new(), Map::new());
    for (name, amount) in given {
        let is_bare =
            amount.is_number() || amount.as_str().is_some_and(|text| text.trim().parse::<u64>().is_ok());
        if is_bare && HEAP_AS_MEMORY.contains(&name.to_ascii_lowercase().as_str()) {
            return Err(format!("`{name}`: {NEEDS_UNIT}"));
        }
        let is_repeated = match (member(&name)?, amount) {
            (None, Value::Object(inner)) if name == EXTENDED => {
                inner.into_iter().any(|(name, amount)| extended.insert(name, amount).is_some())
            }
            (None, Value::Null) if name == EXTENDED => false,
            (None, amount) => extended.insert(name.clone(), amount).is_some(),
            (Some(key), amount) => members.insert(key.to_owned(), amount).is_some(),
        };
        if is_repeated {
            return Err(format!("`{name}` comes twice"));
        }
    }
    members.insert(EXTENDED.to_owned(), Value::Object(extended));
    bare_memory::warn(&Value::Object(members.clone()));
    from_members(members)
}

/// A profile or a ceiling in a file that people write: the text of the option, or an object with its
/// spellings.
pub(crate) struct TypedAmounts<T>(pub(crate) T);

impl<'de, T: DeserializeOwned + Default> Deserialize<'de> for TypedAmounts<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(T::default()))
    }
}

impl<'de, T: DeserializeOwned + Default> Visitor<'de> for TypedAmounts<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("amounts such as `{cpu: 4, memory: 8GiB}`")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self, E> {
        amounts(text)
            .map(Self)
            .map_err(|problem| E::custom(format!("{problem}; for example `cpu=4,memory=8GiB`")))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<Self, A::Error> {
        let given: BTreeMap<String, Value> = slotkeeper_api::unique_map(MapAccessDeserializer::new(access))?;
        named_amounts(given.into_iter().map(|(name, amount)| (name, unquoted(amount))).collect())
            .map(Self)
            .map_err(de::Error::custom)
    }
}

/// Reads `members` as a `T`; an error names the member.
pub(crate) fn from_members<T: DeserializeOwned>(members: Map<String, Value>) -> Result<T, String> {
    erased::deserialize(Value::Object(members))
        .map_err(|error| format!("`{}`: {}", error.path(), in_words_of_json(&error.inner().to_string())))
}

/// Splits `cpu=1,mem=1 gb gpu=2` into names and amounts. Tables print them with spaces between.
fn pairs(text: &str) -> Result<Vec<(&str, &str)>, String> {
    let mut pairs = Vec::new();
    for part in text.split(',') {
        let wrong = || format!("`{}` is not NAME=AMOUNT", part.trim());
        let (mut name, mut rest) = part.split_once('=').ok_or_else(wrong)?;
        while let Some((between, after)) = rest.split_once('=') {
            let (amount, next) = between.trim().rsplit_once(char::is_whitespace).ok_or_else(wrong)?;
            pairs.push((name.trim(), amount.trim()));
            (name, rest) = (next, after);
        }
        pairs.push((name.trim(), rest.trim()));
    }
    Ok(pairs)
}

/// The member that `name` stands for; `None` for an extended resource.
fn member(name: &str) -> Result<Option<&'static str>, String> {
    let plain = |text: &str| text.replace(['-', '_', '.'], "").to_ascii_lowercase();
    let given = plain(name);
    let spellings = || MEMBERS.iter().flat_map(|names| names.iter().map(|spelling| (names[0], *spelling)));
    if let Some((key, _)) = spellings().find(|(_, spelling)| plain(spelling) == given) {
        return Ok(Some(key));
    }
    let as_extended = format!(
        "an extended resource of that name is written as `{{\"extended_resources\":{{\"{name}\":1}}}}`"
    );
    // These are not in `MEMBERS`, so that names near them stay free for extended resources.
    if HEAP_AS_MEMORY.contains(&given.as_str()) {
        return Ok(Some("task_heap_memory"));
    }
    // The first letter tells `gpu`, `tpu` and `vgpu` from `cpu`.
    let is_near = |spelling: &str| {
        !given.contains("gpu")
            && spelling.get(..1) == given.get(..1)
            && is_one_edit_apart(&plain(spelling), &given)
    };
    match spellings().find(|(_, spelling)| is_near(spelling)) {
        Some((_, spelling)) => {
            Err(format!("`{name}` looks like a misspelling of `{spelling}`; {as_extended}"))
        }
        None => Ok(None),
    }
}

/// Whether one text becomes the other by adding, removing or changing one byte, or by swapping two
/// neighbours.
pub(crate) fn is_one_edit_apart(left: &str, right: &str) -> bool {
    let same = left.bytes().zip(right.bytes()).take_while(|(left, right)| left == right).count();
    let (left, right) = (&left.as_bytes()[same..], &right.as_bytes()[same..]);
    let is_swap =
        matches!((left, right), ([a, b, left @ ..], [c, d, right @ ..]) if a == d && b == c && left == right);
    let is_change = !left.is_empty() && left.get(1..) == right.get(1..);
    is_swap || is_change || left.get(1..) == Some(right) || right.get(1..) == Some(left)
}

/// JSON's number if it is one, else a text.
pub(crate) fn number_or_text(text: &str) -> Value {
    match serde_json::from_str(text) {
        Ok(Value::Number(number)) => Value::Number(number),
        _ => Value::String(text.to_owned()),
    }
}

/// Numbers and booleans without their quotes, in a value that was read before its type was known.
pub(crate) fn unquoted(value: Value) -> Value {
    match value {
        Value::String(text) => text.parse().map_or_else(|_| number_or_text(&text), Value::Bool),
        Value::Object(members) => members.into_iter().map(|(name, own)| (name, unquoted(own))).collect(),
        other => other,
    }
}

/// Reads `key=value`. Spaces and one pair of quotes around the value are not part of it.
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    const FORM: &str = "a label is KEY=VALUE, for example `zone=a`";
    let (key, value) = text
        .split_once("==")
        .filter(|(key, _)| !key.contains('='))
        .or_else(|| text.split_once('='))
        .ok_or(FORM)?;
    let (key, value) = (key.trim(), value.trim());
    match selector::unquoted(value) {
        _ if key.is_empty() => Err(FORM.to_owned()),
        Some(inside) => Ok((key.to_owned(), inside.to_owned())),
        None if value.contains('=') && value.contains([' ', ';', ',']) => Err(format!(
            "`{value}` looks like several labels; separate labels with commas, or quote the value"
        )),
        None => Ok((key.to_owned(), value.to_owned())),
    }
}

/// The labels of one option.
#[derive(Debug, Clone)]
pub(crate) struct Labels(pub(crate) Vec<(String, String)>);

/// Reads `zone=a,os="Linux, 6.1"`. A comma in a quoted value is part of that value.
pub(crate) fn labels(text: &str) -> Result<Labels, String> {
    let (mut all, mut rest) = (Vec::new(), text);
    loop {
        let value = rest.trim_start_matches(|c: char| c != '=' && c != ',').trim_start_matches(['=', ' ']);
        let after_quotes =
            ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.split_once(quote)?.1));
        let next = after_quotes.unwrap_or(value).split_once(',').map(|(_, next)| next);
        let one = next.map_or(rest, |next| &rest[..rest.len() - next.len() - 1]);
        let hint = if all.is_empty() { "" } else { "; a value with a comma needs quotes" };
        all.push(label(one).map_err(|problem| problem + hint)?);
        let Some(next) = next else { return Ok(Labels(all)) };
        rest = next;
    }
}

/// The conditions of one `--constraint`.
#[derive(Debug, Clone)]
pub(crate) struct Conditions(pub(crate) Vec<Constraint>);

/// Reads a selector such as `zone in (a,b),disk=ssd`, or the JSON of the API.
pub(crate) fn conditions(text: &str) -> Result<Conditions, String> {
    if text.trim_start().starts_with('{') {
        return document::parse(text).map(|constraint| Conditions(vec![constraint]));
    }
    selector::parse(text).map(Conditions)
}

/// Reads `rack` or `rack:2`: at most so many per value of the label, 1 if not said.
pub(crate) fn spread(text: &str) -> Result<Constraint, String> {
    let (label, most) = text.rsplit_once(':').unwrap_or((text, "1"));
    let most: u32 = most
        .trim()
        .parse()
        .map_err(|_| "a spread is LABEL or LABEL:COUNT, for example `rack:2`".to_owned())?;
    let value = serde_json::json!({"spread_by": label.trim(), "max_per": most});
    serde_json::from_value(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn as_json<T: serde::Serialize>(value: Result<T, String>) -> Value {
        serde_json::to_value(value.unwrap()).unwrap()
    }

    #[test]
    fn a_profile_is_names_and_amounts_or_json() {
        let expected = json!({
            "cpu_cores": 1.5, "task_heap_memory": 1 << 30, "task_off_heap_memory": 0, "managed_memory": 0,
            "network_memory": 64 << 20, "extended_resources": {"gpu": 1}
        });
        assert_eq!(as_json(profile("cpu=1.5,heap=1GiB, network=64m,gpu=1")), expected);
        let in_json = r#"{"cpu_cores":1.5,"task_heap_memory":"1GiB","network_memory":"64MiB","extended_resources":{"gpu":1}}"#;
        assert_eq!(as_json(profile(in_json)), expected);
        assert_eq!(as_json(profile("off-heap=7"))["task_off_heap_memory"], 7);
    }

    #[test]
    fn a_profile_that_can_not_be_meant_is_refused_with_an_example() {
        for text in [
            "",
            "cpu",
            "cpu=x",
            "cpu=1,cpu=2",
            "heap=1,5g",
            "slots=1",
            "gpu=-1",
            "gpu=a",
            "{\"cpu\":1}",
            "cpu=1.2345",
        ] {
            let problem = profile(text).expect_err(text);
            assert!(problem.contains("for example"), "{text}: {problem}");
        }
    }

    #[test]
    fn the_names_of_amounts_are_read_in_any_case_and_number() {
        let expected = json!({"slots": 1, "cpu_cores": 0.5, "task_heap_memory": 1 << 30});
        for text in [
            "cpus=500m,Slots=1,HEAP=1G",
            "slots=1 cpu=0.5 heap=1 gb",
            "slots=1,cpu=0.5,memory=1Gi",
            "slots=1,cpu=0.5,MEM=1024m",
            "slot = 1, cores = .5, task.heap = 1Gi",
        ] {
            assert_eq!(as_json(ceiling(text)), expected, "{text}");
        }
        let extended = as_json(ceiling("nvidia.com/gpu=1,tpu=2,vgpu=3,GPU=4"))["extended_resources"].clone();
        assert_eq!(extended, json!({"nvidia.com/gpu": 1, "tpu": 2, "vgpu": 3, "GPU": 4}));
        assert_eq!((ceiling("-"), ceiling("none")), (Ok(Ceiling::default()), Ok(Ceiling::default())));
    }

    #[test]
    fn a_misspelled_member_does_not_become_an_extended_resource() {
        for (text, cause) in
            [("solts=1", "`slots`"), ("cpuu=1", "`cpu`"), ("hep=1", "`heap`"), ("memory=4096", "could be")]
        {
            let problem = ceiling(text).expect_err(text);
            assert!(problem.contains(cause), "{text}: {problem}");
        }
    }

    #[test]
    fn a_label_is_one_key_and_one_value() {
        for text in ["zone=a", " zone = a\r", "zone==a", "zone=\"a\""] {
            assert_eq!(label(text), Ok(("zone".to_owned(), "a".to_owned())), "{text}");
        }
        assert_eq!(label("hash=YQ==").unwrap().1, "YQ==");
        assert!(label("zone=a disk=ssd").is_err() && label("zone").is_err() && label("=a").is_err());
    }

    #[test]
    fn a_constraint_is_a_selector_or_json() {
        let read = |text| as_json(conditions(text).map(|conditions| conditions.0));
        assert_eq!(read("zone in a,b"), json!([{"label": "zone", "op": "in", "values": ["a", "b"]}]));
        assert_eq!(read(r#"{"task_manager":"tm-1"}"#), json!([{"task_manager": "tm-1"}]));
        assert!(conditions("{}").is_err());
    }

    #[test]
    fn a_spread_counts_one_unless_it_says_more() {
        assert_eq!(as_json(spread("rack")), json!({"spread_by": "rack", "max_per": 1}));
        assert_eq!(as_json(spread("rack:3")), json!({"spread_by": "rack", "max_per": 3}));
        assert!(spread("rack:0").is_err() && spread("rack:x").is_err());
    }
}

//! Request extractors for JSON bodies, path parameters and queries.
//!
//! Invalid input, including unknown and duplicate fields, gives `400 invalid_request` and names the field. No
//! extractor allocates more than the size of the body already read.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use slotkeeper_api::Object;
use slotkeeper_api::units::in_words_of_json;
use slotkeeper_base::erased;
use slotkeeper_state::RequestKey;

use crate::response::error::Refusal;

/// A JSON body. No body at all is read as `{}`.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> FromRequest<crate::App> for JsonBody<T> {
    type Rejection = Refusal;

    async fn from_request(request: Request, state: &crate::App) -> Result<Self, Refusal> {
        let bytes = body_of(request, state).await?;
        parse_json(&bytes).map(Self)
    }
}

/// The body of a request that has none: nothing, or `{}`.
#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// Refuses a body with members. A deletion that ignored `{"task": 1}` would end more than the caller meant.
#[derive(Debug)]
pub(crate) struct NoBody;

impl FromRequest<crate::App> for NoBody {
    type Rejection = Refusal;

    async fn from_request(request: Request, state: &crate::App) -> Result<Self, Refusal> {
        let bytes = body_of(request, state).await?;
        if bytes.trim_ascii() != b"null" {
            parse_json::<Nothing>(&bytes)?;
        }
        Ok(Self)
    }
}

/// The dispatcher has read the body under its limits already; this only takes it out.
async fn body_of(request: Request, state: &crate::App) -> Result<Bytes, Refusal> {
    Bytes::from_request(request, state).await.map_err(|_| Refusal::invalid("body", "it can not be read"))
}

/// Reads `bytes` as JSON.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refusal> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    let text = if bytes.iter().all(u8::is_ascii_whitespace) { b"{}" } else { bytes };
    if let Ok(Object(value)) = serde_json::from_slice(text) {
        return Ok(value);
    }
    // Parse again with path tracking, which only invalid input needs.
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let Object(value) = erased::deserialize(&mut deserializer).map_err(|error| {
        let path = error.path().to_string();
        json_refusal(&path, error.inner())
    })?;
    deserializer.end().map_err(|error| json_refusal(".", &error))?;
    Ok(value)
}

/// Parses a request body, for `chaos/fuzz/`. A refusal must tell the caller what is wrong.
#[cfg(fuzzing)]
pub fn read_body<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let refusal = match parse_json(bytes) {
        Ok(value) => return Some(value),
        Err(refusal) => refusal,
    };
    assert_eq!(refusal.code(), slotkeeper_api::ProblemCode::InvalidRequest);
    assert!(refusal.field().is_some_and(|field| !field.is_empty() && field.chars().count() <= 200));
    None
}

fn json_refusal(path: &str, error: &serde_json::Error) -> Refusal {
    let text = error.to_string();
    if !error.is_data() {
        return Refusal::invalid("body", format!("it is not JSON: {text}"));
    }
    let message = text.rsplit_once(" at line ").map_or(text.as_str(), |(message, _)| message);
    let parent = if path == "." { "" } else { path };
    let named = ["unknown field `", "missing field `", "duplicate field `"]
        .iter()
        .find_map(|prefix| message.strip_prefix(prefix)?.split('`').next())
        // An empty name cannot identify a field.
        .filter(|name| !name.is_empty());
    let field = match named {
        Some(name) if parent.ends_with(name) => parent.to_owned(),
        Some(name) if parent.is_empty() => name.to_owned(),
        Some(name) => format!("{parent}.{name}"),
        None if parent.is_empty() => "body".to_owned(),
        None => parent.to_owned(),
    };
    let mut problem: String = in_words_of_json(message).chars().take(400).collect();
    if error.line() > 1 {
        problem = format!("{problem} (line {})", error.line());
    }
    // Field names come from the client; a long one is cut in the answer.
    Refusal::invalid(field.chars().take(200).collect::<String>(), problem)
}

/// The parameters of the path, by name.
#[derive(Debug)]
pub struct PathParameters(Vec<(Cow<'static, str>, String)>);

impl FromRequestParts<crate::App> for PathParameters {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &crate::App) -> Result<Self, Refusal> {
        let Path(parameters) = Path::<Vec<(String, String)>>::from_request_parts(parts, state)
            .await
            .map_err(|_| Refusal::invalid("path", "it is not valid UTF-8"))?;
        Ok(Self(parameters.into_iter().map(|(name, text)| (Cow::Owned(name), text)).collect()))
    }
}

impl PathParameters {
    /// Parameters that are known already.
    pub(crate) fn from_pairs<const COUNT: usize>(parameters: [(&'static str, &str); COUNT]) -> Self {
        let known = |(name, text): (&'static str, &str)| (Cow::Borrowed(name), text.to_owned());
        Self(parameters.into_iter().map(known).collect())
    }

    /// The parameter `name` as a `T`.
    pub fn get<T>(&self, name: &str) -> Result<T, Refusal>
    where
        T: FromStr,
        T::Err: Display,
    {
        let text = self.0.iter().find(|(known, _)| known == name).map_or("", |(_, text)| text.as_str());
        text.parse().map_err(|error: T::Err| Refusal::invalid(name, error.to_string()))
    }
}

/// The query parameters. `finish` refuses those that the handler has not taken.
#[derive(Debug, Default)]
pub struct QueryParameters(Vec<(String, String)>);

impl FromRequestParts<crate::App> for QueryParameters {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &crate::App) -> Result<Self, Refusal> {
        let Query(pairs) = Query::<Vec<(String, String)>>::from_request_parts(parts, state)
            .await
            .map_err(|_| Refusal::invalid("query", "it can not be read"))?;
        let common = |name: &str| name == "consistency" || name == "min_revision";
        Ok(Self(pairs.into_iter().filter(|(name, _)| !common(name)).collect()))
    }
}

impl QueryParameters {
    /// Takes all values of `name`.
    pub(crate) fn take_all(&mut self, name: &str) -> Vec<String> {
        let (taken, left) = std::mem::take(&mut self.0).into_iter().partition(|(given, _)| given == name);
        self.0 = left;
        Vec::into_iter(taken).map(|(_, value)| value).collect()
    }

    /// Takes all values of `name`, as `read` reads them.
    pub(crate) fn take_all_with<T>(
        &mut self,
        name: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, Refusal> {
        let values = self.take_all(name);
        values.iter().map(|text| read(text).map_err(|problem| Refusal::invalid(name, problem))).collect()
    }

    /// Takes the one value of `name`, as a `T`.
    pub fn take<T>(&mut self, name: &str) -> Result<Option<T>, Refusal>
    where
        T: FromStr,
        T::Err: Display,
    {
        let mut values = self.take_all(name);
        match (values.pop(), values.is_empty()) {
            (None, _) => Ok(None),
            (Some(_), false) => Err(Refusal::invalid(name, "it is given more than once")),
            (Some(value), true) => {
                let parsed = value.parse().map_err(|error: T::Err| Refusal::invalid(name, error.to_string()));
                parsed.map(Some)
            }
        }
    }

    /// Takes the one value of `name`, as `read` reads it.
    pub(crate) fn take_with<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Refusal> {
        let text = self.take::<String>(name)?;
        text.map(|text| read(&text).map_err(|problem| Refusal::invalid(name, problem))).transpose()
    }

    /// Refuses any parameter that the handler has not taken.
    pub fn finish(self) -> Result<(), Refusal> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => {
                let name: String = name.chars().take(100).collect();
                Err(Refusal::invalid(name, "no such parameter"))
            }
        }
    }
}

/// The idempotency key that the dispatcher has read.
#[derive(Debug, Clone, Default)]
pub struct Key(pub(crate) Option<RequestKey>);

impl FromRequestParts<crate::App> for Key {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &crate::App) -> Result<Self, Refusal> {
        let mut key = parts.extensions.get::<Self>().cloned().unwrap_or_default();
        crate::access::shares::charge_key(parts.extensions.get(), &mut key.0);
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_api::ProblemCode;
    use slotkeeper_api::framework::allocations::SlotRequest;
    use slotkeeper_api::framework::requirements::Declaration;

    use super::*;
    use crate::response::Rendered;

    fn field_of<T: DeserializeOwned + std::fmt::Debug>(json: &str) -> Option<String> {
        let refusal = parse_json::<T>(json.as_bytes()).unwrap_err();
        assert_eq!(refusal.code(), ProblemCode::InvalidRequest);
        refusal.field().map(str::to_owned)
    }

    #[test]
    fn the_field_that_is_wrong_is_named_with_its_path() {
        let field = |json: &str| field_of::<SlotRequest>(json).unwrap();
        assert_eq!(field(r#"{"slots":"two"}"#), "slots");
        assert_eq!(field(r#"{"slots":-1}"#), "slots");
        assert_eq!(field(r#"{}"#), "slots");
        assert_eq!(field(r#"{"slots":1,"speed":2}"#), "speed");
        assert_eq!(field(r#"{"slots":1,"slots":2}"#), "slots");
        assert_eq!(field(r#"{"":1}"#), "body");
        assert_eq!(field(r#"{"slots":1,"profile":{"cpu_cores":1.2345}}"#), "profile.cpu_cores");
        assert_eq!(field(r#"{"slots":1,"constraints":[{"label":"a"}]}"#), "constraints[0]");
        let line = r#"{"version":1,"requirements":[{"name":"a","desired":1},{"name":"a b","desired":1}]}"#;
        assert_eq!(field_of::<Declaration>(line).unwrap(), "requirements[1].name");
    }

    #[test]
    fn what_was_expected_is_said_in_words_of_json() {
        let message = |json: &str| {
            let refusal = parse_json::<SlotRequest>(json.as_bytes()).unwrap_err();
            String::from_utf8(Rendered::from(refusal).body).unwrap()
        };
        let number = "expected a whole number from 0 to 4294967295";
        for json in [r#"{"slots":-1}"#, r#"{"slots":"two, expected u32"}"#, r#"{"slots":1.5}"#] {
            assert!(message(json).contains(number), "{}", message(json));
        }
        let list = message(r#"{"slots":1,"constraints":7}"#);
        assert!(list.contains("expected a list"), "{list}");
    }

    #[test]
    fn what_is_not_json_names_the_body() {
        for text in ["{", "nope", "{\"slots\":1}}", "\u{0}", "{\"slots\":1e999}", "{\"slots\":NaN}"] {
            assert_eq!(field_of::<SlotRequest>(text).as_deref(), Some("body"), "{text}");
        }
        assert!(parse_json::<SlotRequest>(b"{\"slots\":1,\"strategy\":\"\xff\"}").is_err());
    }

    #[test]
    fn a_body_saved_on_windows_is_read_and_its_errors_name_the_line() {
        assert!(parse_json::<SlotRequest>("\u{feff}{\r\n\"slots\": 1\r\n}\r\n".as_bytes()).is_ok());
        let refusal = parse_json::<SlotRequest>(b"{\n\"slots\": 1,\n\"wiat\": 1}").unwrap_err();
        assert!(String::from_utf8(Rendered::from(refusal).body).unwrap().contains("(line 3)"));
    }

    #[test]
    fn deep_json_is_refused() {
        let deep = format!("{{\"slots\":{}1{}}}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(parse_json::<SlotRequest>(deep.as_bytes()).is_err());
    }

    #[test]
    fn no_body_is_an_empty_object() {
        assert!(parse_json::<slotkeeper_api::workload::jobs::PutJob>(b"").is_ok());
        assert!(parse_json::<slotkeeper_api::workload::jobs::PutJob>(b" \n").is_ok());
        assert_eq!(field_of::<SlotRequest>("").unwrap(), "slots");
    }
}

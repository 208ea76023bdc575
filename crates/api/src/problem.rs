//! Error responses (RFC 9457 problem details). Internal details go to the log, never into a problem.

mod codes;

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

pub use self::codes::ProblemCode;
use crate::framework::reasons::RefusalReasonCount;

/// The media type of a [`Problem`].
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";
/// Where the pages of the codes are served: this, then the code.
pub const PROBLEM_PAGE_PREFIX: &str = "/errors/";

impl ProblemCode {
    /// The path of the page about this code.
    pub fn page(self) -> String {
        format!("{PROBLEM_PAGE_PREFIX}{}", self.as_str())
    }

    /// The page about `code`, as Markdown.
    pub fn page_text(code: &str) -> Option<String> {
        let code = *Self::ALL.iter().find(|known| known.as_str() == code)?;
        let retryable = if code.retryable() { "retryable" } else { "not retryable" };
        let lines: Vec<&str> =
            code.explanation().iter().map(|&line| line.strip_prefix(' ').unwrap_or(line)).collect();
        let explanation = lines.join("\n");

        Some(format!(
            "# {code}\n\n{}. Status {}, {retryable}.\n\n{explanation}\n",
            code.title(),
            code.status()
        ))
    }
}

impl PartialSchema for ProblemCode {
    fn schema() -> RefOr<Schema> {
        let codes = Self::ALL.iter().map(|code| code.as_str());
        ObjectBuilder::new()
            .schema_type(Type::String)
            .description(Some("Every code that this server sends; a newer one may send others."))
            .enum_values(Some(codes))
            .into()
    }
}

impl ToSchema for ProblemCode {}

impl fmt::Display for ProblemCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The node that leads, as far as the answering node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaderHint {
    /// Its id.
    pub node_id: u64,
    /// Its API address.
    #[schema(example = "127.0.0.1:7400")]
    pub api_addr: String,
}

/// A refused request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "type": "/errors/insufficient_resources", "title": "There are not enough slots", "status": 409,
    "detail": "4 slots were asked for", "code": "insufficient_resources", "retryable": false,
    "reasons": [{"reason": "no_free_slot", "task_managers": 3}]
}))]
pub struct Problem {
    /// URL path of the page about the code.
    #[serde(rename = "type")]
    pub page: String,
    /// One line for people, the same for every problem of this code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// What happened here.
    pub detail: String,
    /// The stable code.
    pub code: ProblemCode,
    /// Whether the same request can succeed later. A write must keep its idempotency key.
    pub retryable: bool,
    /// How long to wait before trying again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The leader, if that helps the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderHint>,
    /// The field of the request that is wrong, as a path such as `requirements[0].min`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The reasons for the refusal, counted over the examined TaskManagers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reasons: Option<Vec<RefusalReasonCount>>,
}

impl Problem {
    /// A problem of `code`; `detail` says what happened here.
    pub fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        Self {
            page: code.page(),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            code,
            retryable: code.retryable(),
            retry_after_ms: None,
            leader: None,
            field: None,
            reasons: None,
        }
    }

    /// This problem with the field that is wrong.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    /// This problem with a time to wait.
    #[must_use]
    pub fn with_retry_after_ms(mut self, milliseconds: u64) -> Self {
        self.retry_after_ms = Some(milliseconds);
        self
    }

    /// This problem with the leader, if it is known.
    #[must_use]
    pub fn with_leader(mut self, leader: Option<LeaderHint>) -> Self {
        self.leader = leader;
        self
    }

    /// This problem with counted reasons.
    #[must_use]
    pub fn with_reasons(mut self, reasons: Vec<RefusalReasonCount>) -> Self {
        self.reasons = Some(reasons);
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = match self.page.strip_prefix(PROBLEM_PAGE_PREFIX) {
            Some(sent) if self.code == ProblemCode::Unknown => sent,
            _ => self.code.as_str(),
        };
        write!(f, "{} ({code})", self.detail)
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_reads_back_as_it_was_written() {
        let problem = Problem::new(ProblemCode::NoLeader, "no leader is known").with_retry_after_ms(200);
        let json = serde_json::to_string(&problem).unwrap();
        assert!(
            json.contains(r#""type":"/errors/no_leader""#) && json.contains(r#""code":"no_leader""#),
            "{json}"
        );
        assert_eq!(serde_json::from_str::<Problem>(&json).unwrap(), problem);
    }

    #[test]
    fn a_code_of_a_newer_server_does_not_stop_an_older_client() {
        let code: ProblemCode = serde_json::from_str("\"invented_tomorrow\"").unwrap();
        assert_eq!(code, ProblemCode::Unknown);
    }

    #[test]
    fn every_code_is_a_lower_snake_case_word_and_comes_once() {
        let mut seen = std::collections::BTreeSet::new();
        for code in ProblemCode::ALL {
            assert!(code.as_str().chars().all(|c| c.is_ascii_lowercase() || c == '_'));
            assert!(seen.insert(code.as_str()), "{code} comes twice");
            assert!((400..600).contains(&code.status()));
        }
    }
}

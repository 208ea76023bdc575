//! `slotkeeper settings set`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Map, Value};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::settings::SettingsChange;
use slotkeeper_api::units::DurationText;

use super::get::table;
use crate::context::Context;
use crate::failure::Failure;
use crate::values;
use crate::values::document::{self, Printed, PutBack};
use crate::values::source::Source;

/// The only setting that can be switched off.
const MAY_BE_OFF: &str = "confirm_timeout";

/// Change the named settings
#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    /// For example `heartbeat_timeout=10s`; `none` switches `confirm_timeout` off;
    /// `strategy_parameters=a=1,b=2` replaces all parameters
    #[arg(value_name = "SETTING=VALUE", required_unless_present = "file", value_parser = setting)]
    changes: Vec<(String, String)>,
    /// JSON or YAML: the body of the API, or the output of `get`; `-` is standard input
    #[arg(long, short, value_name = "FILE", conflicts_with = "changes")]
    file: Option<PathBuf>,
}

impl PutBack for SettingsChange {
    const REPORTED: &[&str] = &["changed_in_revision", "changed_in_revisions", "defaults", "ranges"];
}

pub(super) async fn run(set: &Set, context: &Context) -> Result<(), Failure> {
    let (Printed(patch), source) = match &set.file {
        Some(file) => document::read_with_source(file)?,
        None => (Printed(patch(&set.changes)?), Source::default()),
    };
    if let Some(retention) = patch.job_retention {
        confirm_deletions(retention, context).await?;
    }

    let settings = context.client.change_settings(&patch).await;
    let settings = settings.map_err(|error| source.failure(error, Failure::from))?;
    context.printer.data(&settings, |settings| table(settings).render());
    Ok(())
}

/// Asks before a shorter `job_retention` deletes jobs. A slip is easy: `6m` is six minutes.
async fn confirm_deletions(retention: DurationText, context: &Context) -> Result<(), Failure> {
    let present = context.client.settings().await?.values.job_retention;
    if present <= retention {
        return Ok(());
    }

    // `running` leaves out the jobs that are deleted already.
    let expiring = [("state", Some("running".to_owned())), ("before", Some(retention.to_string()))];
    let jobs = match context.client.jobs_matching(&expiring).await.map(|jobs| jobs.len()) {
        Ok(0) => return Ok(()),
        Ok(1) => "1 ended job".to_owned(),
        Ok(count) => format!("{count} ended jobs"),
        Err(error) if error.code() == Some(ProblemCode::StoreUnavailable) => {
            "an unknown number of ended jobs, because the store cannot list them".to_owned()
        }
        Err(error) => return Err(error.into()),
    };

    let effect = format!("`job_retention={retention}` deletes the records, logs and results of {jobs}");
    if context.yes {
        context.printer.talk(&format!("note: {effect}"));
    }
    context.confirm(&format!("{effect}. Go on?"))
}

/// Reads `setting=value`.
fn setting(text: &str) -> Result<(String, String), String> {
    values::label(text)
        .map_err(|_| "a change is SETTING=VALUE, for example `heartbeat_timeout=10s`".to_owned())
}

fn patch(changes: &[(String, String)]) -> Result<SettingsChange, Failure> {
    let mut members = Map::new();
    for (name, text) in changes {
        let member = name.replace('-', "_");
        // For `strategy`, `NONE` is the name of one of Flink's modes.
        let is_none = ["none", "null", "off"].iter().any(|word| text.eq_ignore_ascii_case(word))
            && member.ends_with("_timeout");
        if is_none && member != MAY_BE_OFF {
            return Err(Failure::usage(format!("`{name}` can not be `none`; `{MAY_BE_OFF}` can")));
        }
        let value = match member.as_str() {
            _ if is_none => Value::Null,
            "strategy_parameters" => {
                parameters(text).map_err(|problem| Failure::usage(format!("`{name}`: {problem}")))?
            }
            _ => values::number_or_text(text),
        };
        if members.insert(member, value).is_some() {
            return Err(Failure::usage(format!("`{name}` comes twice")));
        }
    }
    values::from_members(members).map_err(|error| {
        Failure::usage(format!("the change can not be read: {error}"))
            .with_hint("`slotkeeper settings get` shows the names and the ranges")
    })
}

/// Reads `a=1,b=2`, `none`, or JSON.
fn parameters(text: &str) -> Result<Value, String> {
    let pairs: Vec<(String, String)> = match text.trim() {
        "" | "none" => Vec::new(),
        json if json.starts_with('{') => document::parse::<BTreeMap<_, _>>(json)?.into_iter().collect(),
        list => list.split(',').map(values::label).collect::<Result<_, _>>()?,
    };
    let count = pairs.len();
    let members: Map<_, _> = pairs.into_iter().map(|(name, value)| (name, Value::String(value))).collect();
    if members.len() < count { Err("a name comes twice".to_owned()) } else { Ok(Value::Object(members)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn numbers_durations_and_none_are_told_apart() {
        let changes = [
            change("heartbeat-timeout", "10s"),
            change("confirm_timeout", "none"),
            change("expiries_per_second_max", "3"),
        ];
        let patch = patch(&changes).unwrap();
        assert_eq!(patch.heartbeat_timeout, Some(DurationText { ms: 10_000 }));
        assert_eq!((patch.confirm_timeout, patch.expiries_per_second_max), (Some(None), Some(3)));
    }

    #[test]
    fn what_is_no_setting_or_no_value_is_refused() {
        for changes in [
            vec![change("colour", "red")],
            vec![change("heartbeat_timeout", "10")],
            vec![change("heartbeat_timeout", "none")],
            vec![change("lease_grace", "1s"), change("lease-grace", "2s")],
        ] {
            assert!(patch(&changes).is_err(), "{changes:?} is taken");
        }
    }
}

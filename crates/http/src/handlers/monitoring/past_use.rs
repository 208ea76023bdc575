//! `/v1/usage`: sums over the record of use.

use std::collections::BTreeMap;

use axum::extract::State;
use slotkeeper_api::moment::Moment;
use slotkeeper_api::monitoring::past_use::{PastUse, PastUseRow};
use slotkeeper_api::render;
use slotkeeper_api::units::DurationText;
use slotkeeper_state::{DAY_MS, DayUse, LogicalTime, Name, QueueName};

use crate::App;
use crate::access::Actor;
use crate::request::extract::QueryParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_past_use: Read, Listing;
}

const SINCE_DEFAULT_MS: u64 = 7 * DAY_MS;
const HOUR_MS: f64 = 3_600_000.0;

/// What queues and owners have held and waited for, also in jobs that are deleted.
#[utoipa::path(get, path = "/v1/usage", tag = "Queues", params(
        ("since" = Option<String>, Query, description = "From the start of the UTC day of this date, or that was this long ago; default 7d"),
        ("by" = Option<String>, Query, description = "`queue`, `owner` or `day`; default `queue`"),
        ("queue" = Option<String>, Query, description = "Only in this queue and those below it"),
        ("owner" = Option<String>, Query, description = "Only of this owner")),
    responses((status = 200, body = PastUse)))]
pub(crate) async fn get_past_use(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<PastUse>, Refusal> {
    let since = query.take("since")?.unwrap_or(Moment::Ago(DurationText { ms: SINCE_DEFAULT_MS }));
    let by = query.take_with("by", |text| {
        ["queue", "owner", "day"]
            .into_iter()
            .find(|by| *by == text)
            .ok_or("it is queue, owner or day".to_owned())
    })?;
    let by = by.unwrap_or("queue");
    let top = query.take::<QueueName>("queue")?;
    let owner = crate::handlers::workload::jobs::take_owner(&mut query)?;
    query.finish()?;
    let (revision, until, days, queues) = {
        let state = app.state();
        let until = state.time_at(app.services.clock.wall_ms());
        let is_wanted = |queue: &QueueName| {
            actor.sees_queue(&state, queue)
                && top.as_ref().is_none_or(|top| state.is_within_queue(queue, top))
        };
        let queues: BTreeMap<_, _> =
            state.queues().keys().map(|queue| (queue.clone(), is_wanted(queue))).collect();
        (state.revision(), LogicalTime(state.dates().of(until)), state.use_by_day(until), queues)
    };
    let is_wanted = |queue: &QueueName| {
        let is_wanted_if_deleted = || actor.names_queue(queue) && top.as_ref().is_none_or(|top| top == queue);
        queues.get(queue).copied().unwrap_or_else(is_wanted_if_deleted)
    };
    let first_day = since.unix_ms(until.0) / DAY_MS;
    let mut sums = BTreeMap::<(u64, &str), DayUse>::new();
    for ((day, (queue, own)), used) in days.rows.iter().rev().take_while(|((day, _), _)| *day >= first_day) {
        if is_wanted(queue) && (owner.is_none() || *own == owner) {
            let key = match by {
                "day" => (*day, ""),
                "owner" => (0, own.as_ref().map_or("", Name::as_str)),
                _ => (0, queue.as_str()),
            };
            sums.entry(key).or_default().add(used);
        }
    }
    let rows = sums
        .iter()
        .map(|((day, name), used)| row(if by == "day" { date(*day) } else { (*name).to_owned() }, used));
    let body = PastUse {
        since: render::wall_timestamp(LogicalTime(first_day * DAY_MS)),
        until: render::wall_timestamp(until),
        by: by.to_owned(),
        is_complete: first_day >= days.first_whole_day,
        rows: rows.collect(),
    };
    Ok(Answer::read(revision, body))
}

fn date(day: u64) -> String {
    render::wall_timestamp(LogicalTime(day * DAY_MS))
        .to_string()
        .chars()
        .take_while(|part| *part != 'T')
        .collect()
}

fn row(key: String, used: &DayUse) -> PastUseRow {
    let rounded = |value: f64| (value * 1e6).round() / 1e6;
    let [slot_ms, cpu_millis_ms, _, gpu_millis_ms] = used.held.0.map(|amount| amount as f64);
    let has_waits = used.waits > 0;
    PastUseRow {
        key,
        slot_hours: rounded(slot_ms / HOUR_MS),
        core_hours: rounded(cpu_millis_ms / 1e3 / HOUR_MS),
        gpu_hours: rounded(gpu_millis_ms / 1e3 / HOUR_MS),
        waits: used.waits,
        wait_mean_s: has_waits.then(|| (used.wait_ms / used.waits) as f64 / 1e3),
        wait_max_s: has_waits.then_some(used.wait_max_ms as f64 / 1e3),
        cpu_used_share: (used.cpu_granted_ms > 0)
            .then(|| rounded(used.cpu_used_ms as f64 / used.cpu_granted_ms as f64)),
    }
}

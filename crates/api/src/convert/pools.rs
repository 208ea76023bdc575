//! Validation of pools, and their conversion to the domain's types.

use std::sync::Arc;

use slotkeeper_state::pool::{self, PoolConfig, Template};
use slotkeeper_state::{Offer, limits};

use super::InvalidField;
use crate::capacity::pools::{PoolSpec, ThresholdStep, WorkerTemplate};

const IDLE_TIMEOUT_MS: u64 = 60_000;
const START_TIMEOUT_MS: u64 = 300_000;
const WAIT_MAX_MS: u64 = 300_000;
const COST_PER_HOUR_MAX: f64 = 1e6;

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
pub fn config(spec: PoolSpec) -> Result<PoolConfig, InvalidField> {
    if !(0.0..=COST_PER_HOUR_MAX).contains(&spec.cost_per_hour) {
        return Err(InvalidField::new("cost_per_hour", format!("it is 0 to {COST_PER_HOUR_MAX}")));
    }
    let step =
        |step: &ThresholdStep| pool::ThresholdStep { start_at: step.start_at, stop_below: step.stop_below };
    Ok(PoolConfig {
        provider: spec.provider,
        template: Arc::new(template(spec.template, spec.queues)?),
        min: spec.min,
        max: spec.max,
        spare: spec.spare,
        idle_timeout_ms: spec.idle_timeout.map_or(IDLE_TIMEOUT_MS, |timeout| timeout.ms),
        start_timeout_ms: spec.start_timeout.map_or(START_TIMEOUT_MS, |timeout| timeout.ms),
        cost_micros: (spec.cost_per_hour * 1e6).round() as u64,
        thresholds: spec.thresholds.map(|given| pool::Thresholds {
            steps: given.steps.iter().map(step).collect(),
            wait_max_ms: given.wait_max.map_or(WAIT_MAX_MS, |wait| wait.ms),
        }),
    })
}

fn template(
    given: WorkerTemplate,
    queues: Vec<slotkeeper_state::QueueName>,
) -> Result<Template, InvalidField> {
    let slots = given.slots.unwrap_or(1);
    super::check_range("template.slots", slots, 1..=limits::SLOTS_PER_TASK_MANAGER_MAX)?;
    super::check_labels("template.labels", &given.labels)?;
    // Workers get their labels as one list in a variable.
    if let Some((key, _)) =
        given.labels.iter().find(|(_, value)| value.trim() != *value || value.contains([',', '=', '"', '\'']))
    {
        let problem = "a template's label has no comma, `=` or quote, and no space at its ends";
        return Err(InvalidField::new(format!("template.labels.{key}"), problem));
    }
    let total =
        given.total_profile.map(|total| super::profile("template.total_profile", &total)).transpose()?;
    let offer = match total.filter(|total| !total.is_zero()) {
        None => Offer::Static { slots, slot_profile: slotkeeper_state::ResourceProfile::default() },
        Some(total) => Offer::Dynamic { slot_profile: total.divided_by(slots.into()), total },
    };
    if matches!(&offer, Offer::Dynamic { slot_profile, .. } if slot_profile.is_zero()) {
        return Err(InvalidField::new("template.slots", "`total_profile` is too small for so many slots"));
    }
    let devices = super::devices::offered("template.devices", given.devices)?;
    Ok(Template {
        offer,
        slots,
        labels: given.labels,
        devices,
        queues: super::kept_queues("queues", queues)?,
    })
}

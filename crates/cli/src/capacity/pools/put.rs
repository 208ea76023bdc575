//! `slotkeeper pools put` and `slotkeeper pools set`.

use std::path::PathBuf;

use slotkeeper_agent::flink::{self, AGENT_LABEL, VERSION_LABEL};
use slotkeeper_api::capacity::pools::{PoolSpec, WORKER_ID_VALUE};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::cluster::settings::Settings;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::units::DurationText;

use super::show;
use crate::capacity::devices;
use crate::context::Context;
use crate::failure::Failure;
use crate::values;
use crate::values::document::{self, Printed, PutBack};
use crate::values::source::Source;

/// Create a pool, or replace its whole configuration
#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    /// Pool name
    #[arg(value_name = "POOL")]
    name: String,
    #[command(flatten)]
    fields: Fields,
    /// JSON or YAML: the body of the API, or the output of `get`; `-` is standard input
    #[arg(long, short, value_name = "FILE", conflicts_with = "fields")]
    file: Option<PathBuf>,
}

/// Read a pool, change the named fields, and put it back
#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    /// Pool name
    #[arg(value_name = "POOL")]
    name: String,
    #[command(flatten)]
    fields: Fields,
    /// Let all queues use new workers again
    #[arg(long, conflicts_with = "queues")]
    no_queues: bool,
    /// Start workers on demand again
    #[arg(long, conflicts_with = "thresholds")]
    no_thresholds: bool,
    /// Remove the devices of the template
    #[arg(long, conflicts_with = "devices")]
    no_devices: bool,
    /// Remove the labels of the template, before `--label` adds any
    #[arg(long)]
    no_labels: bool,
}

#[derive(Debug, clap::Args)]
#[group(id = "fields", multiple = true)]
struct Fields {
    /// A provider of the servers' configuration file; `dev` has `local`
    #[arg(long, value_name = "NAME", value_parser = Name::new)]
    provider: Option<Name>,
    /// Keep the workers for this queue and those below it; may be repeated
    #[arg(long = "queue", value_name = "QUEUE", value_delimiter = ',')]
    queues: Vec<QueueName>,
    /// Workers that run without demand; a new pool has 0
    #[arg(long, value_name = "COUNT")]
    min: Option<u32>,
    /// Maximum number of workers
    #[arg(long, value_name = "COUNT")]
    max: Option<u32>,
    /// Idle workers that are kept ready; a new pool has 0
    #[arg(long, value_name = "COUNT")]
    spare: Option<u32>,
    /// Default slots of each worker; a new pool has 1
    #[arg(long, value_name = "COUNT")]
    slots: Option<u32>,
    /// All resources of each worker, for example `cpu=4,mem=8GiB`
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    total_profile: Option<Profile>,
    /// Add a label to each worker; the value `{worker_id}` stands for its id
    #[arg(long = "label", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = values::label)]
    labels: Vec<(String, String)>,
    /// The ids of each worker's devices of one kind, for example `gpu=0,1`; may be repeated
    #[arg(long = "device", value_name = "KIND=ID,...", value_parser = devices::offered)]
    devices: Vec<devices::Offered>,
    /// Add the labels of agents with this Flink, such as 2.4.0, so that Flink clusters start workers here
    #[arg(long, value_name = "VERSION")]
    flink_version: Option<String>,
    /// How long a worker is idle before it stops; a new pool has 1min
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    idle_timeout: Option<DurationText>,
    /// How long a worker may take to register; a new pool has 5min
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    start_timeout: Option<DurationText>,
    /// Price of one worker for an hour; a new pool has 0
    #[arg(long, value_name = "PRICE", value_parser = price)]
    cost_per_hour: Option<f64>,
    /// JSON or YAML with thresholds, as `autoscale plan` writes them
    #[arg(long, value_name = "FILE")]
    thresholds: Option<PathBuf>,
}

impl PutBack for PoolSpec {
    const REPORTED: &[&str] = &["name", "workers", "last_failure", "retry_at", "deleting", "paused"];
}

fn price(text: &str) -> Result<f64, String> {
    text.trim()
        .parse()
        .ok()
        .filter(|price: &f64| price.is_finite())
        .ok_or_else(|| "a price is a number such as `0.42`".to_owned())
}

impl Fields {
    fn change(&self, mut spec: PoolSpec) -> Result<PoolSpec, Failure> {
        let template = &mut spec.template;
        template.slots = self.slots.or(template.slots);
        template.total_profile = self.total_profile.clone().or(template.total_profile.take());
        if !self.devices.is_empty() {
            template.devices = devices::all(&self.devices)?;
        }
        for (index, (key, value)) in self.labels.iter().enumerate() {
            if self.labels[..index].iter().any(|(earlier, _)| earlier == key) {
                return Err(Failure::usage(format!("`--label {key}` comes twice")));
            }
            let name = Name::new(key).map_err(|error| Failure::usage(format!("`--label {key}`: {error}")))?;
            template.labels.insert(name, value.clone());
        }
        if let Some(version) = &self.flink_version {
            template.labels.insert(flink::name(VERSION_LABEL), version.clone());
            template.labels.insert(flink::name(AGENT_LABEL), WORKER_ID_VALUE.to_owned());
            if template.total_profile.is_none() {
                return Err(Failure::usage("`--flink-version` needs `--total-profile`")
                    .with_hint("for example `cpu=4,mem=8GiB`"));
            }
        }
        let thresholds = self.thresholds.as_deref().map(document::read).transpose()?;

        if !self.queues.is_empty() {
            spec.queues.clone_from(&self.queues);
        }
        spec.provider = self.provider.clone().unwrap_or(spec.provider);
        spec.min = self.min.unwrap_or(spec.min);
        spec.max = self.max.unwrap_or(spec.max);
        spec.spare = self.spare.unwrap_or(spec.spare);
        spec.idle_timeout = self.idle_timeout.or(spec.idle_timeout);
        spec.start_timeout = self.start_timeout.or(spec.start_timeout);
        spec.cost_per_hour = self.cost_per_hour.unwrap_or(spec.cost_per_hour);
        spec.thresholds = thresholds.or(spec.thresholds);
        Ok(spec)
    }
}

pub(super) async fn run_put(put: &Put, context: &Context) -> Result<(), Failure> {
    let (Printed(spec), source) = match (&put.file, &put.fields.provider, put.fields.max) {
        (Some(file), ..) => document::read_with_source(file)?,
        (None, Some(provider), Some(max)) => {
            (Printed(put.fields.change(PoolSpec::new(provider.clone(), max))?), Source::default())
        }
        (None, ..) => return Err(Failure::usage("`--provider` and `--max` are needed, or `--file`")),
    };
    let pool = context.client.put_pool(&put.name, &spec).await;
    context.printer.data(&pool.map_err(|error| source.failure(error, Failure::from))?, show::pool);
    note_spreading(&spec, context).await;
    Ok(())
}

pub(super) async fn run_set(set: &Set, context: &Context) -> Result<(), Failure> {
    let mut spec = PoolSpec::of(context.client.pool(&set.name).await?);
    if set.no_devices {
        spec.template.devices.clear();
    }
    if set.no_labels {
        spec.template.labels.clear();
    }
    spec = set.fields.change(spec)?;
    if set.no_queues {
        spec.queues.clear();
    }
    if set.no_thresholds {
        spec.thresholds = None;
    }
    context.printer.data(&context.client.put_pool(&set.name, &spec).await?, show::pool);
    note_spreading(&spec, context).await;
    Ok(())
}

/// The pool is put either way, so a failed look-up is no failure of the verb.
async fn note_spreading(spec: &PoolSpec, context: &Context) {
    let spreads = |settings: Settings| {
        matches!(settings.values.strategy.as_str(), "auto" | "least_utilization" | "SLOTS")
    };
    if spec.spare > 0 && context.client.settings().await.is_ok_and(spreads) {
        context.printer.talk(
            "note: the strategy puts a slot on each new spare, so this pool will grow more than it must; \
             `slotkeeper settings set strategy=most_utilization` fills workers instead",
        );
    }
}

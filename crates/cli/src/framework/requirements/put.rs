//! `slotkeeper requirements put`: declares one requirement from flags, or any number from a file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::requirements::{self, Migrate, RequirementSpec, Requirements};
use slotkeeper_api::ids::{AllocationId, JobId, JobMasterId, RequirementName, RequirementVersion};
use slotkeeper_api::units::DurationText;

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::framework::alloc::Rules;
use crate::prefix;
use crate::values;
use crate::values::document::{self, Printed, PutBack};
use crate::values::source::Source;
use crate::workload::launch_options::LaunchOptions;

/// The flags that describe a single requirement. A file sets these for each of its requirements.
const ONE_LINE: [&str; 19] = [
    "max_parallel",
    "ready_after",
    "devices",
    "desired",
    "min",
    "profile",
    "constraints",
    "spreads",
    "on",
    "prefer",
    "prefer_label",
    "strategy",
    "launcher",
    "env",
    "image",
    "args",
    "exclusive",
    "max_duration",
    "keep_for",
];

/// Declare all of a job's requirements, replacing the previous ones
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("lines").required(true).args(["file", "name"])))]
pub(crate) struct Put {
    /// Job id
    #[arg(value_name = "JOB")]
    job: String,
    /// JSON or YAML: a list of requirements, the body of the API, or the output of `get`; `-` is standard
    /// input
    #[arg(long, short, value_name = "FILE", conflicts_with_all = ONE_LINE)]
    file: Option<PathBuf>,
    /// Name of the requirement
    #[arg(long, requires = "desired")]
    name: Option<RequirementName>,
    /// Number of slots that the job wants
    #[arg(long, value_name = "COUNT")]
    desired: Option<u32>,
    /// Minimum number of slots, granted all at once or not at all
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    min: u32,
    /// Resources of each slot, for example `cpu=1,mem=1GiB` [default: the default slot]
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    profile: Option<Profile>,
    /// The version of the declaration [default: the current one plus 1]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
    /// Act as this job master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
    /// Release this allocation in the same write, before any surplus slots; may be repeated
    #[arg(long, value_name = "ALLOCATION", value_parser = prefix::allocation_text)]
    release: Vec<String>,
    /// On a drain, a notice, a defrag or an edit, replace this many slots at a time [default with
    /// --ready-after: 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max_parallel: Option<u32>,
    /// Release a moved slot when its replacement has run this long [default with --max-parallel: 10s]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    ready_after: Option<DurationText>,
    #[command(flatten)]
    process: LaunchOptions,
    #[command(flatten)]
    rules: Rules,
}

impl PutBack for RequirementSpec {
    const REPORTED: &[&str] = &["granted", "pending", "reasons", "cause", "detail", "moves"];
}

/// The content of a file.
#[derive(Default, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
struct Declaration {
    requirements: Vec<Printed<RequirementSpec>>,
    version: Option<u64>,
    job_master_id: Option<JobMasterId>,
    #[serde(default)]
    release: Vec<AllocationId>,
    /// Only the output of `get` has it. Its version is the one that was read, not one to declare.
    job_id: Option<JobId>,
}

impl<'de> Deserialize<'de> for Declaration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DeclarationVisitor)
    }
}

/// Tells the two forms apart without buffering, which would lose the line and field of an error.
struct DeclarationVisitor;

impl<'de> Visitor<'de> for DeclarationVisitor {
    type Value = Declaration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of requirements, or an object with `requirements`")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<Declaration, A::Error> {
        let requirements = Vec::deserialize(SeqAccessDeserializer::new(access))?;
        Ok(Declaration { requirements, ..Declaration::default() })
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<Declaration, A::Error> {
        Declaration::deserialize(MapAccessDeserializer::new(access))
    }
}

pub(super) async fn run(put: &Put, context: &Context) -> Result<(), Failure> {
    let (declaration, source) = match &put.file {
        None => (
            Declaration { requirements: vec![Printed(single_line(put)?)], ..Declaration::default() },
            Source::default(),
        ),
        Some(file) => document::read_with_source(file)?,
    };
    let version = put.version.or(declaration.version.filter(|_| declaration.job_id.is_none()));
    let job_master_id = put.job_master_id.clone().or(declaration.job_master_id);
    let requirements: Vec<RequirementSpec> =
        declaration.requirements.into_iter().map(|line| line.0).collect();
    let stands = if version.is_none() { Some(context.client.requirements(&put.job).await?) } else { None };
    let version = version.or(stands.as_ref().map(|stands| stands.version.0 + 1)).unwrap_or_default();
    let mut request = requirements::Declaration::new(RequirementVersion(version), requirements);
    request.job_master_id = job_master_id;
    request.release = declaration.release;
    for given in &put.release {
        request.release.push(AllocationId(prefix::allocation(given, Some(&put.job), context).await?));
    }

    let is_given = put.version.is_some();
    let failed =
        |error| source.failure(error, if is_given { Failure::from } else { Failure::of_what_stands });
    if let Some(stands) = &stands {
        let mut ends = BTreeMap::new();
        let is_kept = |name: &RequirementName| request.requirements.iter().any(|line| line.name == *name);
        if stands.requirements.iter().any(|line| line.granted > 0 && is_kept(&line.name)) {
            ends = context.client.check_declaration(&put.job, &request).await.map_err(failed)?.ends;
        }
        confirm_loss(context, stands, &request.requirements, &ends)?;
    }

    let declared = context.client.declare(&put.job, &request).await.map_err(failed)?;
    // The response predates placement, so read the current counts. The declaration holds even if this fails.
    let stands = context.client.requirements(&put.job).await.unwrap_or(declared);
    show(context, &stands);
    Ok(())
}

/// Asks before an edit ends more slots than a lower `desired` explains, and before it drops a requirement.
fn confirm_loss(
    context: &Context,
    stands: &Requirements,
    next: &[RequirementSpec],
    ends: &BTreeMap<RequirementName, u32>,
) -> Result<(), Failure> {
    for held in stands.requirements.iter().filter(|line| line.granted > 0) {
        let Some(new) = next.iter().find(|new| new.name == held.name) else { continue };
        let ending = ends.get(&held.name).copied().unwrap_or(0);
        if ending > held.granted.saturating_sub(new.desired) {
            let slots = if ending == held.granted { "its".to_owned() } else { format!("{ending} of its") };
            context.confirm(&format!(
                "`{}` changes, and `--max-parallel` would replace its slots in turn. End {slots} {} slots at once?",
                held.name, held.granted
            ))?;
        } else if new.max_duration != held.max_duration {
            context.printer.talk(&format!(
                "note: the slots that `{}` holds keep the max_duration of their grant",
                held.name
            ));
        }
    }
    let gone = stands.requirements.iter().filter(|line| next.iter().all(|kept| kept.name != line.name));
    let names: Vec<String> = gone.map(|line| format!("`{}`", line.name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    context.confirm(&format!("Drop {} from the declaration of job `{}`?", names.join(", "), stands.job_id))
}

fn single_line(put: &Put) -> Result<RequirementSpec, Failure> {
    let (Some(name), Some(desired)) = (&put.name, put.desired) else {
        return Err(Failure::usage("`--name` and `--desired` are needed, or `--file`"));
    };

    let mut spec = RequirementSpec::new(name.clone(), desired);
    spec.profile = put.profile.clone();
    spec.min = put.min;
    spec.constraints = put.rules.constraints();
    spec.prefer = put.rules.preference()?;
    spec.strategy = put.rules.strategy();
    spec.launch = put.process.launch()?;
    spec.exclusive = put.process.exclusive;
    spec.max_duration = put.process.max_duration;
    spec.migrate = (put.max_parallel.is_some() || put.ready_after.is_some()).then(|| {
        Migrate::new(
            put.max_parallel.unwrap_or(Migrate::default().max_parallel),
            put.ready_after.unwrap_or(Migrate::default().ready_after),
        )
    });
    spec.on_disconnect = put.process.on_disconnect();
    spec.devices = put.process.devices()?;
    Ok(spec)
}

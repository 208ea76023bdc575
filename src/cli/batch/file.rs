//! The file that `submit --spec` reads: the members of a batch, its job and its input files.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::submit::Submission;
use crate::api::allocations::Preference;
use crate::api::batches::BatchRequest;
use crate::api::constraints::Constraint;
use crate::api::devices::DeviceRequest;
use crate::api::ids::{JobId, QueueName, StrategyName};
use crate::api::launch::{Launch, OnDisconnect};
use crate::api::resources::Profile;
use crate::api::units::DurationText;
use crate::cli::failure::Failure;
use crate::cli::new_job::NewJob;
use crate::cli::values::document;

/// It repeats the members of `BatchRequest`, because errors in a flattened struct have no line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<JobId>,
    queue: Option<QueueName>,
    priority: Option<i32>,
    #[serde(default)]
    files: Vec<PathBuf>,
    launch: Launch,
    #[serde(default = "crate::api::batches::one")]
    tasks: u32,
    parallel: Option<u32>,
    #[serde(default)]
    retries: u32,
    #[serde(default)]
    gang: bool,
    profile: Option<Profile>,
    #[serde(default, deserialize_with = "crate::api::constraints::list")]
    constraints: Vec<Constraint>,
    #[serde(default)]
    prefer: Preference,
    strategy: Option<StrategyName>,
    #[serde(default)]
    exclusive: bool,
    max_duration: Option<DurationText>,
    #[serde(default, deserialize_with = "crate::api::unique_map")]
    devices: DeviceRequest,
    on_disconnect: Option<OnDisconnect>,
    stop_grace: Option<DurationText>,
    signal: Option<crate::api::stop::StopSignal>,
}

pub(super) fn read(path: &Path) -> Result<Submission, Failure> {
    let (file, source) = document::read_with_source::<File>(path)?;
    let folder = path.parent().unwrap_or(Path::new(""));
    let request = BatchRequest {
        files_id: None,
        launch: file.launch,
        tasks: file.tasks,
        parallel: file.parallel,
        retries: file.retries,
        gang: file.gang,
        profile: file.profile,
        constraints: file.constraints,
        prefer: file.prefer,
        strategy: file.strategy,
        exclusive: file.exclusive,
        max_duration: file.max_duration,
        devices: file.devices,
        on_disconnect: file.on_disconnect,
        stop_grace: file.stop_grace,
        signal: file.signal,
    };
    Ok(Submission {
        id: file.name,
        job: NewJob { queue: file.queue, priority: file.priority, name: None },
        files: file.files.iter().map(|file| folder.join(file)).collect(),
        request,
        source,
    })
}

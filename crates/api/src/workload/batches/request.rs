//! The JSON type for the submission of a batch or a service.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::capacity::resources::Profile;
use crate::framework::allocations::Preference;
use crate::framework::constraints::Constraint;
use crate::framework::requirements::Migrate;
use crate::ids::{JobId, QueueName, StrategyName};
use crate::units::{CpuCores, Timestamp};
use crate::workload::job_options::{Memory, TaskIndexes, TimeLimit};
use crate::workload::launch::Launch;
use crate::workload::launch_options::with_launch_options;
use crate::workload::notifications::NotifyEvent;
use crate::workload::services::{HealthCheck, Port};
use crate::workload::tables::TaskTable;

with_launch_options! {
/// Tasks that each run until they have succeeded once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"launch": {"launcher": "sleep", "args": ["1"]}, "tasks": 20, "parallel": 4, "retries": 2}))]
pub struct BatchRequest {
    /// The process of each task.
    pub launch: Launch,
    /// The number of tasks; at most 10,000 for a gang.
    #[serde(default = "one")]
    #[schema(minimum = 1, maximum = 100_000, default = 1)]
    pub tasks: u32,
    /// The most tasks that run at a time; missing is up to 10,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub parallel: Option<u32>,
    /// How often a failed task, or a failed gang, runs again.
    #[serde(default)]
    #[schema(maximum = 1_000)]
    pub retries: u32,
    /// Whether all tasks start together, and stop when one fails.
    #[serde(default)]
    pub gang: bool,
    /// An upload of the job, which appears in each working directory.
    use files_id,
    /// What each slot must have; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// All of these must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "crate::framework::constraints::list")]
    #[schema(value_type = Vec<crate::framework::constraints::ConstraintOrSelector>)]
    pub constraints: Vec<Constraint>,
    /// What ranks.
    #[serde(default)]
    pub prefer: Preference,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    use exclusive,
    /// The time after which an attempt is stopped, and counts as failed.
    use max_duration,
    use devices,
    use on_disconnect,
    use stop_grace,
    use signal,
    /// The cores of each task. With `mem` alone it is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = crate::capacity::resources::optional_cpu_schema)]
    pub cpus: Option<CpuCores>,
    /// The memory of each task, with a unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "8G")]
    pub mem: Option<Memory>,
    /// The GPUs of each task, or below 1 a share of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>)]
    pub gpus: Option<crate::capacity::devices::DeviceAmount>,
    /// As `max_duration`. It also takes the forms of Slurm: `90` is minutes, and `1:30` minutes and seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "1:30:00")]
    pub time: Option<TimeLimit>,
    /// The indexes of the tasks, in place of `tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "0-99,200")]
    pub array: Option<TaskIndexes>,
    /// No task starts before these jobs have succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after: Vec<JobId>,
    /// No task starts before these jobs have ended in any way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_any: Vec<JobId>,
    /// No task starts before these jobs have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_failure: Vec<JobId>,
    /// No task starts before at least one of these jobs has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_any_failure: Vec<JobId>,
    /// Whether it begins on hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold: bool,
    /// The batch stops when so many tasks have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub max_failures: Option<u32>,
    /// A folder that the job's queue has in the store. Each working directory begins as a copy of it.
    use dir_id,
    /// Patterns of the files that the store keeps of each attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<String>,
    /// As `results`, but an attempt succeeds only once the store has a match of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_results: Vec<String>,
    use chdir,
    use image,
    use use_entrypoint,
    /// The file to which standard output is appended. `%j` is the job and `%a` the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    /// The same for standard error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// One task for each of its lines or rows, in place of `tasks`. `array` chooses some of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<TaskTable>,
    /// As `after`, unless another condition names the job. Each task also gets the stored
    /// results of the succeeded tasks of these jobs, in `inputs/JOB/TASK/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub input_from: Vec<JobId>,
    /// No task starts before this date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub begin: Option<Timestamp>,
    /// The events to report to the operator's receiver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub notify: Vec<NotifyEvent>,
    /// An address that each notification passes on. The receiver decides whether to use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub mail_user: Option<String>,
    use env_files,
    use setup,
    /// Whether each task reads its standard input from `PUT /v1/jobs/{job_id}/processes/{id}/stdin`.
    /// Otherwise that input is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
    /// The text of the scripts that the command names, by their paths. The server only searches it for the
    /// variables of the table, and does not store it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scripts: BTreeMap<String, String>,
    /// Whether to accept a sweep whose table or command looks like a mistake.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
    /// Makes it a service, which keeps this many copies of the process running. Only `POST /v1/jobs` takes
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 10_000)]
    pub replicas: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = crate::workload::services::port_schema)]
    pub port: Option<Port>,
    /// The check that a replica must pass to get requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    /// Further queues that may read the endpoints of the service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>, max_items = 256)]
    pub visible_to: Vec<QueueName>,
    /// How the replicas are replaced; missing is one at a time, after 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrate: Option<Migrate>,
}
}

pub fn one() -> u32 {
    1
}

impl BatchRequest {
    /// Whether it has several tasks, also without a table.
    pub fn is_array(&self) -> bool {
        self.tasks > 1 || self.array.is_some()
    }

    /// One task in a default slot, without retries.
    pub fn new(launch: Launch) -> Self {
        Self {
            launch,
            tasks: 1,
            parallel: None,
            retries: 0,
            gang: false,
            files_id: None,
            profile: None,
            constraints: Vec::new(),
            prefer: Preference::default(),
            strategy: None,
            exclusive: false,
            max_duration: None,
            devices: Default::default(),
            on_disconnect: None,
            stop_grace: None,
            signal: None,
            cpus: None,
            mem: None,
            gpus: None,
            time: None,
            array: None,
            after: Vec::new(),
            after_any: Vec::new(),
            after_failure: Vec::new(),
            after_any_failure: Vec::new(),
            hold: false,
            max_failures: None,
            dir_id: None,
            results: Vec::new(),
            required_results: Vec::new(),
            chdir: None,
            image: None,
            use_entrypoint: false,
            stdout: None,
            stderr: None,
            table: None,
            input_from: Vec::new(),
            begin: None,
            notify: Vec::new(),
            mail_user: None,
            env_files: Default::default(),
            setup: None,
            stdin: false,
            scripts: BTreeMap::new(),
            confirmed: false,
            replicas: None,
            port: None,
            health: None,
            visible_to: Vec::new(),
            migrate: None,
        }
    }
}

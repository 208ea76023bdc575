//! The file that `submit --spec` reads: the members of a batch, its job and its input files. A pipeline has
//! one document for each stage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use slotkeeper_api::capacity::devices::{DeviceAmount, DeviceRequest};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::allocations::Preference;
use slotkeeper_api::framework::constraints::Constraint;
use slotkeeper_api::framework::requirements::Migrate;
use slotkeeper_api::ids::{JobId, Name, QueueName, StrategyName};
use slotkeeper_api::units::{CpuCores, DurationText};
use slotkeeper_api::workload::images::ImageName;
use slotkeeper_api::workload::job_options::{Memory, TaskIndexes, TimeLimit};
use slotkeeper_api::workload::launch::OnDisconnect;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::notifications::{NotifyEvent, UnknownEvent};
use slotkeeper_api::workload::services::{HealthCheck, Port};
use slotkeeper_api::workload::setup::Setup;
use slotkeeper_server::values;

use super::submission::Submission;
use super::submit::empty_request;
use super::table::TableOptions;
use super::timing::Timing;
use crate::failure::Failure;
use crate::values::source::Source;
use crate::values::{TypedAmounts, document};
use crate::workload::job_options::Command;
use crate::workload::new_job::NewJob;

/// It repeats the members of `BatchRequest`, because errors in a flattened struct have no line.
/// Lists and objects are options, because YAML reads a key without items as null.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The job's id, or the name of a pipeline's stage.
    name: Option<JobId>,
    /// The job's [queue](../operating/queues.md).
    queue: Option<QueueName>,
    /// The job's priority. Higher values go first.
    priority: Option<i32>,
    /// Input files, which appear in each working directory.
    files: Option<Vec<PathBuf>>,
    /// Whether [the queue's other users cannot read](../operating/security.md#ownership) the command's
    /// variables.
    #[serde(default)]
    private_env: bool,
    /// A folder to upload. Each working directory begins as a copy of it.
    dir: Option<PathBuf>,
    /// `{launcher: NAME, args: […], env: {…}}` chooses a launcher, in place of `command` and `env`.
    launch: Option<slotkeeper_api::Object<LaunchKeys>>,
    /// The program and its arguments, as a list.
    command: Option<Vec<String>>,
    /// The [container image](../guides/containers.md) in which the command runs.
    image: Option<String>,
    /// Whether the command goes to the image's `ENTRYPOINT`, as in Docker.
    #[serde(default)]
    use_entrypoint: bool,
    /// Environment variables.
    env: Option<Variables>,
    /// [Secret variables](../guides/batch.md#secrets), each with the file that has its value.
    #[serde(alias = "env_file")]
    env_files: Option<Variables>,
    #[serde(default = "slotkeeper_api::workload::batches::one")]
    tasks: u32,
    parallel: Option<u32>,
    #[serde(default)]
    retries: u32,
    #[serde(default)]
    gang: bool,
    /// The resources of each slot, such as `{cpu: 1, mem: 1G}`.
    profile: Option<TypedAmounts<Profile>>,
    /// Conditions on the worker, all of which must hold.
    constraints: Option<Constraints>,
    /// The workers or labels to try first.
    prefer: Option<Preference>,
    strategy: Option<StrategyName>,
    /// Whether the job has its workers to itself.
    #[serde(default)]
    exclusive: bool,
    /// The time after which an attempt is stopped, and counts as failed.
    max_duration: Option<DurationText>,
    /// The devices of each slot, by kind.
    devices: Option<Devices>,
    /// Whether the work keeps running while no server answers.
    on_disconnect: Option<OnDisconnect>,
    /// The time between SIGTERM and SIGKILL, up to the launcher's `stop_grace_max`.
    stop_grace: Option<DurationText>,
    /// A signal for the first process, before the time limit and at the notice of a preemption or drain.
    signal: Option<slotkeeper_api::workload::stop::StopSignal>,
    /// The cores of each task.
    cpus: Option<CpuCores>,
    /// The memory of each task, with a unit.
    mem: Option<Memory>,
    /// The GPUs of each task, or below 1 a share of one.
    gpus: Option<DeviceAmount>,
    /// As `max_duration`. It also takes the forms of Slurm: `90` is minutes.
    time: Option<TimeLimit>,
    array: Option<TaskIndexes>,
    /// A file with one task for each line.
    each_line: Option<PathBuf>,
    /// A CSV file with one task for each row.
    each_row: Option<PathBuf>,
    input_from: Option<Vec<JobId>>,
    after: Option<Vec<JobId>>,
    after_any: Option<Vec<JobId>>,
    after_failure: Option<Vec<JobId>>,
    after_any_failure: Option<Vec<JobId>>,
    #[serde(default)]
    hold: bool,
    max_failures: Option<u32>,
    /// Patterns of the files that the store keeps of each attempt.
    #[serde(alias = "result")]
    results: Option<Vec<String>>,
    /// As `results`, but an attempt succeeds only once the store has a match of each.
    #[serde(alias = "require_result")]
    required_results: Option<Vec<String>>,
    /// The directory in which the processes start.
    chdir: Option<String>,
    /// The file to which standard output is appended. `%j` is the job, and `%a` the task.
    stdout: Option<String>,
    /// The file to which standard error is appended.
    stderr: Option<String>,
    /// Makes the file a [schedule](../guides/schedules.md), and says when it runs.
    every: Option<String>,
    /// The time zone of the schedule.
    zone: Option<String>,
    /// No task starts before this time.
    begin: Option<String>,
    /// The events to [report](../guides/notifications.md), such as `[end, fail]`.
    notify: Option<Events>,
    /// Makes the file a [service](../guides/services.md) with this many replicas.
    replicas: Option<u32>,
    /// The port of each replica, a number or `auto`. The process finds it in `PORT`.
    port: Option<Port>,
    health: Option<HealthCheck>,
    visible_to: Option<Vec<QueueName>>,
    /// How the replicas of a service are replaced.
    migrate: Option<Migrate>,
    /// A [set-up step](../guides/batch.md#packages), which builds an environment once on each machine: a
    /// command, or `run` with `key` and `fresh`.
    setup: Option<SetupKeys>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LaunchKeys {
    launcher: Name,
    args: Option<Vec<String>>,
    env: Option<Variables>,
}

#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Constraints(
    #[serde(deserialize_with = "slotkeeper_api::framework::constraints::list")] Vec<Constraint>,
);

#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Devices(#[serde(deserialize_with = "slotkeeper_api::unique_map")] DeviceRequest);

#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Variables(#[serde(deserialize_with = "slotkeeper_api::unique_map")] BTreeMap<String, String>);

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a command, or `run: COMMAND` with at most `key: [FILE]` and `fresh: true`"
)]
enum SetupKeys {
    Command(String),
    Whole(Setup),
}

impl From<SetupKeys> for Setup {
    fn from(keys: SetupKeys) -> Self {
        match keys {
            SetupKeys::Command(run) => Self { run, ..Self::default() },
            SetupKeys::Whole(setup) => setup,
        }
    }
}

/// A list of events, or a text as `--notify` takes it.
#[derive(Default, Deserialize)]
#[serde(try_from = "ListOrText")]
struct Events(Vec<NotifyEvent>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected events such as `[end, fail]`")]
enum ListOrText {
    List(Vec<String>),
    Text(String),
}

impl TryFrom<ListOrText> for Events {
    type Error = UnknownEvent;

    fn try_from(given: ListOrText) -> Result<Self, UnknownEvent> {
        let text = match given {
            ListOrText::List(names) => names.join(","),
            ListOrText::Text(text) => text,
        };
        text.split_terminator(',').map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

/// A relative path starts at the file's folder.
fn input_path(folder: &Path, given: PathBuf) -> Result<PathBuf, String> {
    let beside = folder.join(&given);
    if beside.exists() { Ok(beside) } else { values::path(given).map(|path| folder.join(path)) }
}

/// Returns at least one.
pub(super) fn read(path: &Path) -> Result<Vec<Submission>, Failure> {
    let folder = path.parent().unwrap_or(Path::new(""));
    document::read_stages::<File>(path)?
        .into_iter()
        .map(|(file, source)| submission(file, source, folder))
        .collect()
}

fn env_files(given: Variables, folder: &Path, source: &Source) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let paths = given.0.into_iter().map(|(name, path)| Ok((name, input_path(folder, path.into())?)));
    paths.collect::<Result<_, String>>().map_err(|problem| source.invalid("env_files", &problem))
}

fn command(file: &mut File, source: &Source) -> Result<Command, Failure> {
    let image = file.image.as_deref().map(ImageName::normalized).transpose();
    let image = image.map_err(|problem| source.invalid("image", &problem))?;
    // An image has a command of its own.
    let words = file.command.take().or_else(|| (image.is_some() && file.launch.is_none()).then(Vec::new));
    let mut command = match (file.launch.take(), words, file.env.take()) {
        (Some(slotkeeper_api::Object(LaunchKeys { launcher, args, env })), None, None) => Command {
            launcher: Some(launcher),
            words: args.unwrap_or_default(),
            env: env.unwrap_or_default().0,
        },
        (None, Some(words), env) => Command { launcher: None, words, env: env.unwrap_or_default().0 },
        _ => {
            return Err(
                source.invalid("launch", "the file has either `launch`, or `command` and perhaps `env`")
            );
        }
    };
    LaunchTerms(&mut command.env).add_image(image);
    Ok(command)
}

fn submission(mut file: File, source: Source, folder: &Path) -> Result<Submission, Failure> {
    let files = file.files.take().into_iter().flatten().map(|given| input_path(folder, given));
    let files = files.collect::<Result<_, _>>().map_err(|problem| source.invalid("files", &problem))?;
    let path_of = |key, given: Option<PathBuf>| {
        given
            .map(|given| input_path(folder, given))
            .transpose()
            .map_err(|problem| source.invalid(key, &problem))
    };
    let dir = path_of("dir", file.dir.take())?;
    let table = TableOptions {
        each_line: path_of("each_line", file.each_line.take())?,
        each_row: path_of("each_row", file.each_row.take())?,
    };
    if table.each_line.is_some() && table.each_row.is_some() {
        return Err(source.invalid("each_row", "the file has either `each_line` or `each_row`"));
    }

    let job = NewJob {
        queue: file.queue.take(),
        priority: file.priority,
        name: None,
        private_env: file.private_env,
    };
    Ok(Submission {
        keeps_owner: false,
        id: file.name.take(),
        job,
        dir,
        files,
        env_files: env_files(file.env_files.take().unwrap_or_default(), folder, &source)?,
        table,
        command: command(&mut file, &source)?,
        timing: Timing { every: file.every.take(), zone: file.zone.take(), begin: file.begin.take() },
        request: request_of(file),
        source,
    })
}

fn request_of(file: File) -> slotkeeper_api::workload::batches::BatchRequest {
    let mut request = empty_request();
    request.tasks = file.tasks;
    request.parallel = file.parallel;
    request.retries = file.retries;
    request.gang = file.gang;
    request.profile = file.profile.map(|typed| typed.0);
    request.constraints = file.constraints.unwrap_or_default().0;
    request.prefer = file.prefer.unwrap_or_default();
    request.strategy = file.strategy;
    request.exclusive = file.exclusive;
    request.max_duration = file.max_duration;
    request.devices = file.devices.unwrap_or_default().0;
    request.on_disconnect = file.on_disconnect;
    request.stop_grace = file.stop_grace;
    request.signal = file.signal;
    request.cpus = file.cpus;
    request.mem = file.mem;
    request.gpus = file.gpus;
    request.time = file.time;
    request.array = file.array;
    request.hold = file.hold;
    request.use_entrypoint = file.use_entrypoint;
    request.max_failures = file.max_failures;
    request.chdir = file.chdir;
    request.stdout = file.stdout;
    request.stderr = file.stderr;
    request.after = file.after.unwrap_or_default();
    request.after_any = file.after_any.unwrap_or_default();
    request.after_failure = file.after_failure.unwrap_or_default();
    request.after_any_failure = file.after_any_failure.unwrap_or_default();
    request.required_results = file.required_results.unwrap_or_default();
    request.results = file.results.unwrap_or_default();
    request.notify = file.notify.unwrap_or_default().0;
    request.input_from = file.input_from.unwrap_or_default();
    request.replicas = file.replicas;
    request.port = file.port;
    request.health = file.health;
    request.visible_to = file.visible_to.unwrap_or_default();
    request.migrate = file.migrate;
    request.setup = file.setup.map(Setup::from);
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<Submission, String> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("job.yaml"), text).unwrap();
        read(&folder.path().join("job.yaml")).map(|mut all| all.remove(0)).map_err(|failure| failure.message)
    }

    #[test]
    fn a_profile_has_the_spellings_of_the_flag() {
        let meant = crate::values::profile("cpu=4,heap=8GiB,gpu=1").ok();
        for profile in [
            "{cpu: 4, heap: 8G, gpu: 1}",
            "cpu=4,mem=8G,gpu=1",
            "{cpu: '4', heap: '8G', extended_resources: {gpu: '1'}}",
            "{cpus: 4, memory: 8Gi, extended_resources: {gpu: 1}}",
            "{cpu_cores: 4000m, task_heap_memory: 8589934592, extended_resources: {gpu: 1}}",
        ] {
            let read = read_text(&format!("launch: {{launcher: sh}}\nprofile: {profile}")).unwrap();
            assert_eq!(read.request.profile, meant, "{profile}");
        }
    }

    #[test]
    fn a_key_without_items_is_empty_and_a_path_may_start_at_home() {
        let empty =
            "files:\nconstraints:\ndevices:\nprefer:\nprofile:\nlaunch:\n  launcher: sh\n  args:\n  env:\n";
        assert_eq!(read_text(empty).unwrap().request, read_text("launch: {launcher: sh}").unwrap().request);
        let at_home = read_text("launch: {launcher: sh}\nfiles: [~/x]").unwrap();
        assert_eq!(at_home.files, [std::env::home_dir().unwrap().join("x")]);
    }

    #[test]
    fn a_quoted_number_is_a_number() {
        let plain = "command: [date]\ntasks: <2>\ngpus: <0.5>\ndevices: {fpga: <1>}\nhold: <true>";
        let request = |quote| read_text(&plain.replace(['<', '>'], quote)).unwrap().request;
        assert_eq!(request("'"), request(""));
    }

    #[test]
    fn events_are_a_list_or_the_text_of_the_flag() {
        for events in ["[end, fail]", "END,FAIL", "end, fail"] {
            let read = read_text(&format!("command: [date]\nnotify: {events}")).unwrap();
            assert_eq!(read.request.notify, [NotifyEvent::End, NotifyEvent::Fail], "{events}");
        }
    }

    #[test]
    fn a_mistake_is_refused_with_its_cause() {
        for (line, cause) in [
            ("profile: {mem: 8000}", "add a unit"),
            ("profile: {heap: 1G, memory: 2G}", "comes twice"),
            ("profile: {heep: 1G}", "misspelling"),
            ("tasks:\u{a0}2", "line 2 has a no-break"),
            ("files: [$HOME/x]", "only a shell expands"),
            ("notify: failure", "`begin`, `end` or `fail`"),
            ("every: */15 * * * *", "needs quotes"),
        ] {
            let problem = read_text(&format!("launch: {{launcher: sh}}\n{line}\n")).err().unwrap();
            assert!(problem.contains("line 2") && problem.contains(cause), "{line}: {problem}");
        }
    }
}

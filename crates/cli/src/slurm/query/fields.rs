//! The values that `squeue`, `sacct` and `scontrol` show of a row.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use slotkeeper_api::workload::batch_usage::TaskSize;
use slotkeeper_api::workload::listings::BatchField;
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::description::{Description, Variables};
use slotkeeper_slurm_daemon::node::head::file_name;
use slotkeeper_slurm_daemon::protocol::Status;
use slotkeeper_slurm_daemon::{hostlist, text};

use super::jobs::{Row, State};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::slurm) enum Field {
    Id,
    RawId,
    ArrayJob,
    ArrayTask,
    Name,
    User,
    Partition,
    Priority,
    State,
    ShortState,
    Reason,
    NodesOrReason,
    Dependency,
    Exit,
    Restarts,
    NodeList,
    FirstNode,
    Nodes,
    Tasks,
    Cpus,
    CpusPerTask,
    Memory,
    Gpus,
    Resources,
    PeakMemory,
    UsedCpu,
    Submit,
    Start,
    End,
    Elapsed,
    ElapsedSeconds,
    CpuTime,
    CpuSeconds,
    Limit,
    Left,
    Command,
    Comment,
    WorkDir,
    Stdout,
    Stderr,
    Stdin,
    LimitMinutes,
    Waited,
    WaitedSeconds,
    DerivedExit,
    /// These two are wait statuses.
    RawExit,
    RawDerivedExit,
    HasScript,
    Requeues,
    /// What `id` prints with this option for the job's user.
    Identity(&'static str),
    /// An option of the job, or a default.
    Option(&'static str, &'static str),
    Fixed(&'static str),
}

impl Field {
    /// The members of a listed batch that its value needs, beside those that every row needs.
    pub(super) fn sources(self) -> &'static [BatchField] {
        match self {
            Self::Name => &[BatchField::Name],
            Self::User | Self::Identity(_) => &[BatchField::Owner],
            Self::Reason | Self::NodesOrReason | Self::Dependency => &[BatchField::Dependencies],
            Self::Cpus | Self::CpuTime | Self::CpuSeconds => &[BatchField::CpuMillis],
            Self::Memory => &[BatchField::MemoryBytes],
            Self::Resources => &[BatchField::CpuMillis, BatchField::MemoryBytes, BatchField::Args],
            Self::Submit | Self::Waited | Self::WaitedSeconds => &[BatchField::SubmittedAt],
            Self::End | Self::Limit | Self::LimitMinutes | Self::Left => &[BatchField::MaxDuration],
            Self::Stdout | Self::Stderr | Self::Stdin => &[BatchField::Args, BatchField::Name],
            Self::Tasks
            | Self::CpusPerTask
            | Self::Gpus
            | Self::Command
            | Self::Comment
            | Self::WorkDir
            | Self::HasScript
            | Self::Requeues
            | Self::Option(..) => &[BatchField::Args],
            Self::Id
            | Self::RawId
            | Self::ArrayJob
            | Self::ArrayTask
            | Self::Partition
            | Self::Priority
            | Self::State
            | Self::ShortState
            | Self::Exit
            | Self::DerivedExit
            | Self::RawExit
            | Self::RawDerivedExit
            | Self::Restarts
            | Self::NodeList
            | Self::FirstNode
            | Self::Nodes
            | Self::PeakMemory
            | Self::UsedCpu
            | Self::Start
            | Self::Elapsed
            | Self::ElapsedSeconds
            | Self::Fixed(_) => &[],
        }
    }
}

/// How a command spells times, and what it has no value for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::slurm) enum Style {
    Squeue,
    Sacct,
    Scontrol,
}

/// Asks once for each user. `N/A` if this machine does not know the user.
fn identity(option: &'static str, user: &str) -> String {
    thread_local!(static KNOWN: RefCell<BTreeMap<(&'static str, String), String>> = RefCell::default());
    let ask = || match Command::new("id").args([option, "--", user]).output() {
        Ok(output) if output.status.success() => printable(String::from_utf8_lossy(&output.stdout).trim()),
        _ => "N/A".to_owned(),
    };
    KNOWN.with_borrow_mut(|known| known.entry((option, user.to_owned())).or_insert_with(ask).clone())
}

/// Converts a size such as `2G` for `--units` and `--noconvert`. Another text stays.
pub(super) fn in_unit(size: String, unit: char) -> String {
    let bytes_of = |unit| "KMGTP".find(unit).map(|power| 1024_u64 << (10 * power));
    let bytes = || {
        size.get(..size.len().checked_sub(1)?)?
            .parse::<u64>()
            .ok()?
            .checked_mul(bytes_of(size.chars().last()?)?)
    };
    match bytes().zip(bytes_of(unit)) {
        Some((bytes, each)) if bytes.is_multiple_of(each) => format!("{}{unit}", bytes / each),
        Some((bytes, each)) => format!("{:.2}{unit}", bytes as f64 / each as f64),
        None => size,
    }
}

impl Row {
    pub(super) fn start(&self) -> Option<u64> {
        self.attempt.as_ref().map(|own| own.started_at.unix_ms / 1000)
    }

    pub(super) fn end(&self) -> Option<u64> {
        let end = self.attempt.as_ref().and_then(|own| own.ended_at).or(self.job.listed.ended_at);
        end.filter(|_| self.state.has_ended()).map(|end| end.unix_ms / 1000)
    }

    fn elapsed(&self) -> u64 {
        self.start().map_or(0, |start| self.end().unwrap_or_else(text::now).saturating_sub(start))
    }

    fn waited(&self) -> u64 {
        let until = self.start().or(self.end()).unwrap_or_else(text::now);
        until.saturating_sub(self.job.listed.submitted_at.unix_ms / 1000)
    }

    fn status(&self, field: Field) -> String {
        let (code, signal) = match field {
            Field::Exit | Field::RawExit => self.exit(),
            _ => match self.steps() {
                Some(steps) => steps.worst.map_or((0, 0), Status::code_and_signal),
                None => return String::new(),
            },
        };
        match field {
            Field::Exit | Field::DerivedExit => format!("{code}:{signal}"),
            _ => (code << 8 | signal).to_string(),
        }
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.job.description.as_ref()?.options.get(name).map(String::as_str)
    }

    /// What the attempt had, which `jobs retry` may have changed.
    fn granted(&self) -> Option<&TaskSize> {
        self.attempt.as_ref()?.granted.as_ref()
    }

    fn limit(&self) -> Option<u64> {
        let limit = self.granted().and_then(|size| size.max_duration).or(self.job.listed.max_duration);
        limit.map(|limit| limit.ms / 1000)
    }

    /// A first attempt can have got more than it requested, such as a default slot or a whole machine.
    fn memory_bytes(&self) -> u64 {
        match self.granted() {
            Some(size) if self.is_retry() => size.memory_bytes,
            _ => self.job.listed.memory_bytes,
        }
    }

    fn is_retry(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.attempt > 1)
    }

    fn nodes(&self) -> u64 {
        if self.job.listed.gang { self.job.listed.progress.tasks.into() } else { 1 }
    }

    fn cpus(&self) -> u64 {
        let retried = self.granted().filter(|_| self.is_retry()).map(|size| size.cpu_millis);
        retried.unwrap_or(self.job.listed.cpu_millis).div_ceil(1000).max(1) * self.nodes()
    }

    fn array_tasks(&self) -> String {
        let listed = &self.job.listed;
        let is_throttled = listed.parallel < listed.progress.tasks && self.tasks.len() > 1;
        let throttle = if is_throttled { format!("%{}", listed.parallel) } else { String::new() };
        text::ranges(&self.tasks) + &throttle
    }

    fn raw_id(&self) -> String {
        let listed = &self.job.listed;
        match self.tasks[..] {
            [only] => text::task_id(listed.job_id.as_str(), only, listed.progress.tasks as usize),
            _ => listed.job_id.to_string(),
        }
    }

    fn reason(&self) -> &'static str {
        let listed = &self.job.listed;
        let is_blocked = listed.dependencies.iter().any(|other| other.state == "blocked");
        match (self.state, listed.progress.waits_for.as_deref()) {
            (State::Pending, Some("hold")) => "JobHeldUser",
            (State::Pending, Some("begin")) => "BeginTime",
            (State::Pending, Some(_)) if is_blocked => "DependencyNeverSatisfied",
            (State::Pending, Some(_)) => "Dependency",
            (State::Pending, None) if listed.progress.running >= listed.parallel => "JobArrayTaskLimit",
            (State::Pending, None) => "Resources",
            (State::Failed, _) => "NonZeroExitCode",
            (State::Timeout, _) => "TimeLimit",
            (State::OutOfMemory, _) => "OutOfMemory",
            _ => "None",
        }
    }

    fn dependency(&self) -> String {
        let open = self.job.listed.dependencies.iter().filter(|other| other.state != "met");
        let describe = |other: &slotkeeper_api::workload::batch_controls::BatchDependency| {
            let kind = match other.condition.as_str() {
                "after" => "afterok",
                "after_any" => "afterany",
                _ => "afternotok",
            };
            format!(
                "{kind}:{}({})",
                other.job_id,
                if other.state == "pending" { "unfulfilled" } else { "failed" }
            )
        };
        open.map(describe).collect::<Vec<_>>().join(",")
    }

    fn resources(&self, gpus_per_node: u32) -> String {
        let mebibytes = (self.memory_bytes() >> 20) * self.nodes();
        let gpus = u64::from(gpus_per_node) * self.nodes();
        let parts = [
            Some(format!("cpu={}", self.cpus())),
            (gpus > 0).then(|| format!("gres/gpu={gpus}")),
            (mebibytes > 0).then(|| format!("mem={}", text::memory_text(mebibytes))),
            Some(format!("node={}", self.nodes())),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(",")
    }

    fn output_file(&self, own: &Description, pattern: &str) -> String {
        let mut variables = Variables::default();
        variables.set("SLURM_JOB_ID", self.raw_id());
        variables.set("SLURM_JOB_NAME", self.job.listed.name.as_deref().unwrap_or_default());
        variables.set("SLURM_JOB_USER", &own.user);
        ["SLURM_PROCID", "SLURM_NODEID"].iter().for_each(|name| variables.set(name, 0));
        self.machines.iter().take(1).for_each(|first| variables.set("SLURMD_NODENAME", first));
        if let (true, [only]) = (self.job.is_array(), &self.tasks[..]) {
            variables.set("SLURM_ARRAY_JOB_ID", &self.job.listed.job_id);
            variables.set("SLURM_ARRAY_TASK_ID", only);
        }
        let path = Path::new(&own.chdir).join(file_name(pattern, &variables, None));
        if pattern.is_empty() { String::new() } else { path.display().to_string() }
    }

    fn time(&self, field: Field, style: Style) -> String {
        let duration = |seconds| text::duration_text(seconds, style == Style::Squeue);
        let unknown = if style == Style::Squeue { "N/A" } else { "Unknown" };
        let date = |seconds: Option<u64>| seconds.map_or_else(|| unknown.to_owned(), text::date_text);
        let limit_at = self.attempt.as_ref().and_then(|own| own.time_limit_at).map(|at| at.unix_ms / 1000);
        let expected_end = || {
            let end = limit_at.or_else(|| Some(self.start().or(self.expected_start)? + self.limit()?));
            end.filter(|_| style != Style::Sacct)
        };
        let limited =
            |used| self.limit().map_or("UNLIMITED".to_owned(), |limit| duration(limit.saturating_sub(used)));
        match field {
            Field::Submit => date(Some(self.job.listed.submitted_at.unix_ms / 1000)),
            Field::Start => date(self.start().or(self.expected_start)),
            Field::End => date(self.end().or_else(expected_end)),
            Field::Elapsed => duration(self.elapsed()),
            Field::CpuTime => duration(self.elapsed() * self.cpus()),
            Field::UsedCpu => match self.cpu_ms {
                Some(ms @ 1..3_600_000) => {
                    format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1000 % 60, ms % 1000)
                }
                ms => ms.map(|ms| duration(ms / 1000)).unwrap_or_default(),
            },
            Field::Waited => duration(self.waited()),
            Field::Left => match limit_at {
                Some(end) => duration(end.saturating_sub(text::now())),
                None => limited(self.elapsed()),
            },
            _ => limited(0),
        }
    }

    fn given(&self, field: Field) -> Option<String> {
        let own = self.job.description.as_ref()?;
        match field {
            Field::Tasks => Some(own.tasks.to_string()),
            Field::CpusPerTask => Some(own.cpus_per_task.to_string()),
            Field::Command => own.script.clone(),
            Field::Comment => own.comment.clone(),
            Field::WorkDir => Some(own.chdir.clone()),
            Field::Stderr => Some(self.output_file(own, own.stderr.as_ref().unwrap_or(&own.stdout))),
            Field::Stdout => Some(self.output_file(own, &own.stdout)),
            Field::Stdin => Some(self.output_file(own, own.stdin.as_deref().unwrap_or("/dev/null"))),
            Field::HasScript => Some(u8::from(own.script.is_some()).to_string()),
            Field::Requeues => Some(u8::from(!own.runs_once).to_string()),
            _ => None,
        }
    }

    pub(in crate::slurm) fn value(&self, field: Field, style: Style) -> String {
        let listed = &self.job.listed;
        let id = &listed.job_id;
        let or_null =
            |text: String| if text.is_empty() && style != Style::Sacct { "(null)".to_owned() } else { text };
        let gpus = self.job.description.as_ref().map_or(0, |own| own.gpus_per_node);
        match field {
            Field::Id if !self.job.is_array() => id.to_string(),
            Field::Id if self.tasks.len() == 1 => format!("{id}_{}", self.tasks[0]),
            Field::Id => format!("{id}_[{}]", self.array_tasks()),
            Field::RawId => self.raw_id(),
            Field::ArrayJob => id.to_string(),
            Field::ArrayTask if self.job.is_array() => self.array_tasks(),
            Field::ArrayTask => "N/A".to_owned(),
            Field::Name => printable(listed.name.as_deref().unwrap_or(id.as_str())),
            Field::User => printable(self.job.user()),
            Field::Partition => listed.queue.to_string(),
            Field::Priority => listed.priority.to_string(),
            Field::State => self.state.names().1.to_owned(),
            Field::ShortState => self.state.names().0.to_owned(),
            Field::Reason => self.reason().to_owned(),
            Field::NodesOrReason if self.state == State::Pending || self.reason() != "None" => {
                format!("({})", self.reason())
            }
            Field::NodeList if self.machines.is_empty() && style == Style::Sacct => {
                "None assigned".to_owned()
            }
            Field::NodeList | Field::NodesOrReason => hostlist::compress(&self.machines),
            Field::FirstNode => self.machines.first().map_or("n/a", String::as_str).to_owned(),
            Field::Dependency => or_null(self.dependency()),
            Field::Exit | Field::RawExit | Field::DerivedExit | Field::RawDerivedExit => self.status(field),
            Field::LimitMinutes => {
                self.limit().map_or("UNLIMITED".to_owned(), |limit| (limit / 60).to_string())
            }
            Field::WaitedSeconds => self.waited().to_string(),
            Field::Identity(option) => identity(option, self.job.user()),
            Field::Option(name, default) => self.option(name).map_or(default.to_owned(), printable),
            Field::Restarts => {
                self.attempt.as_ref().map_or(0, |own| own.attempt.saturating_sub(1)).to_string()
            }
            Field::Nodes => self.nodes().to_string(),
            Field::Cpus => self.cpus().to_string(),
            Field::Memory if self.memory_bytes() == 0 => "0".to_owned(),
            Field::Memory => text::memory_text(self.memory_bytes() >> 20),
            Field::Gpus if gpus == 0 => "N/A".to_owned(),
            Field::Gpus => format!("gres:gpu:{gpus}"),
            Field::Resources => self.resources(gpus),
            Field::PeakMemory => {
                let peak = self.attempt.as_ref().and_then(|own| own.memory_peak_bytes);
                peak.map(|bytes| format!("{}K", bytes >> 10)).unwrap_or_default()
            }
            Field::ElapsedSeconds => self.elapsed().to_string(),
            Field::CpuSeconds => (self.elapsed() * self.cpus()).to_string(),
            Field::Submit
            | Field::Start
            | Field::End
            | Field::Elapsed
            | Field::CpuTime
            | Field::UsedCpu
            | Field::Limit
            | Field::Waited
            | Field::Left => self.time(field, style),
            Field::Fixed(text) => text.to_owned(),
            _ => or_null(
                self.given(field)
                    .filter(|text| !text.is_empty())
                    .as_deref()
                    .map(printable)
                    .unwrap_or_default(),
            ),
        }
    }
}

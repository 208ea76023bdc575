//! The file that `flink apply` reads, checked and turned into the options of `flink up` and a policy.

mod keys;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use slotkeeper_api::units::{DurationText, MemorySize};
use slotkeeper_api::workload::images::ImageName;

use self::keys::{ClaimMode, File, Scaling};
use super::artifact::{Artifact, Kind};
use super::cluster::ClusterName;
use super::options::{self, Up};
use super::placement::Placement;
use super::private_files::PrivateFiles;
use super::specification::{Autoscale, Mode, Policy, option_of};
use super::tree::{BadOption, Tree};
use crate::failure::Failure;
use crate::values::document;
use crate::values::source::Source;

const MINUTE_MS: u64 = 60_000;
const DURATION_MS_MAX: u64 = 365 * 24 * 60 * MINUTE_MS;
/// Flink's own limit.
const PARALLELISM: RangeInclusive<u32> = 1..=32_768;
const SCHEDULER: &str = "jobmanager.scheduler";

/// Flink options that would break an upgrade, each with what to use instead.
const RESERVED: [(&str, &str); 13] = [
    ("slotkeeper.application.dir", "`files`"),
    ("slotkeeper.application.files", "`files`"),
    ("slotkeeper.application.env-files", "`env_files`"),
    ("slotkeeper.image", "`image`"),
    ("execution.state-recovery.path", "`from_savepoint`, or `--from`"),
    ("execution.savepoint.path", "`from_savepoint`, or `--from`"),
    ("execution.state-recovery.claim-mode", "`claim_mode`"),
    ("execution.savepoint-restore-mode", "`claim_mode`"),
    ("execution.shutdown-on-application-finish", "nothing: `flink get` shows how it ended"),
    ("high-availability.storageDir", "`storage_dir`"),
    ("slotkeeper.application.claim-mode", "`claim_mode`"),
    ("slotkeeper.managed", "nothing"),
    ("slotkeeper.spare", "nothing"),
];

/// A key whose last entry was commented out has the value null.
pub(super) fn texts<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Texts(#[serde(deserialize_with = "slotkeeper_api::unique_map")] BTreeMap<String, String>);
    Ok(Option::<Texts>::deserialize(deserializer)?.map(|texts| texts.0).unwrap_or_default())
}

fn with_hint(failure: Failure) -> Failure {
    if failure.message.contains("`apiVersion`") {
        failure.with_hint("`slotkeeper flink convert FILE` prints this file for a FlinkDeployment")
    } else {
        failure
    }
}

/// Whether `config` may not have this option.
pub(super) fn is_reserved(key: &str) -> bool {
    RESERVED.iter().chain(&options::RESERVED).any(|(own, _)| *own == key)
}

/// What a file asks for.
pub(super) struct Wanted {
    pub(super) up: Up,
    pub(super) policy: Policy,
    /// `None` leaves that to the verbs.
    pub(super) suspended: Option<bool>,
    /// The local files, which the options name by their copies.
    pub(super) artifacts: Vec<Artifact>,
    pub(super) private: PrivateFiles,
    pub(super) placement: Option<Placement>,
    pub(super) source: Source,
}

/// A field, and what is wrong with it.
pub(super) struct Invalid(String, String);

pub(super) fn invalid(field: &str, problem: impl Into<String>) -> Invalid {
    Invalid(field.to_owned(), problem.into())
}

fn within<T>(field: &str, value: Option<T>, range: RangeInclusive<T>) -> Result<Option<T>, Invalid>
where
    T: PartialOrd + std::fmt::Display,
{
    if value.as_ref().is_none_or(|value| range.contains(value)) {
        return Ok(value);
    }
    Err(invalid(field, format!("must be between {} and {}", range.start(), range.end())))
}

fn memory(field: &str, value: Option<MemorySize>) -> Result<Option<MemorySize>, Invalid> {
    match value {
        Some(size) if size.bytes < 1 << 20 => Err(invalid(field, "too small; give a unit, as in `2048MiB`")),
        _ => Ok(value),
    }
}

fn millis(field: &str, value: Option<DurationText>, least_ms: u64) -> Result<Option<u64>, Invalid> {
    let range = DurationText { ms: least_ms }..=DurationText { ms: DURATION_MS_MAX };
    Ok(within(field, value, range)?.map(|duration| duration.ms))
}

/// `storage_dir` takes the place of the file's. Nothing is written.
pub(super) fn read(path: &Path, storage_dir: Option<&str>) -> Result<Wanted, Failure> {
    let (mut file, source) = document::read_with_source::<File>(path).map_err(with_hint)?;
    file.storage_dir = storage_dir.map(str::to_owned).or(file.storage_dir);
    let top = Tree::Map(BTreeMap::from([("config".to_owned(), file.config)]));
    file.config = top.with_written_text(source.text()).take("config");
    let folder = path.parent().unwrap_or(Path::new("")).to_owned();
    let mut reader = Reader { file: &file, folder, artifacts: Vec::new(), private: PrivateFiles::default() };
    match reader.up().and_then(|up| Ok((up, reader.policy()?))) {
        Ok((up, policy)) => Ok(Wanted {
            up,
            policy,
            suspended: file.suspended,
            artifacts: reader.artifacts,
            private: reader.private,
            placement: file.placement.clone(),
            source,
        }),
        Err(Invalid(field, problem)) => Err(source.invalid(&field, &problem)),
    }
}

struct Reader<'a> {
    file: &'a File,
    folder: PathBuf,
    artifacts: Vec<Artifact>,
    private: PrivateFiles,
}

impl Reader<'_> {
    fn up(&mut self) -> Result<Up, Invalid> {
        let file = self.file;
        let mut up = Up::named(ClusterName::parse(&file.name).map_err(|problem| invalid("name", problem))?);
        up.storage_dir = self.storage_dir()?;
        up.jobmanagers = within("jobmanagers", file.jobmanagers, 1..=2)?.unwrap_or(up.jobmanagers);
        up.jobmanager_memory =
            memory("jobmanager_memory", file.jobmanager_memory)?.unwrap_or(up.jobmanager_memory);
        up.jobmanager_cpu = file.jobmanager_cpu.unwrap_or(up.jobmanager_cpu);
        up.taskmanager_memory = memory("taskmanager_memory", file.taskmanager_memory)?;
        up.slots = within("slots", file.slots, 1..=1024)?;
        up.spare_taskmanagers =
            within("spare_taskmanagers", file.spare_taskmanagers, 0..=options::SPARES_MAX)?.unwrap_or(0);
        if let Some(placement) = &file.placement {
            up.jobmanager_constraints = placement.jobmanager_constraints()?;
        }

        up.priority = within("priority", file.priority, i32::MIN..=i32::MAX - 1)?.unwrap_or(up.priority);
        let keep_for = within("keep_for", file.keep_for, DurationText::default()..=options::KEEP_FOR_MAX)?;
        up.keep_for = keep_for.unwrap_or(up.keep_for);
        up.tls = file.tls;
        up.queue.clone_from(&file.queue);
        up.launcher.clone_from(&file.launcher);
        if file.flink_version.as_ref().is_some_and(|version| version.split('.').count() < 3) {
            return Err(invalid("flink_version", "give the full version, such as 2.4.0"));
        }
        up.flink_version.clone_from(&file.flink_version);
        if file.image.is_some() && file.flink_version.is_some() {
            return Err(invalid(
                "flink_version",
                "the `image` has its own version of Flink; remove this key",
            ));
        }
        let image = file.image.as_deref().map(ImageName::normalized).transpose();
        up.image = image.map_err(|problem| invalid("image", problem))?;
        up.arguments = file.args.clone().unwrap_or_default();
        up.options = self.options()?.iter().map(|(key, value)| format!("{key}={value}")).collect();
        Ok(up)
    }

    fn options(&mut self) -> Result<BTreeMap<String, String>, Invalid> {
        let file = self.file;
        let mut fields = self.program()?;
        self.read_private_files()?;
        fields.extend(self.private.fields());
        let parallelism = within("parallelism", file.parallelism, PARALLELISM)?;
        fields.extend(parallelism.map(|count| ("parallelism", count.to_string())));
        fields
            .extend(file.claim_mode.and_then(ClaimMode::option).map(|mode| ("claim_mode", mode.to_owned())));
        if let Some(placement) = &file.placement {
            fields.extend(placement.fields()?);
        }

        let mut all = file.config.options().map_err(|BadOption(key, problem)| {
            invalid(format!("config.{key}").trim_end_matches('.'), problem)
        })?;
        let sizes = [
            file.slots.map(|_| "slots"),
            file.taskmanager_memory.map(|_| "taskmanager_memory"),
            file.spare_taskmanagers.map(|_| "spare_taskmanagers"),
        ];
        for (key, value) in &all {
            let refused = |problem: String| invalid(&format!("config.{key}"), problem);
            let mut given = fields.keys().chain(sizes.iter().flatten());
            if let Some(field) = given.find(|field| option_of(field) == key) {
                return Err(refused(format!("`{field}` sets this option too; keep one of them")));
            }
            if let Some((_, instead)) = RESERVED.iter().chain(&options::RESERVED).find(|(own, _)| own == key)
            {
                let instead =
                    if instead.starts_with("`--") { as_key(instead) } else { (*instead).to_owned() };
                return Err(refused(format!("Slotkeeper sets this option itself; use {instead}")));
            }
            if key.is_empty() || key.contains(|c: char| c == '=' || c.is_whitespace()) || value.contains('\0')
            {
                return Err(refused("write an option as `key: value`".to_owned()));
            }
        }
        all.extend(fields.into_iter().map(|(field, value)| (option_of(field).to_owned(), value)));
        for (name, value) in &file.env {
            super::unsupported::check_variable(name)
                .map_err(|problem| invalid(&format!("env.{name}"), problem))?;
            for role in ["master", "taskmanager"] {
                all.entry(format!("containerized.{role}.env.{name}")).or_insert_with(|| value.clone());
            }
        }
        if file.autoscale.as_ref().is_some_and(|scaling| scaling.mode == Mode::On) {
            let scheduler = all.entry(SCHEDULER.to_owned()).or_insert_with(|| "adaptive".to_owned());
            if !scheduler.eq_ignore_ascii_case("adaptive") {
                return Err(invalid(
                    &format!("config.{SCHEDULER}"),
                    "`autoscale` needs the value `adaptive`",
                ));
            }
        }
        Ok(all)
    }

    fn read_private_files(&mut self) -> Result<(), Invalid> {
        let file = self.file;
        for (index, given) in file.files.iter().flatten().enumerate() {
            let added = self.private.add(&self.folder, given);
            added.map_err(|problem| invalid(&format!("files[{index}]"), problem))?;
        }

        for (name, given) in &file.env_files {
            let field = format!("env_files.{name}");
            if file.env.contains_key(name) {
                return Err(invalid(&field, "`env` sets this variable too; keep one of them"));
            }
            self.private
                .add_variable(name, &self.folder, given)
                .map_err(|problem| invalid(&field, problem))?;
        }
        Ok(())
    }

    /// The values of the fields that say what runs.
    fn program(&mut self) -> Result<BTreeMap<&'static str, String>, Invalid> {
        let (file, mut fields) = (self.file, BTreeMap::new());
        for (field, given) in [("jar", &file.jar), ("python", &file.python), ("sql", &file.sql)] {
            match given {
                Some(_) if !fields.is_empty() => {
                    return Err(invalid(field, "give only one of `jar`, `python` and `sql`"));
                }
                Some(given) => {
                    let kind = if field == "jar" { Kind::Jar } else { Kind::Script };
                    fields.insert(field, self.artifact(field, given, kind)?);
                }
                None => {}
            }
        }
        if fields.is_empty() {
            return Err(invalid("jar", "missing; give one of `jar`, `python` and `sql`"));
        }
        if file.class.is_some() && file.jar.is_none() {
            return Err(invalid("class", "only a `jar` has a main class"));
        }
        fields.extend(file.class.clone().map(|class| ("class", class)));
        if file.sql.is_some() && file.args.as_ref().is_some_and(|args| !args.is_empty()) {
            return Err(invalid(
                "args",
                "an SQL file takes no arguments; use `env`, and `${env:NAME}` in it",
            ));
        }
        if file.python_files.is_some() && file.python.is_none() {
            return Err(invalid("python_files", "only a `python` program has further Python files"));
        }
        let modules = self.artifacts("python_files", file.python_files.as_deref(), Kind::Modules)?;
        if modules.iter().any(|path| path.contains(',')) {
            return Err(invalid("python_files", "Flink cannot read a path with a comma"));
        }
        fields.extend((!modules.is_empty()).then(|| ("python_files", modules.join(","))));
        let jars = self.artifacts("jars", file.jars.as_deref(), Kind::Jar)?;
        fields.extend((!jars.is_empty()).then(|| ("jars", serde_json::json!(jars).to_string())));
        Ok(fields)
    }

    fn artifacts(
        &mut self,
        field: &str,
        given: Option<&[String]>,
        kind: Kind,
    ) -> Result<Vec<String>, Invalid> {
        let given = given.unwrap_or_default().iter().enumerate();
        given.map(|(index, one)| self.artifact(&format!("{field}[{index}]"), one, kind)).collect()
    }

    fn artifact(&mut self, field: &str, given: &str, kind: Kind) -> Result<String, Invalid> {
        if options::is_uri(given) {
            return Ok(given.to_owned());
        }
        let artifact = Artifact::plan(field, &self.folder.join(given), self.storage_dir()?.as_deref(), kind);
        let artifact = artifact.map_err(|problem| invalid(field, problem))?;
        let copy = format!("{}{}", super::upload::FOLDER, artifact.copy.display());
        self.artifacts.push(artifact);
        Ok(copy)
    }

    fn storage_dir(&self) -> Result<Option<String>, Invalid> {
        self.location("storage_dir", self.file.storage_dir.as_deref())
    }

    fn location(&self, field: &str, given: Option<&str>) -> Result<Option<String>, Invalid> {
        let Some(given) = given else { return Ok(None) };
        if given.trim().is_empty() || given.starts_with(['~', '$']) {
            return Err(invalid(field, "give a path or a URI; `~` and variables are not expanded"));
        }
        if options::is_uri(given) {
            return Ok(Some(given.trim_end_matches('/').to_owned()));
        }
        // The same file must give the same text, from whichever directory it is applied.
        let folder =
            self.folder.join(".").canonicalize().map_err(|error| invalid(field, error.to_string()))?;
        Ok(Some(folder.join(given).components().collect::<PathBuf>().display().to_string()))
    }

    fn policy(&self) -> Result<Policy, Invalid> {
        let (file, default) = (self.file, Policy::default());
        let savepoints = file.savepoints.unwrap_or_default();
        let restart = file.restart.unwrap_or_default();
        Ok(Policy {
            upgrade: file.upgrade.unwrap_or(default.upgrade),
            commit: file.commit.unwrap_or(default.commit),
            copies_state: matches!(file.claim_mode, Some(ClaimMode::NoClaim)),
            from_savepoint: self.location("from_savepoint", file.from_savepoint.as_deref())?,
            stable_after_ms: millis("stable_after", file.stable_after, 0)?.unwrap_or(default.stable_after_ms),
            start_timeout_ms: millis("start_timeout", file.start_timeout, 1000)?
                .unwrap_or(default.start_timeout_ms),
            savepoint_every_ms: millis("savepoints.every", savepoints.every, 1000)?.unwrap_or(0),
            savepoints_kept: within("savepoints.keep", savepoints.keep, 1..=1000)?
                .unwrap_or(default.savepoints_kept),
            savepoint_format: savepoints.format.unwrap_or(default.savepoint_format),
            chooses_format: savepoints.format.is_none(),
            heals: restart.failed.unwrap_or(true),
            restart_failed: restart.failed,
            notifies_failure: file.notify.as_ref().is_some_and(|events| !events.is_empty()),
            stalled_after_ms: millis("restart.stalled_after", restart.stalled_after, 1000)?.unwrap_or(0),
            checkpoint_max_age_ms: millis("checkpoint_max_age", file.checkpoint_max_age, 1000)?.unwrap_or(0),
            keep_state_for_ms: millis("keep_state_for", file.keep_state_for, 1000)?
                .unwrap_or(default.keep_state_for_ms),
            autoscale: file.autoscale.as_ref().map(Scaling::checked).transpose()?,
        })
    }
}

impl Scaling {
    fn checked(&self) -> Result<Autoscale, Invalid> {
        let min = within("autoscale.min", self.min, PARALLELISM)?.unwrap_or(1);
        let scale_down_after = millis("autoscale.scale_down_after", self.scale_down_after, 0)?;
        let exclude = self.exclude.clone().unwrap_or_default();
        if exclude.iter().any(|entry| entry.trim().is_empty()) {
            return Err(invalid("autoscale.exclude", "give a vertex's id, or a part of its name"));
        }
        Ok(Autoscale {
            exclude,
            mode: self.mode,
            min,
            max: within("autoscale.max", self.max, min..=*PARALLELISM.end())?.unwrap_or(min.max(200)),
            utilization: within("autoscale.utilization", self.utilization, 0.1..=0.95)?.unwrap_or(0.7),
            window_ms: millis("autoscale.window", self.window, 1000)?.unwrap_or(5 * MINUTE_MS),
            scale_down_after_ms: scale_down_after.unwrap_or(30 * MINUTE_MS),
            catch_up_ms: millis("autoscale.catch_up", self.catch_up, 1000)?.unwrap_or(10 * MINUTE_MS),
        })
    }
}

/// Names the file's key in a text that names an option of `flink up`.
pub(super) fn as_key(text: &str) -> String {
    text.replace("`--", "`").replace('-', "_")
}

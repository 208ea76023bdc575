//! Says in words how two versions of a schedule differ.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use slotkeeper_state::schedules::ScheduleSpec;
use slotkeeper_state::{BatchOptions, BatchSpec, FilesId, JobSubmission, Launch};

use crate::render;
use crate::units::{CpuCores, DurationText, Timestamp};
use crate::workload::launch_terms::LaunchTerms;
use crate::workload::notifications::event_names;

#[derive(PartialEq)]
enum Value {
    Shown(String),
    /// It is private or long, so it is only compared.
    Hidden(String),
}

/// The options that are set, by their names.
#[derive(Default)]
struct Options(BTreeMap<String, Value>);

impl Options {
    fn show(&mut self, name: &str, value: Option<impl ToString>) {
        let text = value.map(|value| value.to_string()).filter(|text| !text.is_empty());
        self.0.extend(text.map(|text| (name.to_owned(), Value::Shown(text))));
    }

    fn hide(&mut self, name: &str, value: Option<impl Debug>) {
        self.0.extend(value.map(|value| (name.to_owned(), Value::Hidden(format!("{value:?}")))));
    }

    fn changes_to(&self, new: &Self) -> Vec<String> {
        let names: BTreeSet<_> = self.0.keys().chain(new.0.keys()).collect();
        let described = names.into_iter().filter_map(|name| {
            let change = match (self.0.get(name), new.0.get(name)) {
                (earlier, new) if earlier == new => return None,
                (Some(Value::Shown(earlier)), Some(Value::Shown(new))) => format!("{earlier} -> {new}"),
                (Some(Value::Shown(earlier)), None) => format!("removed; it was {earlier}"),
                (None, Some(Value::Shown(new))) => format!("added as {new}"),
                (None, _) => "added".to_owned(),
                (_, None) => "removed".to_owned(),
                _ => "changed".to_owned(),
            };
            Some(format!("{name}: {change}"))
        });
        described.collect()
    }
}

/// One line for each difference. No line has the value of a variable.
pub fn changes(earlier: &ScheduleSpec, new: &ScheduleSpec) -> Vec<String> {
    let mut lines = schedule_options(earlier).changes_to(&schedule_options(new));
    for job in new.jobs() {
        let Some(before) = earlier.jobs().find(|before| before.id == job.id) else { continue };
        let stage = job.id.as_ref().map(|stage| format!("stage {stage}, ")).unwrap_or_default();
        let of_job = job_options(before).changes_to(&job_options(job));
        lines.extend(of_job.into_iter().map(|line| format!("{stage}{line}")));
    }
    lines
}

fn schedule_options(spec: &ScheduleSpec) -> Options {
    let stages: Vec<_> = spec.jobs().filter_map(|job| Some(job.id.as_ref()?.as_str())).collect();

    let mut options = Options::default();
    options.show("every", Some(super::every_text(&spec.recurrence)));
    options.show("zone", Some(spec.zone().unwrap_or("UTC")));
    options.show("begin", spec.begin_ms.map(|unix_ms| Timestamp { unix_ms }));
    options.show("owner", spec.owner().map(|owner| owner.name));
    options.show("stages", Some(stages.join(", ")));
    options
}

fn job_options(job: &JobSubmission) -> Options {
    let mut options = Options::default();
    options.show("queue", Some(&job.queue));
    options.show("priority", Some(job.priority));
    options.show("name", job.details.name.clone().flatten());
    options.show("private_env", job.details.hides_env.then_some(true));
    options.hide("files", (!job.files.is_empty()).then(|| FilesId::from_files(&job.files)));

    if let Some((spec, batch)) = &job.batch {
        add_size(&mut options, spec);
        add_batch(&mut options, batch);
    }
    if let Some(launch) = job.launch() {
        add_launch(&mut options, launch);
    }
    options
}

fn add_size(options: &mut Options, spec: &BatchSpec) {
    let requirement = &spec.requirement;
    let size = render::batches::requested(spec);
    options.show("tasks", Some(spec.tasks));
    options.show("parallel", (requirement.desired < spec.tasks).then_some(requirement.desired));
    options.show("retries", Some(spec.retries));
    options.show("gang", (requirement.min > 0).then_some(true));
    options
        .show("cpus", (size.cpu_millis > 0).then(|| serde_json::json!(CpuCores { millis: size.cpu_millis })));
    options
        .show("mem", (size.memory_bytes > 0).then(|| format!("{}MiB", size.memory_bytes.div_ceil(1 << 20))));
    options.show("time", size.max_duration);
    options.hide("constraints, preferences or strategy", Some(&requirement.rules));
    for (name, amount) in requirement.profile.iter().flat_map(|profile| profile.extended()) {
        options.show(name.as_str(), Some(amount));
    }

    let Some(work) = &requirement.work else { return };
    options.show("exclusive", work.exclusive.then_some(true));
    options.show("keep_for", work.on_disconnect.map(|terms| DurationText { ms: terms.keep_for_ms }));
    options.show("replace", work.on_disconnect.is_some_and(|terms| terms.replace).then_some(true));
    for (kind, millis) in &work.devices.0 {
        options.show(kind.as_str(), Some(f64::from(*millis) / 1000.0));
    }
}

fn add_batch(options: &mut Options, batch: &BatchOptions) {
    options.show("array", batch.array.as_ref().map(render::batches::array_text));
    options.show("max_failures", batch.max_failures);
    options.show("notify", Some(event_names(&batch.notify).join(",")));
    options.show("mail_user", batch.notify.mail_user.as_ref());
    options.hide("dependencies", (!batch.after.is_empty()).then_some(&batch.after));
}

fn add_launch(options: &mut Options, launch: &Launch) {
    let terms = LaunchTerms(&launch.env);
    let sources = terms.input_sources();
    options.show("launcher", Some(&launch.launcher));
    options.show("command", Some(serde_json::json!(launch.args)));
    options.show("image", terms.image());
    options.show("use_entrypoint", terms.uses_entrypoint().then_some(true));
    options.show("setup", terms.setup().map(|setup| serde_json::json!(setup)));
    options.show("stop_grace", terms.stop_grace());
    options.show("signal", terms.stop_signal());
    options.hide("table", terms.table());
    options.hide("input_from", (!sources.is_empty()).then_some(sources));
    for (name, value) in terms.plain_variables() {
        options.hide(&format!("env {name}"), Some(value));
    }
    for (name, secret) in terms.secrets() {
        options.hide(&format!("env_file {name}"), Some(secret.dir));
    }

    let files = terms.files().unwrap_or_default();
    options.hide("dir", files.dir);
    options.show("results", Some(files.results.join(" ")));
    options.show("required_results", Some(files.required.join(" ")));
    options.show("chdir", files.chdir);
    options.show("stdout", files.stdout);
    options.show("stderr", files.stderr);
}

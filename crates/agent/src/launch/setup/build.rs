//! Runs the command of a set-up in the slot of the work that needs it.
//!
//! To the supervisor, a build is a process with an id of its own. So it has the user, the limits, the
//! container and the lease of the work, but leaves nothing in the work's directory.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::launch::{Exit, Launch};
use slotkeeper_api::workload::setup::Setup;
use slotkeeper_base::logging::warn;
use slotkeeper_base::sync::locked;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::{LOG, SetupError, add_environment, seal};
use crate::hooks::HookFailure;
use crate::launch::images::LAYER_TREE;
use crate::launch::images::cache::{Draft, Entry, Found};
use crate::launch::journal::Processes;
use crate::launch::process::log_files;
use crate::launch::process::protocol::{End, EndDetails, JobPaths, Plan, Request, SetupPlan};
use crate::launch::process::table::Progress;
use crate::launch::start::Materials;
use crate::launch::user::owned_bytes;
use crate::launch::work_dir::AllocationDir;
use crate::launch::{AGENT_ENDED, Launches};
use crate::work::{Work, time_limit_of};

/// Duration of a set-up, unless the task's time limit is longer. A build that hangs would keep its slot for
/// ever.
const TIME_MAX: Duration = Duration::from_hours(2);
/// End of a set-up's output that is kept.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// What an environment counts as at least, which bounds their number.
const ENTRY_BYTES_MIN: u64 = 16 << 20;
/// The lines at the end of the output in which the agent looks for the cause of a failure.
const LAST_LINES: u64 = 20;

/// A build that may still have processes.
pub(super) struct Build {
    id: Uuid,
    /// Dropping it removes the unfinished environment.
    draft: Draft,
}

impl Launches {
    /// Builds the entry `name` of the cache.
    pub(super) async fn build(
        &self,
        work: &Work,
        launch: &Launch,
        setup: &Setup,
        materials: &Materials,
        name: String,
    ) -> Result<Entry, SetupError> {
        let draft = match self.images.cache.find(name).await? {
            Found::Entry(entry) => return Ok(entry),
            Found::Missing(draft) => draft,
        };
        let plan = self.plan_build(work, launch, setup, materials, &draft.path).map_err(SetupError::Start)?;
        let dir = self.work_dir.allocation_dir(plan.id);
        let log = draft.path.join(LOG);
        locked(&self.setups.builds).insert(work.allocation_id, Build { id: plan.id, draft });
        self.results.show_setup(work.allocation_id, dir.log(false));

        self.run_build(work, launch, plan).await?;
        fs::hard_link(dir.log(false), &log)?;
        self.results.show_setup(work.allocation_id, log);

        let build = locked(&self.setups.builds).remove(&work.allocation_id);
        let Some(Build { id, draft }) = build else {
            return Err(SetupError::Start(AGENT_ENDED.to_owned()));
        };
        self.table.remove(id);
        let bytes_max = self.config.image_cache_bytes;
        let keep = move || dir.remove().map_err(SetupError::from).and_then(|()| keep(draft, bytes_max));
        spawn_blocking(keep).await.map_err(io::Error::from)?
    }

    fn plan_build(
        &self,
        work: &Work,
        launch: &Launch,
        setup: &Setup,
        materials: &Materials,
        entry: &Path,
    ) -> Result<Plan, String> {
        // All tasks share the result, so the command learns nothing of this one.
        let mut own = Work { allocation_id: Uuid::new_v4(), ..work.clone() };
        if let Some(members) = Arc::make_mut(&mut own.document).as_object_mut() {
            members.remove("task");
            members.remove("endpoint");
        }

        let mut plan = self.plan(&own, launch, materials)?;
        plan.allocation = serde_json::Value::Null;
        plan.program = "/bin/sh".into();
        // With `-e`, a failed line of a script fails the build.
        plan.args = vec!["-ec".to_owned(), setup.run.clone()];
        plan.paths = JobPaths { stderr: Some("/dev/stdout".into()), ..JobPaths::default() };
        plan.results = Vec::new();
        plan.signal = None;
        plan.warning = None;
        plan.output_file_bytes = OUTPUT_BYTES_MAX;
        plan.output_files_kept = 1;
        if let Some(container) = &mut plan.container {
            container.code = None;
        }

        let scratch = self.work_dir.allocation_dir(plan.id).scratch();
        add_defaults(&mut plan, &scratch, entry);
        let built_for = Some(work.allocation_id);
        add_environment(&mut plan, SetupPlan { entry: entry.to_owned(), built_for, log: None });
        Ok(plan)
    }

    async fn run_build(&self, work: &Work, launch: &Launch, plan: Plan) -> Result<(), SetupError> {
        let dir = self.work_dir.allocation_dir(plan.id);
        let has_secrets = plan.has_secrets;
        let mut progress = self.start_process(plan, launch).await.map_err(SetupError::Start)?;

        let limit = time_limit_of(&work.document).unwrap_or_default().max(TIME_MAX);
        let ended = progress.wait_for(|now| matches!(now, Progress::Ended { .. } | Progress::NotStarted(_)));
        match tokio::time::timeout(limit, ended).await.map(|ended| ended.map(|last| last.clone())) {
            Ok(Ok(Progress::NotStarted(problem))) => return Err(SetupError::Start(problem)),
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(SetupError::Start(AGENT_ENDED.to_owned())),
            Err(_elapsed) => {
                let limit = DurationText::from(limit);
                return Err(SetupError::Command(format!("the command has not ended within {limit}")));
            }
        }

        match dir.events()?.end {
            Some((End::Exited(Exit { code: Some(0), .. }), _)) => Ok(()),
            Some((End::Exited(exit), _)) => {
                // The cause enters the replicated state, and a program can print a secret in any form.
                let line = if has_secrets { None } else { error_line(&dir) };
                let output = line.map(|line| format!(": {line}")).unwrap_or_default();
                Err(SetupError::Command(format!("{}{output}", exit_text(&exit))))
            }
            _ => Err(SetupError::Start("it was stopped".to_owned())),
        }
    }

    /// Kills the build of work that has no process and never will, and keeps its output for `logs`.
    pub(in crate::launch) async fn abandon_setup(&self, work: &Work) -> Result<(), HookFailure> {
        let id = work.allocation_id;
        let Some(log) = self.results.setup_log(id) else { return Ok(()) };
        if self.table.has(id) {
            self.results.end_setup(id);
            return Ok(());
        }

        let build_id = locked(&self.setups.builds).get(&id).map(|build| build.id);
        if let Some(build_id) = build_id {
            self.end_process(build_id, Request::Kill(build_id), Duration::ZERO).await?;
        }

        let build = locked(&self.setups.builds).remove(&id);
        let work_dir = self.work_dir.clone();
        let allocation = Arc::clone(&work.document);
        let record = move || {
            let recorded = record_unstarted(&work_dir.allocation_dir(id), &allocation, &log);
            let removed = build.map_or(Ok(()), |Build { id, draft }| {
                drop(draft);
                work_dir.allocation_dir(id).remove()
            });
            recorded.and(removed)
        };
        if let Ok(Err(error)) = spawn_blocking(record).await {
            warn!(allocation = %id, %error, "the output of the set-up cannot be kept, or its files removed");
        }

        self.results.end_setup(id);
        self.note_ended(id, false);
        Ok(())
    }
}

/// The defaults of installers assume a writable environment, and a home directory that lasts.
fn add_defaults(plan: &mut Plan, scratch: &Path, entry: &Path) {
    let defaults = [
        ("TMPDIR", scratch.display().to_string()),
        ("PYTHONUNBUFFERED", "1".to_owned()),
        // Otherwise each task would compile all that it imports.
        ("UV_COMPILE_BYTECODE", "1".to_owned()),
        // Hard links would share their permissions and their content with uv's cache.
        ("UV_LINK_MODE", "copy".to_owned()),
        ("UV_PYTHON_INSTALL_DIR", entry.join(LAYER_TREE).join("python").display().to_string()),
    ];

    for (name, value) in defaults {
        plan.env.entry(name.to_owned()).or_insert(value);
    }
}

/// Makes the environment whole. Blocks.
fn keep(mut draft: Draft, bytes_max: u64) -> Result<Entry, SetupError> {
    seal::seal(&draft.path)?;

    let bytes = owned_bytes(&draft.path.join(LAYER_TREE)).max(ENTRY_BYTES_MIN);
    if bytes > bytes_max {
        let problem =
            format!("the environment has {} MiB, more than the agent's `image_cache_size`", bytes >> 20);
        return Err(SetupError::Command(problem));
    }
    draft.reserve(bytes)?;
    Ok(draft.keep(false)?)
}

fn exit_text(exit: &Exit) -> String {
    match (exit.code, exit.signal) {
        _ if exit.out_of_memory => {
            "the command ran out of memory, of which it has as much as a task".to_owned()
        }
        (Some(code), _) => format!("the command exited with status {code}"),
        (_, signal) => format!("signal {} ended the command", signal.unwrap_or_default()),
    }
}

/// The output from the last line that speaks of an error, or else its last line. The servers cut it short.
fn error_line(dir: &AllocationDir) -> Option<String> {
    let tail = log_files::read(&dir.log(false), 0, Some(LAST_LINES), true).ok()?.data;
    let text = String::from_utf8_lossy(&tail);
    // pip ends with a notice of its own version.
    let is_relevant = |line: &&str| !line.is_empty() && !line.starts_with("[notice]");
    let lines: Vec<_> = text.lines().map(str::trim).filter(is_relevant).collect();

    let error = lines.iter().rposition(|line| line.to_lowercase().contains("error"));
    let first = error.or(lines.len().checked_sub(1))?;
    Some(
        lines[first..].join(" ").replace('\r', "\\r").chars().filter(|c| !c.is_control()).take(300).collect(),
    )
}

/// Gives the allocation the directory that the supervisor would have created. Blocks.
fn record_unstarted(dir: &AllocationDir, allocation: &serde_json::Value, log: &Path) -> io::Result<()> {
    dir.create()?;
    dir.mark_prepared(allocation, &Processes::default(), None)?;
    dir.mark_exited(End::NotStarted("the set-up has not succeeded".to_owned()), EndDetails::default())?;

    log_files::create(&dir.log(false))?;
    let mut stderr = log_files::create(&dir.log(true))?;
    // `run` prints the output itself.
    if allocation["task"]["batch"] != false {
        let job = allocation["job_id"].as_str().unwrap_or_default();
        writeln!(
            stderr,
            "slotkeeper: the set-up has not succeeded; `slotkeeper logs {job} --setup` prints its output"
        )?;
    }

    // Work that has only waited for a build has no output.
    if log.exists() { fs::hard_link(log, dir.setup_log()) } else { Ok(()) }
}

//! `slotkeeper flink apply`: compares a file with the running version, and requests the upgrade.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Serialize;
use slotkeeper_api::flink::FlinkApplication;
use slotkeeper_api::ids::QueueName;

use super::cluster::Cluster;
use super::controller::{Controller, Request};
use super::file::{self, Wanted};
use super::progress::{Awaited, Wait};
use super::resume::Start;
use super::site::Site;
use super::specification::{Change, Policy, Specification, Upgrade};
use super::upload::Upload;
use super::{artifact, batch, get, lifecycle, options, unsupported, up};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::values::definition::DefinitionFile;

/// A request holds up to two specifications in one record of 64 KiB.
const SPECIFICATION_BYTES_MAX: usize = 30 << 10;
const SUMMARY_CHARS_MAX: usize = 200;

const FILE_HELP: &str = "The application, as YAML or JSON; `-` is standard input";

/// Create or upgrade an application from a file; it keeps its state, and a bad version is rolled back
#[derive(Debug, clap::Args)]
#[command(mut_arg("wait", |wait| wait.default_value_if("until", "finished", "30d")))]
#[command(mut_arg("definition", |file| file.help(FILE_HELP)))]
pub(crate) struct Apply {
    #[command(flatten)]
    file: DefinitionFile,
    /// Only check the file and show the difference
    #[arg(long)]
    dry_run: bool,
    /// Directory that all machines share, in place of the file's `storage_dir`
    #[arg(long, value_name = "DIR", value_parser = options::location)]
    storage_dir: Option<String>,
    /// Start from this savepoint or checkpoint instead of the application's newest state
    #[arg(long, value_name = "PATH", value_parser = options::location)]
    from: Option<String>,
    /// Start without the application's state
    #[arg(long, conflicts_with = "from")]
    fresh: bool,
    /// Wait for a batch application's result, for up to 30 days unless `--wait` is given; exit with 1 if it fails
    #[arg(long, value_name = "STATE", conflicts_with = "dry_run")]
    until: Option<Until>,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Until {
    Finished,
}

#[derive(Serialize)]
struct Report<'a> {
    changes: &'a [Change],
    #[serde(flatten)]
    cluster: Option<&'a Cluster>,
}

pub(super) async fn run(apply: &Apply, context: &Context) -> Result<(), Failure> {
    let mut wanted = file::read(apply.file.path(), apply.storage_dir.as_deref())?;
    let name = wanted.up.name.clone();
    let controller = Controller::read(context, &name).await?;
    let application = controller.cluster.as_ref().and_then(Cluster::application);
    let current = controller.specification(application.map_or(0, |known| known.version)).await?;
    let (new, upload) = specify(&mut wanted, &controller, current.as_ref()).await?;
    let adopted = adopt(&controller, &new).await?;
    let mut changes = new.changes_since(current.as_ref().or(adopted.as_ref()));
    let is_same = changes.is_empty() && adopted.is_none() && apply.from.is_none() && !apply.fresh;
    let change = (!is_same).then(|| summary(apply, &changes, current.is_none() && adopted.is_none()));
    warn(apply, &wanted, &controller, &changes);
    warn_if_not_notified(&new, context).await;
    confirm_start_beside_savepoints(apply, &wanted, &controller)?;
    let switch = wanted.suspended.filter(|is_suspended| is_switch(*is_suspended, application));
    changes.extend(switch.map(Change::of_suspension));
    let difference: String = changes.iter().map(Change::lines).collect();

    let is_settled =
        controller.pending().is_none() && application.is_some_and(|known| known.phase != "failed");
    let is_done = is_same && is_settled && switch.is_none();
    let has_new_processes = current.is_some_and(|old| old.jobmanagers != new.jobmanagers);
    if is_done && let Some(known) = application {
        if !apply.dry_run && apply.until.is_none() {
            controller.cluster.iter().try_for_each(refuse_if_failing)?;
        }
        context.printer.talk(&unchanged_message(&wanted, known));
    } else if !is_same {
        warn_of_retry(&controller, &new).await?;
        warn_of_labels(&wanted, &controller).await;
        if apply.dry_run && has_new_processes {
            context.printer.talk("this change restarts the job");
        }
    } else if switch.is_none() && controller.pending().is_none() {
        batch::refuse_to_repeat(&controller).await?;
    }
    if !apply.dry_run {
        upload.send(&wanted, &context.client).await?;
    }
    if is_done && let Some(known) = application {
        if apply.until.is_some() {
            return follow(apply, &controller, Awaited::Answered(known.request), &changes).await;
        }
        controller.cluster.iter().for_each(|cluster| batch::say_if_running(cluster, context));
    }
    if apply.dry_run || is_done {
        let cluster = controller.cluster.as_ref();
        context.printer.data(&Report { changes: &changes, cluster }, |_| difference);
        return Ok(());
    }
    difference.lines().for_each(|line| context.printer.talk(line));
    confirm_fresh_start(apply, &controller)?;
    // Only a stable version takes a change of its policy without a restart.
    let is_in_place = !has_new_processes && application.is_some_and(|known| known.phase == "running");
    let stops_job = switch.is_some() || apply.fresh || apply.from.is_some() || !is_same && !is_in_place;

    let adopted_id = adopted.as_ref().and_then(|old| old.field("high-availability.cluster-id"));
    let request = Request {
        spares_batch: !batch::confirm_stop(&controller, stops_job)?,
        change,
        suspended: wanted.suspended == Some(true),
        restart: switch == Some(false),
        from: apply.from.clone(),
        fresh: apply.fresh,
        stateless: !is_same && new.policy.upgrade == Upgrade::Stateless,
        adopted_id: adopted_id.map(str::to_owned),
        adopted,
        specification: Some(new.clone()),
        ..Request::default()
    };
    let id = submit_once(&controller, request, &new).await?;
    follow(apply, &controller, Awaited::Submitted(id), &changes).await
}

fn confirm_fresh_start(apply: &Apply, controller: &Controller<'_>) -> Result<(), Failure> {
    if apply.fresh && controller.cluster.as_ref().is_some_and(|known| known.status.restore.is_some()) {
        controller.context.confirm(&format!("Start `{}` without its state?", controller.name))?;
    }
    Ok(())
}

/// Waits as long as the options say, and prints the application.
async fn follow(
    apply: &Apply,
    controller: &Controller<'_>,
    awaited: Awaited,
    changes: &[Change],
) -> Result<(), Failure> {
    let context = controller.context;
    let cluster = match (awaited, apply.until) {
        (Awaited::Submitted(id), None) => apply.wait.for_request(controller, id).await?,
        _ => apply.wait.for_result(controller, awaited).await?,
    };

    batch::say_if_running(&cluster, context);
    context.printer.data(&Report { changes, cluster: Some(&cluster) }, |_| get::summary(&cluster, context));
    Ok(())
}

fn unchanged_message(wanted: &Wanted, application: &FlinkApplication) -> String {
    let hint = if application.is_idle() {
        format!("; `slotkeeper flink resume {}` starts it", wanted.up.name)
    } else {
        String::new()
    };
    format!("nothing has changed: version {} is {}{hint}", application.version, application.phase)
}

/// Status 0 must not stand for a job that keeps failing.
fn refuse_if_failing(cluster: &Cluster) -> Result<(), Failure> {
    let Some(application) = cluster.application().filter(|known| !known.is_idle()) else { return Ok(()) };
    let is_running = cluster.status.jobs.iter().any(|job| job.state == "running");
    let causes = cluster.errors();
    if is_running || causes.is_empty() {
        return Ok(());
    }
    let message = format!("nothing has changed, and version {} is failing", application.version);
    let hint = format!("it keeps trying; `slotkeeper flink get {}` shows it", cluster.status.name);
    Err(Failure { causes, ..Failure::new(Exit::Refused, message).with_hint(hint) })
}

/// After `flink down`, only the storage directory knows that the application had state.
fn confirm_start_beside_savepoints(
    apply: &Apply,
    wanted: &Wanted,
    controller: &Controller<'_>,
) -> Result<(), Failure> {
    let has_chosen_state = apply.from.is_some() || apply.fresh || wanted.policy.from_savepoint.is_some();
    if controller.cluster.is_some() || has_chosen_state || wanted.policy.upgrade == Upgrade::Stateless {
        return Ok(());
    }

    let Some(storage) = wanted.up.storage_dir.as_deref().and_then(artifact::local_folder) else {
        return Ok(());
    };
    let folder = Path::new(storage).join("savepoints").join(wanted.up.name.to_string());
    if !std::fs::read_dir(&folder).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }

    let found = format!("{} has savepoints of that name, and `--from` starts from one", folder.display());
    if apply.dry_run {
        controller.context.printer.talk(&format!("warning: {found}"));
        return Ok(());
    }
    controller.context.confirm(&format!("{found}. Start `{}` without state?", controller.name))
}

/// Whether the key `suspended` asks for another phase.
fn is_switch(is_suspended: bool, application: Option<&FlinkApplication>) -> bool {
    match application.map(|known| known.phase.as_str()) {
        Some("suspended") => !is_suspended,
        Some("finished") => false,
        _ => is_suspended,
    }
}

/// A command that is run again follows its earlier request.
async fn submit_once(
    controller: &Controller<'_>,
    request: Request,
    new: &Specification,
) -> Result<u64, Failure> {
    let earlier = controller.pending().filter(|earlier| {
        (&earlier.from, earlier.fresh, earlier.suspended) == (&request.from, request.fresh, request.suspended)
            && new.changes_since(earlier.specification.as_ref()).is_empty()
    });
    let Some(earlier) = earlier else { return controller.submit(request, new).await };
    controller.put_job(new).await?;
    controller.declare(new).await?;
    Ok(earlier.id)
}

async fn specify(
    wanted: &mut Wanted,
    controller: &Controller<'_>,
    current: Option<&Specification>,
) -> Result<(Specification, Upload), Failure> {
    let client = &controller.context.client;
    let queue = controller.cluster.as_ref().and_then(|known| QueueName::new(known.queue.as_deref()?).ok());
    if let Some(queue) = queue.filter(|queue| wanted.up.queue.get_or_insert_with(|| queue.clone()) != queue) {
        let problem = format!("the application and its recovery data belong to the queue `{queue}`");
        let hint =
            "to move it, run `flink suspend` and `flink down`, and apply with `--from` and the savepoint";
        return Err(wanted.source.invalid("queue", &problem).with_hint(hint));
    }
    let site = Site::choose(&wanted.up, client).await.map_err(|failure| match failure.exit {
        Exit::Usage => Failure { hint: failure.hint.as_deref().map(file::as_key), ..failure },
        _ => failure,
    })?;
    let upload = Upload::plan(wanted, controller, &site.queue, current).await?;

    let specify_at = |site: &Site| {
        // The controller gives each run its own id.
        let start = Start { kept_id: Some(String::new()), restore: None };
        let mut jobmanagers = up::jobmanagers(&wanted.up, site, start);
        upload.add_to(&mut jobmanagers);
        Specification { jobmanagers, policy: wanted.policy.clone() }
    };
    let mut new = specify_at(&site);

    // The default alone restarts no job. An application without TLS gets it with its next new processes.
    let as_written = specify_at(&Site { tls: wanted.up.tls, ..site });
    if current.is_some_and(|old| old.jobmanagers == as_written.jobmanagers)
        || as_written.changes_since(current).is_empty()
    {
        new = as_written;
    }
    check_size(wanted, &new)?;
    Ok((new, upload))
}

/// Blames the largest part.
fn check_size(wanted: &Wanted, new: &Specification) -> Result<(), Failure> {
    let bytes = serde_json::json!(new).to_string().len();
    if bytes <= SPECIFICATION_BYTES_MAX {
        return Ok(());
    }
    let fields = new.fields();
    let bytes_of = |key: &str| -> usize {
        let parts = fields.iter().filter(|(field, _)| field.split('.').next() == Some(key));
        parts.map(|(field, value)| field.len() + value.len()).sum::<usize>()
            * if key == "env" { 2 } else { 1 }
    };
    let largest =
        ["config", "env", "args", "jars"].into_iter().max_by_key(|key| bytes_of(key)).unwrap_or("config");
    let twice =
        if largest == "env" { "; `env` counts twice, for the JobManagers and the TaskManagers" } else { "" };
    let problem = format!(
        "`config`, `env` and `args` take {} KiB, and the most is {} KiB{twice}",
        bytes.div_ceil(1 << 10),
        SPECIFICATION_BYTES_MAX >> 10
    );
    Err(wanted.source.invalid(largest, &problem))
}

/// The running application of `flink up`, which becomes the first version.
async fn adopt(controller: &Controller<'_>, new: &Specification) -> Result<Option<Specification>, Failure> {
    let name = controller.name;
    let Some(cluster) = controller.cluster.as_ref().filter(|known| known.application().is_none()) else {
        return Ok(None);
    };
    let is_pending = controller.pending().is_some();
    if cluster.status.mode.is_some() && !cluster.is_application() && !is_pending {
        let failure =
            Failure::new(Exit::Refused, format!("the Flink cluster `{name}` is not an application"));
        return Err(failure.with_hint("choose another name, or end it with `slotkeeper flink down`"));
    }
    if !cluster.is_declared {
        return Ok(None);
    }
    let declared = controller.context.client.requirements(&name.jobmanagers_job()).await?;
    let Some(old) = declared.requirements.into_iter().next() else { return Ok(None) };

    let mut jobmanagers = new.jobmanagers.clone();
    jobmanagers.profile = old.profile;
    jobmanagers.desired = old.desired;
    jobmanagers.constraints = old.constraints;
    jobmanagers.launch = old.launch;
    jobmanagers.dir_id = None;
    jobmanagers.image = None;
    Ok(Some(Specification { jobmanagers, policy: Policy::default() }))
}

async fn warn_if_not_notified(new: &Specification, context: &Context) {
    if new.policy.notifies_failure && crate::workload::batch::submit::lacks_receiver(context).await {
        context.printer.talk(&format!("warning: {}", crate::workload::batch::submit::NO_RECEIVER));
    }
}

fn warn(apply: &Apply, wanted: &Wanted, controller: &Controller<'_>, changes: &[Change]) {
    let printer = &controller.context.printer;
    up::warn_of_options(&wanted.up, controller.context);
    warn_of_secrets(wanted, controller.context);
    warn_of_references(wanted, controller.context);
    warn_of_shell_references(wanted, controller.context);
    for warning in &wanted.private.warnings {
        printer.talk(&format!("warning: {warning}"));
    }

    if apply.fresh && wanted.policy.from_savepoint.is_some() {
        printer.talk("warning: with `--fresh`, `from_savepoint` has no effect");
    }
    let keeps_state = !apply.fresh && apply.from.is_none() && wanted.policy.upgrade != Upgrade::Stateless;
    if keeps_state && !changes.is_empty() {
        lifecycle::warn_if_finished(controller);
    }
    let has_state = controller.cluster.as_ref().is_some_and(|known| known.status.restore.is_some());
    if !has_state || changes.is_empty() || apply.from.is_some() {
        return;
    }
    if wanted.policy.upgrade == Upgrade::Stateless {
        printer.talk("warning: with `upgrade: stateless`, a restarted job begins without its state");
    } else if wanted.policy.from_savepoint.is_some()
        && changes.iter().any(|change| change.field == "from_savepoint")
    {
        printer.talk(
            "warning: the application has state, which goes before `from_savepoint`; `--from` replaces it",
        );
    }
}

/// A reference that stays as it is may be meant for the program, so it is not refused.
fn warn_of_references(wanted: &Wanted, context: &Context) {
    fn names_in(texts: &[String]) -> impl Iterator<Item = &str> {
        let rests = texts.iter().flat_map(|text| text.split("${env:").skip(1));
        rests.filter_map(|rest| Some(rest.split_once('}')?.0))
    }

    let unknown = names_in(&wanted.up.options).filter(|name| !wanted.private.variables.contains(*name));
    for name in unknown.chain(names_in(&wanted.up.arguments)).collect::<BTreeSet<_>>() {
        context.printer.talk(&format!(
            "warning: `${{env:{}}}` stays as it is; only a name of `env_files` is filled in, and not in `args`",
            name.escape_debug()
        ));
    }
}

/// Finds `${NAME}` in the place of `${env:NAME}`.
fn warn_of_shell_references(wanted: &Wanted, context: &Context) {
    // The plug-in expands JVM options as Flink's scripts do.
    let options = wanted.up.options.iter().filter(|option| !option.starts_with("env.java."));
    let rests = options.flat_map(|option| option.split("${").skip(1));
    let names: BTreeSet<_> = rests.filter_map(|rest| Some(rest.split_once('}')?.0)).collect();

    for name in names {
        // Libraries have placeholders of their own, such as `${topic}`.
        let looks_like_variable =
            unsupported::check_variable(name).is_ok() && !name.contains(char::is_lowercase);
        if looks_like_variable || wanted.private.variables.contains(name) {
            context.printer.talk(&format!(
                "warning: `${{{name}}}` stays as it is; for a value of `env_files`, write `${{env:{name}}}`"
            ));
        }
    }
}

fn warn_of_secrets(wanted: &Wanted, context: &Context) {
    const ENDINGS: [&str; 6] =
        ["password", "secret", "secret-key", "secret.key", "secret_access_key", "jaas.config"];
    for (key, value) in wanted.up.options.iter().filter_map(|option| option.split_once('=')) {
        let is_secret = ENDINGS.iter().any(|ending| key.to_lowercase().ends_with(ending));
        // `env` gives each variable to both roles.
        if is_secret && !value.contains("${env:") && !key.starts_with("containerized.taskmanager.") {
            context.printer.talk(&format!(
                "warning: other clients can read `{}`; put it into `env_files`, and write `${{env:NAME}}` \
                 where an option needs it",
                key.trim_start_matches("containerized.master.env.").escape_debug()
            ));
        }
    }
}

async fn warn_of_labels(wanted: &Wanted, controller: &Controller<'_>) {
    let (Some(placement), Ok(job)) = (&wanted.placement, controller.name.controller().parse()) else {
        return;
    };
    for field in placement.unmatched(&controller.context.client, &job).await {
        controller.context.printer.talk(&format!("warning: no available agent has the labels of `{field}`"));
    }
}

/// The cause may have been outside the version, so it is tried again.
async fn warn_of_retry(controller: &Controller<'_>, new: &Specification) -> Result<(), Failure> {
    let newest = controller.cluster.as_ref().and_then(|cluster| cluster.application()?.history.last());
    let Some(failed) = newest.filter(|version| version.outcome == "rolled_back") else { return Ok(()) };
    if new.changes_since(controller.specification(failed.number).await?.as_ref()).is_empty() {
        controller.context.printer.talk(&format!(
            "warning: the same file was rolled back as version {}; the running job stops for it again",
            failed.number
        ));
    }
    Ok(())
}

fn summary(apply: &Apply, changes: &[Change], is_new: bool) -> String {
    let state = [apply.fresh.then_some("without state"), apply.from.as_ref().map(|_| "from a given path")];
    let fields: Vec<_> =
        state.into_iter().flatten().chain(changes.iter().map(|change| change.field.as_str())).collect();
    match fields.is_empty() {
        _ if is_new => "created".to_owned(),
        true => "taken over".to_owned(),
        false => fields.join(", ").chars().take(SUMMARY_CHARS_MAX).collect(),
    }
}

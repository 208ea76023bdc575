//! `slotkeeper flink suspend`, `resume`, `restart`, `rollback` and `savepoint`.

use slotkeeper_api::flink::{FlinkApplication, FlinkSavepoint, SAVEPOINT_PREFIX};
use slotkeeper_base::terminal::printable;

use super::cluster::{Cluster, ClusterName};
use super::controller::{Controller, Request};
use super::progress::{Step, Wait};
use super::specification::{Specification, Upgrade};
use super::{batch, get, options};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// Name of the application
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    name: ClusterName,
    #[command(flatten)]
    wait: Wait,
}

/// Return to an earlier version of an application, with the state that `flink history` names
#[derive(Debug, clap::Args)]
pub(crate) struct Rollback {
    #[command(flatten)]
    named: Named,
    /// A number of `flink history` [default: the last stable one before the current]
    #[arg(long, value_name = "VERSION")]
    to: Option<u32>,
    /// Start from this savepoint or checkpoint instead; the job repeats its output since then
    #[arg(long, value_name = "PATH", value_parser = options::location)]
    from: Option<String>,
}

/// Take a savepoint of a running application, and print its path; Slotkeeper never deletes it
#[derive(Debug, clap::Args)]
pub(crate) struct Savepoint {
    #[command(flatten)]
    named: Named,
    /// Directory that all machines share [default: savepoints/NAME in the storage directory]
    #[arg(long, value_name = "DIR", value_parser = options::location)]
    dir: Option<String>,
}

/// The application, and its current version.
async fn current<'a>(
    controller: &'a Controller<'_>,
) -> Result<(&'a FlinkApplication, Specification), Failure> {
    let name = controller.name;
    let application = controller.cluster.as_ref().ok_or_else(|| name.unknown())?.applied()?;
    let specification = controller.specification(application.version).await?.ok_or_else(|| {
        Failure::new(Exit::Refused, format!("no version of `{name}` has started"))
            .with_hint(format!("`slotkeeper flink get {name}` says why"))
    })?;
    Ok((application, specification))
}

async fn carry_out(
    named: &Named,
    controller: &Controller<'_>,
    request: Request,
    site: &Specification,
) -> Result<(), Failure> {
    let id = controller.submit(request, site).await?;
    let cluster = named.wait.for_request(controller, id).await?;
    batch::say_if_running(&cluster, controller.context);
    controller.context.printer.data(&cluster, |cluster| get::summary(cluster, controller.context));
    Ok(())
}

pub(super) async fn suspend(named: &Named, context: &Context) -> Result<(), Failure> {
    let controller = Controller::read(context, &named.name).await?;
    let (application, specification) = current(&controller).await?;
    if matches!(application.phase.as_str(), "suspended" | "finished") && controller.pending().is_none() {
        context
            .printer
            .done(&controller.cluster, &format!("`{}` is {} already", named.name, application.phase));
        return Ok(());
    }
    carry_out(named, &controller, Request::default(), &specification).await
}

pub(super) async fn resume(named: &Named, context: &Context) -> Result<(), Failure> {
    let controller = Controller::read(context, &named.name).await?;
    let (application, specification) = current(&controller).await?;
    if !application.is_idle() && controller.pending().is_none_or(|request| request.specification.is_some()) {
        // This brings back a controller whose job was deleted.
        controller.put_job(&specification).await?;
        controller.declare(&specification).await?;
        context
            .printer
            .done(&controller.cluster, &format!("`{}` is {} already", named.name, application.phase));
        return Ok(());
    }
    warn_if_finished(&controller);
    let request = Request { specification: Some(specification.clone()), ..Request::default() };
    carry_out(named, &controller, request, &specification).await
}

pub(super) async fn restart(named: &Named, context: &Context) -> Result<(), Failure> {
    let name = &named.name;
    let controller = Controller::read(context, name).await?;
    let (application, specification) = current(&controller).await?;
    if matches!(application.phase.as_str(), "suspended" | "finished") {
        let failure =
            Failure::new(Exit::Refused, format!("`{name}` does not run: it is {}", application.phase));
        return Err(failure.with_hint(format!("`slotkeeper flink resume {name}` starts it")));
    }
    if controller.pending().is_some_and(|request| request.change.is_some()) {
        let failure = Failure::new(Exit::Refused, format!("a new version of `{name}` is on its way"));
        return Err(failure.with_hint(format!("`slotkeeper flink get {name}` shows how far it is")));
    }
    let request = Request { specification: Some(specification.clone()), restart: true, ..Request::default() };
    carry_out(named, &controller, request, &specification).await
}

/// Suspends the application, and succeeds only if its newest state is then a savepoint.
pub(super) async fn stop_with_savepoint(
    name: &ClusterName,
    wait: Wait,
    context: &Context,
) -> Result<Cluster, Failure> {
    let controller = Controller::read(context, name).await?;
    let (application, specification) = current(&controller).await?;
    if !application.is_idle() || controller.pending().is_some() {
        let id = controller.submit(Request::default(), &specification).await?;
        wait.for_request(&controller, id).await?;
    }
    let cluster = Cluster::existing(context, name).await?;
    let application = cluster.applied()?;
    let newest = cluster.status.restore.as_ref().map(|point| &point.path);
    let is_saved =
        newest.is_some() && application.savepoints.iter().any(|taken| taken.path.as_ref() == newest);
    if is_saved && application.is_idle() {
        return Ok(cluster);
    }
    let message = format!("`{name}` is {} without a savepoint, so it is not removed", application.phase);
    Err(Failure::new(Exit::Refused, message)
        .with_hint("without `--savepoint` the command removes it, and names its last checkpoint"))
}

/// Says what a finished application starts from, because a job may also finish by mistake.
pub(super) fn warn_if_finished(controller: &Controller<'_>) {
    let Some(cluster) = &controller.cluster else { return };
    if cluster.application().is_none_or(|known| known.phase != "finished") {
        return;
    }
    controller.context.printer.talk(&match &cluster.status.restore {
        Some(point) => format!(
            "warning: the application has finished, and goes on from {}; `apply --fresh` starts without",
            printable(&point.path)
        ),
        None => "warning: the application has read all its input, so it runs again from its start".to_owned(),
    });
}

pub(super) async fn rollback(verb: &Rollback, context: &Context) -> Result<(), Failure> {
    let name = &verb.named.name;
    let controller = Controller::read(context, name).await?;
    let (application, running) = current(&controller).await?;
    // During an upgrade the stable version is the earlier one, although it may still run.
    let is_upgrading = application.history.last().is_some_and(|newest| newest.outcome == "deploying");
    let earlier = application.history.iter().rfind(|version| match verb.to {
        Some(number) => version.number == number,
        None => version.outcome == "stable" && (is_upgrading || version.number < application.version),
    });
    let number = earlier.map_or(0, |version| version.number);
    let Some(target) = controller.specification(number).await? else {
        let what = verb.to.map_or("earlier stable version".to_owned(), |number| format!("version {number}"));
        let failure = Failure::new(Exit::Refused, format!("`{name}` has no {what}"));
        return Err(failure.with_hint(format!("`slotkeeper flink history {name}` lists the versions")));
    };
    for change in target.changes_since(Some(&running)) {
        context.printer.talk(change.lines().trim_end());
    }
    let stateless = [&running, &target].iter().all(|version| version.policy.upgrade == Upgrade::Stateless);
    match earlier.and_then(|version| version.rollback_from.as_ref()) {
        _ if stateless || verb.from.is_some() => {}
        Some(path) => context.confirm(&format!(
            "Version {number} returns to {}, and repeats any output since then. Go on?",
            printable(path)
        ))?,
        None => warn_if_finished(&controller),
    }
    let stops_job = target.jobmanagers != running.jobmanagers || verb.from.is_some();
    let request = Request {
        spares_batch: !batch::confirm_stop(&controller, stops_job)?,
        returns_to: number,
        change: Some(format!("rollback to version {number}")),
        from: verb.from.clone(),
        stateless,
        specification: Some(target.clone()),
        ..Request::default()
    };
    carry_out(&verb.named, &controller, request, &target).await
}

pub(super) async fn savepoint(verb: &Savepoint, context: &Context) -> Result<(), Failure> {
    let name = &verb.named.name;
    let controller = Controller::read(context, name).await?;
    let (application, specification) = current(&controller).await?;
    refuse_idle(name, application)?;
    let key = format!("{SAVEPOINT_PREFIX}{:032x}", rand::random::<u128>());
    controller.write(&key, &serde_json::json!({"directory": verb.dir}), 0, &specification).await?;
    if verb.named.wait.wait.ms == 0 {
        context
            .printer
            .done(&controller.cluster, &format!("accepted; `slotkeeper flink get {name}` will list it"));
        return Ok(());
    }
    let step = async || match controller.record::<FlinkSavepoint>(&name.controller(), &key).await? {
        Some((FlinkSavepoint { error: Some(error), .. }, _)) => {
            Err(Failure::new(Exit::Refused, format!("the savepoint has failed: {}", printable(&error))))
        }
        Some((taken, _)) if taken.path.is_some() => Ok(Step::Done(taken)),
        _ => {
            refuse_idle(name, Cluster::existing(context, name).await?.applied()?)?;
            Ok(Step::Pending("waiting for the savepoint".to_owned()))
        }
    };
    let taken = verb.named.wait.until(&controller, step).await?;
    context.printer.data(&taken, |taken| printable(taken.path.as_deref().unwrap_or_default()) + "\n");
    Ok(())
}

fn refuse_idle(name: &ClusterName, application: &FlinkApplication) -> Result<(), Failure> {
    if !application.is_idle() {
        return Ok(());
    }
    let failure = Failure::new(Exit::Refused, format!("`{name}` does not run: it is {}", application.phase));
    Err(failure.with_hint(format!("`slotkeeper flink get {name}` shows the path of its newest state")))
}

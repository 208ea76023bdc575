//! Scenarios: one of the storms' faults against three servers under load, with checks of its own.
//!
//! A scenario counts only if the fault's effect is seen at the beginning and at the end of the hold.
//! `chaos/methods.md` lists the checks.
//!
//! `run` has the steps that all scenarios share, and `crashes`, `partitions`, `unfit` and `slow` have the
//! scenarios. They act on a `target`, which is `local` or `compose`, and observe it through `api`.

mod api;
mod cli;
mod compose;
mod crashes;
mod load;
mod local;
mod machines;
mod options;
mod partitions;
mod run;
mod slow;
mod target;
mod unfit;
mod waiting;
mod work;
mod write_gap;

use std::path::Path;

use clap::ValueEnum;

pub use self::options::Options;
use self::options::{Scenario, TargetKind};
use crate::outcome::{Checked, OrFail, guarded};
use crate::runner;

/// The verb `scenario`.
pub async fn run(options: &Options) -> Checked<String> {
    let (name, target) = (options.name, options.target);
    let fits = |name: &Scenario| target == TargetKind::Local || !name.slows_servers();
    fits(&name).or_invalid(format!("there is no scenario {name} on {target}"))?;
    if target == TargetKind::Local {
        runner::enter_namespaces(name.probes())?;
    }

    if name == Scenario::All {
        let names = Scenario::value_variants().iter().filter(|name| **name != Scenario::All && fits(name));
        let run = |name: &Scenario| (name.to_string(), format!("scenario {}", options.arguments(*name)));
        return runner::run_set(names.map(run).collect()).await;
    }

    let command = format!("chaos/scenario {}", options.arguments(name));
    runner::run_one(&command, options.keep, async |folder| match target {
        TargetKind::Local => run_locally(options, folder).await,
        TargetKind::Compose => run_on_compose(options, folder).await,
    })
    .await?;
    Ok(format!("{name} on {target}, seed {}", options.seed))
}

async fn run_locally(options: &Options, folder: &Path) -> Checked {
    guarded(async {
        let mut servers = local::Local::start(options, folder).await?;
        run::exercise(options, folder, &mut servers).await
    })
    .await
}

async fn run_on_compose(options: &Options, folder: &Path) -> Checked {
    let mut project = compose::Project::find(folder)?;
    let result = guarded(async {
        project.equip(options.name).await?;
        run::exercise(options, folder, &mut project).await
    })
    .await;

    // The cluster outlives the run, so it is restored after a failure and after an interrupt too.
    let restored = project.restore().await.inspect_err(|failure| tracing::error!("{failure:?}"));
    result.and(restored)
}

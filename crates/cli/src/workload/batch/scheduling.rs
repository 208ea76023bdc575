//! `slotkeeper submit --every`: creates or replaces a schedule.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::schedules::{Schedule, ScheduleRequest};
use slotkeeper_base::terminal::printable;

use super::submission::{Submission, prepare_all};
use super::submit::warn_if_not_notified;
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::schedules;

/// `all` is one job, or the stages of a pipeline.
pub(super) async fn put_schedule(
    name: Option<&JobId>,
    all: &mut [Submission],
    every: String,
    context: &Context,
) -> Result<(), Failure> {
    let unnamed = || {
        Failure::usage("a schedule needs a name")
            .with_hint("for example `slotkeeper submit nightly --every …`")
    };
    let name = name.ok_or_else(unnamed)?.as_str();
    let earlier = match context.client.schedule(name).await {
        Err(error) if error.code() == Some(ProblemCode::NotFound) => None,
        answer => Some(answer?),
    };
    if let Some(exposed) = earlier.as_ref().and_then(|earlier| newly_readable(earlier, all)) {
        context.confirm(&printable(&format!(
            "{exposed} is private in schedule `{name}`, and your colleagues could read it in the new version, which \
             has no `--private-env`. Replace the schedule?"
        )))?;
    }

    // An upload must go to the queue that the servers keep for its stage.
    if let Some(earlier) = &earlier {
        let is_pipeline = all.len() > 1;
        let has_user = schedules::belongs_to_user(earlier, context).await;
        for given in all.iter_mut() {
            given.keeps_owner = has_user;
            let name = given.id.as_ref().filter(|_| is_pipeline).map(JobId::as_str);
            let before = earlier.stages.iter().find(|stage| Some(stage.stage.as_str()) == name);
            given
                .job
                .queue
                .get_or_insert_with(|| before.map_or(&earlier.queue, |stage| &stage.queue).clone());
        }
    }

    // A forgotten `--env-file` must not upload the password with the folder.
    let earlier_secrets = earlier.as_ref().map(schedules::secret_paths).unwrap_or_default();
    let mut stages = prepare_all(all, earlier_secrets, context).await?;
    let job = if stages.len() == 1 { stages.pop() } else { None };
    let request = ScheduleRequest { every, zone: all[0].timing.zone.clone(), job, stages };
    let schedule = context.client.put_schedule(name, &request).await;
    let schedule = schedule.map_err(|error| super::pipeline::failure(error, all, schedules::failure))?;

    schedules::report_change(&schedule, earlier.as_ref(), context);
    warn_if_not_notified(all.iter().map(|given| &given.request), context).await;
    Ok(())
}

/// Names a value that `earlier` keeps from colleagues, and that the new version would show them.
fn newly_readable(earlier: &Schedule, all: &[Submission]) -> Option<String> {
    let first = (earlier.private_env, &earlier.env_files, &earlier.launch);
    let stages = earlier.stages.iter().map(|stage| (stage.private_env, &stage.env_files, &stage.launch));
    let before: Vec<_> = [first].into_iter().chain(stages).collect();

    // A stage that was public stays so without a question, but a renamed variable must not become public.
    let launches =
        |wanted: bool| before.iter().filter(move |own| own.0 == wanted).filter_map(|own| own.2.as_ref());
    let had_private_values = launches(true).next().is_some();
    let was_private = |name: &String| {
        let was_public = launches(false).any(|launch| launch.env.contains_key(name));
        let was_hidden = launches(true).any(|launch| launch.env.contains_key(name));
        before.iter().any(|own| own.1.contains_key(name)) || was_hidden || (had_private_values && !was_public)
    };
    let had_private_table = launches(true).any(|launch| launch.terms().has_table());

    all.iter().filter(|given| !given.job.private_env).find_map(|given| {
        let variable = LaunchTerms(&given.command.env).plain_variables().find(|(name, _)| was_private(name));
        let table = (had_private_table && given.table.given().is_some()).then(|| "the table".to_owned());
        variable.map(|(name, _)| format!("`{name}`")).or(table)
    })
}

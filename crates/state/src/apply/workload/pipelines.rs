//! Creates the jobs of a pipeline: all of them, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, invalid};
use crate::runs::{Run, STAGES_MAX, Stage};
use crate::{
    AwaitedEnd, Dependency, FeatureLevel, InputSource, JobId, JobSubmission, Launch, Rejection, Reply,
};

/// The job of each stage that has been created, by the stage's name.
type Created = BTreeMap<JobId, InputSource>;

/// Each stage comes with its name, and the names that it waits for.
pub fn check_stages<'a>(stages: &[(Option<&'a JobId>, Vec<&'a JobId>)]) -> Result<(), Rejection> {
    if stages.is_empty() {
        return Err(invalid("stages", "a pipeline has at least one"));
    }
    check_length("stages", stages.len(), STAGES_MAX)?;

    // From the last stage to the first, so that `later` has the stages after the present one.
    let mut later = BTreeSet::new();
    for (name, awaited) in stages.iter().rev() {
        let name = name.ok_or_else(|| invalid("stages", "each stage needs a name"))?;
        if !later.insert(name) {
            return Err(invalid("stages", &format!("two stages have the name `{name}`")));
        }
        if let Some(other) = awaited.iter().find(|other| later.contains(**other)) {
            let problem = format!("stage `{name}` waits for `{other}`, which must come before it");
            return Err(invalid("stages", &problem));
        }
    }
    Ok(())
}

pub(crate) fn check_submissions<'a>(
    stages: impl Iterator<Item = &'a JobSubmission>,
) -> Result<(), Rejection> {
    let mut named = Vec::new();
    for stage in stages {
        if stage.batch.is_none() {
            return Err(invalid("stages", "each stage needs a batch"));
        }
        named.push((stage.id.as_ref(), stage.dependencies().iter().map(|own| &own.job).collect()));
    }
    check_stages(&named)
}

/// How jobs must have ended before a stage can run.
type NeededEnds<'a> = BTreeMap<&'a JobId, AwaitedEnd>;

/// Refuses a stage that needs one job both to succeed and to fail, also through the stages between. Only the
/// API checks this, because stored logs have such pipelines.
pub fn check_conditions(stages: &[JobSubmission]) -> Result<(), Rejection> {
    let mut by_stage: BTreeMap<&JobId, NeededEnds<'_>> = BTreeMap::new();
    for stage in stages {
        let Some(name) = &stage.id else { continue };
        let never = |job: &JobId, advice: &str| {
            let problem =
                format!("stage `{name}` can never run, because `{job}` would have to succeed and to fail");
            invalid("stages", &(problem + advice))
        };

        let mut needed = NeededEnds::new();
        let mut alternatives = Vec::new();
        for dependency in stage.dependencies() {
            match dependency.awaits {
                AwaitedEnd::Any => {}
                AwaitedEnd::AnyFailure => alternatives.push(dependency),
                AwaitedEnd::Success | AwaitedEnd::Failure => {
                    let advice = "; `after_any_failure` needs only one of its stages to fail";
                    needed = with_needs(needed, dependency, &by_stage).map_err(|job| never(job, advice))?;
                }
            }
        }

        let tried =
            alternatives.into_iter().map(|dependency| with_needs(needed.clone(), dependency, &by_stage));
        let (possible, impossible): (Vec<_>, Vec<_>) = tried.partition(Result::is_ok);
        match (&possible[..], impossible.first()) {
            ([], Some(Err(job))) => return Err(never(job, "")),
            ([Ok(only)], _) => needed.clone_from(only),
            _ => {}
        }
        by_stage.insert(name, needed);
    }
    Ok(())
}

/// Adds the awaited end, and what that job needs to run at all. Fails with a job that would need both ends.
fn with_needs<'a>(
    mut needed: NeededEnds<'a>,
    Dependency { job, awaits }: &'a Dependency,
    by_stage: &BTreeMap<&JobId, NeededEnds<'a>>,
) -> Result<NeededEnds<'a>, &'a JobId> {
    let own_end = if *awaits == AwaitedEnd::Success { AwaitedEnd::Success } else { AwaitedEnd::Failure };
    let earlier = by_stage.get(job).into_iter().flatten().map(|(job, end)| (*job, *end));
    for (job, end) in earlier.chain([(job, own_end)]) {
        if needed.insert(job, end).is_some_and(|other| other != end) {
            return Err(job);
        }
    }
    Ok(needed)
}

impl Transaction<'_> {
    pub(crate) fn submit_pipeline(
        &mut self,
        id: Option<&JobId>,
        stages: &[JobSubmission],
    ) -> Result<Reply, Rejection> {
        check_submissions(stages.iter())?;
        // Below level 8, the jobs of a pipeline without an id know nothing of each other.
        let first_stage = stages[0].id.as_ref();
        let run_id = if self.state.feature_level() >= FeatureLevel::EIGHT { id.or(first_stage) } else { id };
        let run = run_id.map(|run_id| {
            let stages = Stage::list(stages.iter());
            Arc::new(Run { id: run_id.clone(), stages, schedule: None, date: None, is_unnamed: id.is_none() })
        });
        if let Some(id) = id.filter(|id| self.is_registered_job(id) || self.state.pipeline(id).is_some()) {
            return Err(Rejection::BatchConflict(id.clone()));
        }

        self.submit_stages(run.as_ref(), stages.iter().cloned())?;

        // Clients look for a job first, so a deleted one with this id would hide the pipeline.
        let is_deleted_job =
            |id: &&JobId| self.state.jobs.get(*id).is_some_and(|job| job.allocations.is_empty());
        if let Some(id) = id.filter(is_deleted_job)
            && self.state.feature_level() >= FeatureLevel::EIGHT
        {
            self.forget_job(id);
        }
        Ok(Reply::Done)
    }

    fn is_registered_job(&self, id: &JobId) -> bool {
        self.state.jobs.get(id).is_some_and(|job| job.is_registered()) || self.state.history().has(id)
    }

    /// Without a run, the name of a stage is also the id of its job.
    pub(crate) fn submit_stages(
        &mut self,
        run: Option<&Arc<Run>>,
        stages: impl Iterator<Item = JobSubmission>,
    ) -> Result<(), Rejection> {
        let mut created = Created::new();
        let mut undo = Vec::new();
        for mut stage in stages {
            let name = stage.id.clone().expect("the stages were checked");
            let id = run.map_or(Some(name.clone()), |run| run.job_for_stage(&name));
            let id =
                id.ok_or_else(|| invalid("stages", &format!("the job id of stage `{name}` is too long")));

            link_to_earlier_stages(&mut stage, run, &created);
            match id.and_then(|id| Ok((self.submit_job_as(&id, &stage)?, id))) {
                Ok((before, job)) => {
                    let created_at = self.state.jobs.get(&job).expect("it was just created").created_at;
                    created.insert(name, InputSource { job, created_at });
                    undo.push(before);
                }
                Err(rejection) => {
                    undo.into_iter().rev().for_each(|before| self.roll_back(before));
                    return Err(rejection);
                }
            }
        }
        Ok(())
    }
}

/// Replaces the names of earlier stages by the ids of their jobs.
fn link_to_earlier_stages(stage: &mut JobSubmission, run: Option<&Arc<Run>>, created: &Created) {
    if let Some((_, options)) = &mut stage.batch {
        let options = Arc::make_mut(options);
        options.run = run.cloned();
        for dependency in &mut options.after {
            if let Some(earlier) = created.get(&dependency.job) {
                dependency.job = earlier.job.clone();
            }
        }
    }

    let named: Vec<_> = stage.launch().into_iter().flat_map(Launch::input_sources).collect();
    if named.is_empty() {
        return;
    }
    let sources: Vec<_> =
        named.iter().map(|source| created.get(&source.job).unwrap_or(source).to_string()).collect();

    // A script finds the results under the stage's name, which is the same in every run.
    let renamed = named.iter().filter_map(|source| Some((&created.get(&source.job)?.job, &source.job)));
    let folders: Vec<_> =
        renamed.filter(|(job, name)| job != name).map(|(job, name)| format!("{job}={name}")).collect();

    let env = &mut stage.launch_mut().expect("it has input sources").env;
    env.insert(Launch::INPUT_FROM.to_owned(), sources.join(","));
    if !folders.is_empty() {
        env.insert(Launch::INPUT_FOLDERS.to_owned(), folders.join(","));
    }
}

//! Replaces a secret in all stages of a pipeline that have it.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::secrets::{EnvFile, StoredSecret, StoredSecrets};
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_leader::Intent;
use slotkeeper_state::{Command, JobId, Name, QueueName, TaskRetry};

use super::batch_controls::secret_variables;
use super::batches::job_with_person;
use super::schedule_changes::{Origin, origin};
use crate::response::error::Refusal;
use crate::{App, store};

/// A stage that has the secret.
struct User {
    job: JobId,
    queue: QueueName,
    owner: Option<Name>,
    origin: Option<Origin>,
}

/// Checks all secrets before it changes any stage. `jobs` are in the working state.
pub(super) async fn replace(
    app: &App,
    jobs: &[JobId],
    env_files: &BTreeMap<String, EnvFile>,
) -> Result<(), Refusal> {
    let mut by_job: BTreeMap<JobId, StoredSecrets> = BTreeMap::new();
    for (variable, file) in env_files {
        let users = users_of(app, jobs, variable)?;
        let given = BTreeMap::from([(variable.clone(), file.clone())]);
        let secret = store::secrets_in(&users[0].queue, users[0].owner.as_ref(), &given)?.remove(variable);
        let StoredSecret { dir, path } = secret.expect("it was just named");

        // A secret works only in its own queue, so each stage gets a copy.
        let store = store::open(app)?;
        let value = store.secret(variable, &dir).await?;
        for User { job, queue, owner, .. } in users {
            let id = store.put_secret(queue.clone(), owner, &value).await?.dir_id;
            let copy = StoredSecret { dir: StoredDir { queue, id }, path: path.clone() };
            by_job.entry(job).or_default().insert(variable.clone(), copy);
        }
    }

    for (job, secrets) in by_job {
        let only_secrets = TaskRetry {
            job,
            tasks: Some(BTreeSet::new()),
            lost: BTreeSet::new(),
            change: Default::default(),
            table: None,
            secrets: secret_variables(secrets),
        };
        app.submit(None, Intent::Command(Command::RetryTasks(only_secrets))).await?;
    }
    Ok(())
}

/// At least one stage, and all of them got the variable from the same file.
fn users_of(app: &App, jobs: &[JobId], variable: &str) -> Result<Vec<User>, Refusal> {
    let mut users = Vec::new();
    for id in jobs {
        let (job, owner) = job_with_person(app, id)?;
        let Some(launch) = job.batch.as_ref().and_then(|batch| batch.launch()) else { continue };
        if LaunchTerms(&launch.env).secrets().contains_key(variable) {
            users.push(User {
                job: id.clone(),
                queue: job.queue.clone(),
                owner,
                origin: origin(launch, variable),
            });
        }
    }

    let problem = match users.first() {
        None => format!("no stage has the secret `{variable}`, and a retry adds none"),
        Some(first) if users.iter().any(|user| user.origin != first.origin) => {
            format!(
                "the stages have different values of `{variable}`; retry the stage that needs the new one"
            )
        }
        Some(_) => return Ok(users),
    };
    Err(Refusal::invalid("env_files", problem))
}

//! Short forms of ids.
//!
//! Only `describe` takes the prefix of a name: scripts rely on `get` and `delete` to fail for a name that
//! does not exist.

use slotkeeper_client::{AllocationFilter, ClientError, JobFilter, TaskManagerFilter};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs;

/// The one id that `matches`; `given` itself if none does, so that the server's error names it.
fn unique(
    given: &str,
    ids: impl Iterator<Item = String>,
    matches: impl Fn(&str) -> bool,
) -> Result<String, Failure> {
    let mut found: Vec<String> = ids.filter(|id| matches(id)).collect();
    if found.len() > 1 {
        let (count, first) = (found.len(), found[..found.len().min(5)].join(", "));
        return Err(Failure::new(Exit::Refused, format!("`{given}` fits {count} ids, such as {first}")));
    }
    Ok(found.pop().unwrap_or_else(|| given.to_owned()))
}

fn exists<T>(answer: Result<T, ClientError>) -> Result<bool, ClientError> {
    match answer {
        Err(ClientError::Refused(problem)) if matches!(problem.status, 400 | 404) => Ok(false),
        other => other.map(|_| true),
    }
}

/// The id of a job or a run.
pub(crate) async fn job(given: &str, context: &Context) -> Result<String, Failure> {
    if exists(context.client.job(given).await)? || runs::find(given, context).await?.is_some() {
        return Ok(given.to_owned());
    }
    let jobs = context.client.all_jobs(JobFilter::default()).await?;
    unique(given, jobs.iter().map(|job| job.job_id.to_string()), |id| id.starts_with(given))
}

/// For a failure that names an unknown job, names the stages of that run, or suggests a similar job.
pub(crate) async fn suggest_job(failure: Failure, context: &Context) -> Failure {
    const SEARCH_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

    let failure = runs::name_stages(failure, context).await;
    let Some(given) = failure.unknown_job() else { return failure };

    if let Ok(Ok(_)) = tokio::time::timeout(SEARCH_TIME_MAX, context.client.schedule(given)).await {
        let hint =
            format!("`{given}` is a schedule; `slotkeeper schedules get {given}` lists the jobs of its runs");
        return failure.with_hint(hint);
    }

    let listing = context.client.all_jobs(Default::default());
    let jobs =
        tokio::time::timeout(SEARCH_TIME_MAX, listing).await.ok().and_then(Result::ok).unwrap_or_default();

    // Numbers that look alike belong to unrelated jobs.
    let edits_max = if given.parse::<u64>().is_ok() { 0 } else { (given.len() / 3).min(2) };
    let edits = |job: &slotkeeper_api::workload::jobs::Job| match &job.name {
        Some(name) if name == given => 0,
        _ => strsim::osa_distance(given, job.job_id.as_str()),
    };
    let similar = jobs.iter().filter(|job| job.finished_at.is_none() && edits(job) <= edits_max);
    match similar.min_by_key(|job| (edits(job), std::cmp::Reverse(job.created_at.unix_ms))) {
        Some(job) => failure.with_hint(format!("did you mean job `{}`?", job.job_id)),
        None => failure,
    }
}

pub(crate) async fn task_manager(given: &str, context: &Context) -> Result<String, Failure> {
    if exists(context.client.task_manager(given).await)? {
        return Ok(given.to_owned());
    }
    let all = context.client.all_task_managers(TaskManagerFilter::default()).await?;
    unique(given, all.iter().map(|item| item.task_manager_id.to_string()), |id| id.starts_with(given))
}

/// The id of the token that starts with `given`, if that has 4 to 15 digits.
pub(crate) async fn token(given: &str, context: &Context) -> Result<String, Failure> {
    if !(4..16).contains(&given.len()) {
        return Ok(given.to_owned());
    }
    let (tokens, start) = (context.client.all_tokens().await?, given.to_ascii_lowercase());
    let id = unique(given, tokens.into_iter().map(|token| token.token_id), |id| id.starts_with(&start))?;
    if id == given {
        return Err(Failure::new(Exit::Refused, format!("no token's id starts with `{given}`")));
    }
    Ok(id)
}

/// An allocation's id, or at least four digits of it.
pub(crate) fn allocation_text(text: &str) -> Result<String, String> {
    let is_part =
        (4..36).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    match text.parse::<uuid::Uuid>() {
        Ok(id) => Ok(id.to_string()),
        Err(_) if is_part => Ok(text.to_ascii_lowercase()),
        Err(_) => Err("an allocation is a UUID, or at least four digits of its start or end".to_owned()),
    }
}

/// The id of the living allocation, or else the ended one, that starts or ends with `given`. The ids of one
/// cluster differ at their ends.
pub(crate) async fn allocation(
    given: &str,
    job: Option<&str>,
    context: &Context,
) -> Result<uuid::Uuid, Failure> {
    if let Ok(id) = given.parse() {
        return Ok(id);
    }
    let (mut ids, mut filter) =
        (Vec::new(), AllocationFilter { limit: Some(1000), ..AllocationFilter::default() });
    loop {
        let page = match job {
            Some(job) => context.client.allocations_of_job(job, &filter).await?,
            None => context.client.allocations(&filter).await?,
        };
        ids.extend(page.items.iter().map(|item| item.allocation_id.to_string()));
        filter.cursor = page.next_cursor;
        if filter.cursor.is_none() {
            break;
        }
    }
    let matches = |id: &str| id.starts_with(given) || id.ends_with(given);
    let mut has_more = !ids.iter().any(|id| matches(id));
    while has_more {
        let page = context.client.ended_allocations(job, &filter).await?;
        ids.extend(page.items.iter().map(|item| item.allocation_id.to_string()));
        (has_more, filter.cursor) = (page.next_cursor.is_some(), page.next_cursor);
    }
    let id = unique(given, ids.into_iter(), matches)?;
    id.parse().map_err(|_| {
        Failure::new(Exit::Refused, format!("no known allocation starts or ends with `{given}`"))
    })
}

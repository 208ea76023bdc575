//! Most Slurm jobs never call the cluster, so their tokens are stored only at the first use.
//!
//! The caller's text only names the allocation. The token that counts comes from the agent.

use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::relay::{Finding, Question, Topic};
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_state::{AllocationId, JobId, State, TaskManagerId};

use super::{Actor, AuthMode};
use crate::response::error::Refusal;
use crate::{App, relay};

/// Has the agent store the token of an allocation, if it is still deferred.
pub(super) async fn fetch(app: &App, id: AllocationId) -> Result<(), Refusal> {
    if app.security.auth == AuthMode::Off {
        return Ok(());
    }
    if app.leads() {
        // A new leader may not have applied the grant yet.
        app.services.leader.caught_up().await?;
    }
    let Some((job_id, agent)) = deferred(&app.state(), id) else { return Ok(()) };

    let question = Question { job_id, after: 0, topic: Topic::Token { id } };
    match relay::ask(app.clone(), agent, question, relay::permit(app, &Actor::default())?).await {
        Ok(Finding::Count(_) | Finding::Missing) => Ok(()),
        Err(refusal) if refusal.code() != ProblemCode::AgentUnreachable => Err(refusal),
        _ => {
            let detail = "the first use of this token needs the agent of its slot, which does not answer";
            Err(Problem::new(ProblemCode::AgentUnreachable, detail).with_retry_after_ms(500).into())
        }
    }
}

fn deferred(state: &State, id: AllocationId) -> Option<(JobId, TaskManagerId)> {
    let slot = state.allocations().get(&id)?;
    let launch = slot.work.as_ref()?.launch.as_ref()?;
    let is_deferred = LaunchTerms(&launch.env).defers_token() && !state.has_allocation_token(id);
    is_deferred.then(|| (slot.job.clone(), slot.task_manager.clone()))
}

//! Decides as which Unix user the launchers that name none run their work.

use slotkeeper_agent::{Launcher, UserRange, may_switch_users};

use super::options::AgentVerb;
use crate::failure::Failure;

/// On a cluster with tokens, work runs as the agent's user only if the configuration names that user.
pub(super) fn choose(launcher: &mut Launcher, verb: &AgentVerb, has_token: bool) -> Result<(), Failure> {
    if launcher.user.is_some() || launcher.as_owner {
        return Ok(());
    }

    launcher.user.clone_from(&verb.work_user);
    launcher.work_users.clone_from(&verb.work_users);
    if !has_token || launcher.user.is_some() || launcher.work_users.is_some() {
        return Ok(());
    }

    if !may_switch_users() {
        let own = format!("{}:{}", rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let problem = "this agent cannot switch users, so each job could read the agent's token and the \
                       secrets of all other jobs";
        return Err(Failure::usage(format!(
            "{problem}; start the agent as root, or accept that with `--work-user {own}`"
        )));
    }
    launcher.work_users = Some(UserRange::default());
    Ok(())
}

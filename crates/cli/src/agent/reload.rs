//! The signals of a running agent: SIGHUP reloads its file, and the others end it.

use std::fs::File;
use std::path::Path;

use slotkeeper_agent::{AgentEnd, AgentHandle, Launchers};
use slotkeeper_base::logging::{error, info, warn};
use slotkeeper_server::signals::StopSignals;

use super::options::{AgentVerb, OnExit};
use crate::agent;
use crate::context::Context;
use crate::failure::Failure;

pub(crate) struct Reload {
    /// The options that the agent runs with.
    verb: AgentVerb,
    context: Context,
    has_work_dir: bool,
    had_terminal: bool,
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

impl Reload {
    pub(crate) fn new(verb: &AgentVerb, context: &Context, has_work_dir: bool) -> Self {
        Self { verb: verb.clone(), context: context.clone(), has_work_dir, had_terminal: has_terminal() }
    }

    pub(crate) async fn until_end(mut self, mut agent: AgentHandle, signals: &mut StopSignals) -> AgentEnd {
        loop {
            let signal = tokio::select! {
                end = agent.ended() => return end,
                signal = signals.next() => signal,
            };
            // SIGHUP also means that the terminal was closed.
            let is_reload = signal == "SIGHUP" && (!self.had_terminal || has_terminal());
            let Some(path) = self.verb.config.clone().filter(|_| is_reload) else {
                info!(signal, "the agent is asked to end");
                return match self.verb.on_exit {
                    OnExit::Keep if !self.verb.pool_worker => agent.detach().await,
                    OnExit::Keep | OnExit::Stop => agent.leave().await,
                };
            };
            match self.reload(&path, &agent) {
                Ok(()) => info!("reloaded the launchers, the labels and on_exit"),
                Err(failure) => error!(problem = failure.message, "the configuration is not reloaded"),
            }
        }
    }

    fn reload(&mut self, path: &Path, agent: &AgentHandle) -> Result<(), Failure> {
        let (verb, launchers, context) = agent::read_file(path)?;
        let context = if self.context.saved.is_some() { self.context.clone() } else { context };
        let (registration, launch) =
            tokio::task::block_in_place(|| agent::offer(&verb, launchers, &context, false))?;
        let launchers = launch.map(|launch| launch.launchers).unwrap_or_default();
        if !self.has_work_dir && !launchers.is_empty() {
            return Err(Failure::usage("the first launcher needs a restart of the agent"));
        }
        agent.reload(Launchers::check(&launchers).map_err(agent::not_started)?, registration.labels);
        (self.verb.labels, self.verb.on_exit) = (verb.labels.clone(), verb.on_exit);
        self.verb.work_user.clone_from(&verb.work_user);
        self.verb.work_users.clone_from(&verb.work_users);
        if format!("{verb:?}") != format!("{:?}", self.verb) || context.servers != self.context.servers {
            warn!("other options have changed too; they take effect when the agent restarts");
        }
        Ok(())
    }
}

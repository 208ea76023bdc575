//! The scenarios in which servers are killed, stopped or restarted.

use super::run::Run;
use super::target::{SERVERS, Server, State};
use super::waiting::{EFFECT_SECONDS, TERMINATE_SECONDS, all, within};
use crate::outcome::{Checked, OrFail};

impl Run<'_> {
    pub async fn kill_leader(&mut self) -> Checked {
        let victim = self.leader().await?;
        self.kill(&[victim]).await?;
        self.expect_service_without(victim, self.options.recovery).await?;

        self.hold(async || self.are_down(&[victim]).await).await?;
        self.start(victim)
    }

    pub async fn kill_all(&mut self) -> Checked {
        self.kill(&SERVERS).await?;
        self.hold(async || self.are_down(&SERVERS).await).await?;
        [Server(2), Server(0), Server(1)].into_iter().try_for_each(|server| self.start(server))
    }

    /// The leader continues after the hold, unaware of the gap.
    pub async fn stop_leader(&self) -> Checked {
        let victim = self.leader().await?;
        let is_stopped =
            async || self.target.state(victim) == Some(State::Paused) && !self.api.answers(victim).await;

        tracing::info!("stop {victim}");
        self.target.pause(victim)?;
        within(EFFECT_SECONDS, is_stopped).await.or_invalid(format!("{victim} still runs or answers"))?;
        self.expect_service_without(victim, self.options.recovery).await?;
        self.hold(is_stopped).await?;

        tracing::info!("continue {victim}");
        self.target.resume(victim)?;
        (self.target.state(victim) != Some(State::Paused)).or_invalid(format!("{victim} is still stopped"))
    }

    /// The leader comes last.
    pub async fn restart_in_turn(&mut self) -> Checked {
        let leader = self.leader().await?;
        for server in leader.others().into_iter().chain([leader]) {
            self.restart(server).await?;
        }

        // No fault is left, but the cluster must still serve during the hold.
        self.hold(async || true).await
    }

    async fn restart(&mut self, server: Server) -> Checked {
        // Afterwards, an earlier exit could not be told from the requested one.
        self.expect_no_exit()?;
        let pid = self.target.pid(server)?;

        tracing::info!("ask {server} to end");
        let status = self.target.terminate(server)?;
        let status = status
            .or_violation(format!("{server} has no exit status {TERMINATE_SECONDS} s after SIGTERM"))?;
        let last_line = self.target.last_log_line(server);
        (status == 0).or_violation(format!("{server} exits with {status} on SIGTERM, after: {last_line}"))?;
        (self.target.state(server) == Some(State::Ended)).or_invalid(format!("{server} still runs"))?;

        self.start(server)?;
        self.expect_whole(&format!("the restart of {server}")).await?;
        (self.target.pid(server)? != pid).or_invalid(format!("{server} was not restarted"))
    }

    pub async fn kill(&mut self, victims: &[Server]) -> Checked {
        victims.iter().for_each(|victim| tracing::info!("kill {victim}"));
        self.target.kill(victims)?;
        within(EFFECT_SECONDS, async || self.are_down(victims).await)
            .await
            .or_invalid("a server was killed and still runs or answers")
    }

    pub async fn are_down(&self, servers: &[Server]) -> bool {
        all(servers, async |server| {
            self.target.state(*server) == Some(State::Ended) && !self.api.answers(*server).await
        })
        .await
    }

    pub fn start(&mut self, server: Server) -> Checked {
        tracing::info!("start {server}");
        self.target.start(server)
    }
}

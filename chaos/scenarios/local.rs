//! The target `local`: three servers, each in a network namespace of its own, and some agents.

use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::api::Api;
use super::cli::{Background, Cli};
use super::machines::Machines;
use super::options::Options;
use super::target::{SERVERS, Server, State, Target};
use super::waiting::{TERMINATE_SECONDS, within_blocking};
use crate::cluster::Cluster;
use crate::control_group::is_stopped;
use crate::outcome::Checked;
use crate::storm::network::Network;
use crate::{runner, strace};

pub struct Local {
    agents: Vec<Background>,
    cluster: Cluster,
    network: Network,
    folder: PathBuf,
}

impl Local {
    pub async fn start(options: &Options, folder: &Path) -> Checked<Self> {
        let network = Network::create(SERVERS.len()).await?;
        let machines = Machines::in_folder(folder);
        let variables = machines.prepare(options.name, &machines.folder)?;

        let extra = std::env::var("SLOTKEEPER_SERVER_ARGS").unwrap_or_default();
        let arguments: Vec<_> = ["--auth", "off"].into_iter().chain(extra.split_whitespace()).collect();
        let mut cluster = Cluster::empty_on(Network::ground(), &runner::program(), &arguments);
        cluster.keep_folder();
        let peers = cluster.initial_cluster(SERVERS.len());
        for variables in variables {
            let index = cluster.reserve();
            let env = ["env".to_owned(), format!("SLOTKEEPER_INITIAL_CLUSTER={peers}")];
            cluster.run_under(index, &[&env[..], &variables].concat());
            cluster.start_server(index);
        }
        let mut local = Self { agents: Vec::new(), cluster, network, folder: folder.to_owned() };

        let cli = Cli::new(options.target, folder, &local.api().urls);
        let extra = std::env::var("SLOTKEEPER_AGENT_ARGS").unwrap_or_default();
        for id in (1..=options.agents).map(|number| format!("agent-{number}")) {
            let mut arguments = vec!["agent", "--id", &id, "--slots", "8"];
            arguments.extend(extra.split_whitespace());
            local.agents.push(cli.spawn(&id, &arguments)?);
        }
        Ok(local)
    }
}

impl Target for Local {
    fn api(&self) -> Api {
        let addresses = SERVERS.map(|server| self.cluster.servers[server.0].api_addr.clone());
        Api::new(addresses.each_ref().map(|address| format!("http://{address}")), addresses)
    }

    fn network(&self) -> Checked<Network> {
        Ok(self.network.clone())
    }

    fn state(&self, Server(index): Server) -> Option<State> {
        if !self.cluster.running().contains(&index) || strace::has_exited(self.cluster.pid(index)) {
            return Some(State::Ended);
        }
        Some(if is_stopped(self.cluster.pid(index)) { State::Paused } else { State::Running })
    }

    fn pid(&self, server: Server) -> Checked<u32> {
        Ok(self.cluster.pid(server.0))
    }

    fn log(&self, server: Server) -> String {
        self.cluster.log(server.0)
    }

    fn start(&mut self, server: Server) -> Checked {
        self.cluster.start_server(server.0);
        Ok(())
    }

    fn kill(&mut self, servers: &[Server]) -> Checked {
        for server in servers {
            self.cluster.signal(server.0, Signal::KILL);
        }
        for server in servers {
            self.cluster.wait_exit(server.0);
        }
        Ok(())
    }

    fn terminate(&mut self, Server(index): Server) -> Checked<Option<i32>> {
        self.cluster.signal(index, Signal::TERM);
        let has_ended = within_blocking(TERMINATE_SECONDS, || self.cluster.has_ended(index));
        Ok(if has_ended { self.cluster.wait_exit(index) } else { None })
    }

    fn pause(&self, server: Server) -> Checked {
        self.cluster.signal(server.0, Signal::STOP);
        Ok(())
    }

    fn resume(&self, server: Server) -> Checked {
        self.cluster.signal(server.0, Signal::CONT);
        Ok(())
    }

    fn other_exits(&self) -> Vec<String> {
        let ended = (1..).zip(&self.agents).filter(|(_, agent)| !agent.is_running());
        ended.map(|(number, _)| format!("agent-{number}")).collect()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            let _ended_already = agent.0.kill();
        }

        // A killed process leaves these files of libfaketime behind.
        for pid in self.cluster.running().into_iter().map(|index| self.cluster.pid(index)) {
            let _absent = std::fs::remove_file(format!("/dev/shm/faketime_shm_{pid}"));
            let _absent = std::fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}"));
        }

        for server in SERVERS {
            let log = self.folder.join(format!("server-{}.log", server.number()));
            let _absent = std::fs::rename(self.cluster.log_file(server.0), log);
        }
    }
}

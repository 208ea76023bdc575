//! The three servers of a scenario, whether they are processes or containers.

use std::fmt;

use super::api::Api;
use crate::outcome::Checked;
use crate::storm::network::Network;

/// A server's index, from 0. Messages, containers and logs count from 1.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Server(pub usize);

pub const SERVERS: [Server; 3] = [Server(0), Server(1), Server(2)];

impl Server {
    pub fn number(self) -> usize {
        self.0 + 1
    }

    pub fn others(self) -> [Self; 2] {
        [Self((self.0 + 1) % 3), Self((self.0 + 2) % 3)]
    }

    pub fn another(self) -> Self {
        self.others()[0]
    }
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "server {}", self.number())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Running,
    Paused,
    Ended,
}

pub trait Target {
    fn api(&self) -> Api;

    /// The networks of the running servers.
    fn network(&self) -> Checked<Network>;

    /// `None` if the state cannot be read.
    fn state(&self, server: Server) -> Option<State>;

    fn pid(&self, server: Server) -> Checked<u32>;

    fn log(&self, server: Server) -> String;

    fn start(&mut self, server: Server) -> Checked;

    /// Sends SIGKILL to all of these at once.
    fn kill(&mut self, servers: &[Server]) -> Checked;

    /// Sends SIGTERM, and returns the exit status. `None` if the server does not exit in time.
    fn terminate(&mut self, server: Server) -> Checked<Option<i32>>;

    fn pause(&self, server: Server) -> Checked;

    fn resume(&self, server: Server) -> Checked;

    /// Describes the unexpected exits that the servers' states do not show, such as those of agents.
    fn other_exits(&self) -> Vec<String>;

    fn last_log_line(&self, server: Server) -> String {
        self.log(server).lines().last().unwrap_or_default().to_owned()
    }
}

//! Tests of one module at a time, with real files and sockets, inside the test process.

mod agent;
mod compatibility;
mod http;
mod providers;
mod raft;
mod raft_log;

use slotkeeper_testkit::{directories, repeat, scripted_server};

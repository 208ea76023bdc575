//! Tests of one module at a time, with real files and sockets, inside the test process.

mod agent;
mod compatibility;
mod consensus;
mod http;
mod providers;
mod storage;

#[path = "support/commit.rs"]
#[allow(dead_code)]
mod commit;
#[path = "support/directories.rs"]
#[allow(dead_code)]
mod directories;
#[path = "support/repeat.rs"]
#[allow(dead_code)]
mod repeat;

use slotkeeper_testkit::scripted_server;

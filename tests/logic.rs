//! Tests that need no disk, socket or server: the state machine, the autoscaler and the leader.

mod autoscaler;
mod domain;
mod leader;

#[path = "support/commit.rs"]
#[allow(dead_code)]
mod commit;
#[path = "support/repeat.rs"]
#[allow(dead_code)]
mod repeat;

use slotkeeper_testkit::{level_2, level_3, pools, support, tokens};

//! Tests that need no disk, socket or server: the state machine, the autoscaler and the leader.

mod autoscaler;
mod leader;
mod state;

use slotkeeper_testkit::{level_2, level_3, pools, repeat, support, tokens};

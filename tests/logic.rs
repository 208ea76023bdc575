//! Tests that need no disk, socket or server: the state machine, the scheduler, the autoscaler and the
//! leader.

mod autoscaler;
mod domain;
mod leader;
mod scheduler;

#[path = "support/commit.rs"]
#[allow(dead_code)]
mod commit;
#[path = "support/level_2.rs"]
mod level_2;
#[path = "support/level_3.rs"]
#[allow(dead_code)]
mod level_3;
#[path = "support/pools.rs"]
mod pools;
#[path = "support/repeat.rs"]
#[allow(dead_code)]
mod repeat;
#[path = "support/start_rules.rs"]
mod start_rules;
#[path = "support/domain.rs"]
mod support;
#[path = "support/tokens.rs"]
#[allow(dead_code)]
mod tokens;

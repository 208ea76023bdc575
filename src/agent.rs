//! The TaskManager agent: registers, sends heartbeats, and runs granted work in its slots.
//!
//! - Work runs only while the lease and its `keep_for` last. The agent and the supervisor both enforce that.
//! - Stale messages are rejected by epoch, generation and fencing token.
//! - Work in a slot has stopped completely before other work starts there or on its resources.

pub use slotkeeper_agent::agent::{
    Agent, AgentBuilder, AgentConfig, AgentEnd, AgentHandle, AgentStartError, AgentState, AgentView,
    CommandHooks, HookFailure, Hooks, LaunchConfig, LaunchSetupError, Launcher, NoHooks, SlotState, SlotView,
    StopReason, Surroundings, Work, new_session_id,
};

/// The `flink` launcher: runs JobManagers and TaskManagers from a Flink installation on this machine.
pub mod flink {
    pub use slotkeeper_agent::agent::flink::{
        AGENT_LABEL, FlinkError, FlinkHome, LAUNCHER, VERSION_LABEL, host_of, machine_profile, name, profile,
    };
}

//! Shorthand for the commands of feature level 3, beside `level_2.rs`.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::support::*;

impl Ledger {
    /// Node 1 leads an empty cluster at level 3.
    pub fn at_level_3() -> Self {
        let mut ledger = Self::new();
        let confirmed_in = ledger.state.session();
        ledger.reply(Command::RaiseFeatureLevel { level: FeatureLevel::THREE, confirmed_in });
        ledger
    }
}

/// `work`, changed to outlive its lease.
pub fn kept(work: WorkSpec, keep_for_ms: u64, replace: bool) -> WorkSpec {
    WorkSpec { on_disconnect: Some(OnDisconnect { keep_for_ms, replace }), ..work }
}

/// A registration, changed to take over `allocations` from the process `session`.
pub fn resuming(mut registration: Command, session: &str, allocations: &[AllocationId]) -> Command {
    if let Command::RegisterTaskManager { resumes, .. } = &mut registration {
        let sessions = vec![TaskManagerSession::new(session).unwrap()];
        *resumes = Some(Arc::new(Resumption { sessions, allocations: allocations.to_vec() }));
    }
    registration
}

pub fn batch_action(id: &str, action: BatchAction) -> Command {
    Command::Batch(BatchCommand { job: job(id), action })
}

/// A gang if the requirement has a minimum.
pub fn submit(id: &str, requirement: Requirement, tasks: u32, retries: u32) -> Command {
    batch_action(id, BatchAction::Submit(Arc::new(BatchSpec { requirement, tasks, retries }), Arc::default()))
}

pub fn input_files(paths: &[&str], bytes_each: usize) -> Arc<[InputFile]> {
    let file = |path: &&str| InputFile {
        path: (*path).to_owned(),
        is_executable: false,
        content: vec![7; bytes_each].into(),
    };
    paths.iter().map(file).collect()
}

//! Shorthands for the batch of the job `job`.

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

impl Ledger {
    pub fn batch(&self) -> &BatchJob {
        self.find_job("job").batch.as_ref().unwrap()
    }

    pub fn start<const N: usize>(&mut self, places: [&str; N]) -> [AllocationId; N] {
        self.fulfil("job", "tasks", &places).try_into().unwrap()
    }

    pub fn attempt_of(&self, id: AllocationId) -> (u32, u32) {
        self.grant(id).task.map(|task| (task.index, task.attempt)).unwrap()
    }

    pub fn exit(&mut self, id: AllocationId, code: i32) {
        let host = self.grant(id).task_manager;
        self.reply(exited(
            host.as_str(),
            self.find(host.as_str()).epoch,
            id,
            Exit { code: Some(code), ..Exit::default() },
        ));
    }

    pub fn stop(&mut self, allocation: AllocationId) {
        let id = self.grant(allocation).task_manager;
        self.reply(Command::EndNotHeld {
            epoch: self.find(id.as_str()).epoch,
            id,
            allocations: vec![allocation],
        });
    }
}

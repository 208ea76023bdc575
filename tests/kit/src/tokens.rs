//! Commands of tokens: examples, and random ones over a few texts.

use std::sync::Arc;

use slotkeeper_state::token::{Access, Token, TokenHash};
use slotkeeper_state::{
    AllocationToken, Command, LogicalTime, Name, QueueName, State, TaskManagerId, TokenCommand,
};

pub fn token(text: u8, access: Access) -> Arc<Token> {
    let (hash, name) = (TokenHash::of(&[text]), Name::new("name").unwrap());
    Arc::new(Token {
        hash,
        name,
        access,
        created_at: LogicalTime(1),
        expires_at: Some(LogicalTime(2)),
        rate_limit: Some(3),
    })
}

pub fn accesses() -> Vec<Access> {
    let (queues, worker) = ([QueueName::new("team").unwrap()].into(), TaskManagerId::new("tm").unwrap());
    vec![Access::Viewer, Access::Tenant(queues), Access::Worker(worker), Access::Operator, Access::Admin]
}

pub fn commands(text: u8, worker: Access) -> Vec<TokenCommand> {
    vec![
        TokenCommand::Create(token(text, accesses().remove(usize::from(text % 5)))),
        TokenCommand::Bootstrap(token(text, Access::Admin)),
        TokenCommand::CreateForWorker(token(text, worker)),
        TokenCommand::Revoke(TokenHash::of(&[text]).id()),
        TokenCommand::ClaimElection("a".parse().unwrap(), [QueueName::new("team").unwrap()].into()),
    ]
}

pub fn random(state: &State, text: u8, kind: u8) -> Command {
    let worker = state.pools().workers().keys().next().cloned().map_or(Access::Viewer, Access::Worker);
    Command::Token(commands(text % 6, worker).remove(usize::from(kind % 5)))
}

/// A token for the oldest launched allocation, or else for any, as its agent asks for it.
pub fn for_allocation(state: &State, text: u8) -> Option<Command> {
    let (id, slot) = state
        .allocations()
        .iter()
        .min_by_key(|(_, slot)| slot.work.as_ref().is_none_or(|work| work.launch.is_none()))?;
    let token = AllocationToken {
        task_manager: slot.task_manager.clone(),
        session: state.task_managers().get(&slot.task_manager)?.session.clone(),
        allocation: *id,
        hash: TokenHash::of(&[text]),
    };
    Some(Command::Token(TokenCommand::CreateForAllocation(Arc::new(token))))
}

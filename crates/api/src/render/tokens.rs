//! Tokens as answers show them.

use slotkeeper_state::token::{Access, Token};
use slotkeeper_state::{LogicalTime, Name};

use super::wall_timestamp;
use crate::access::tokens::{Role, TokenDetails};

pub fn role_of(access: &Access) -> Role {
    match access {
        Access::Viewer => Role::Viewer,
        Access::Tenant(_) => Role::Tenant,
        Access::Worker(_) => Role::Worker,
        Access::Operator => Role::Operator,
        Access::Admin => Role::Admin,
    }
}

pub fn details(state: &slotkeeper_state::State, token: &Token) -> TokenDetails {
    let (queues, task_manager_id) = match &token.access {
        Access::Tenant(queues) => (queues.iter().cloned().collect(), None),
        Access::Worker(id) => (Vec::new(), Some(id.clone())),
        Access::Viewer | Access::Operator | Access::Admin => (Vec::new(), None),
    };
    TokenDetails {
        token_id: token.hash.id().to_string(),
        name: token.name.to_string(),
        role: role_of(&token.access),
        queues,
        task_manager_id,
        created_at: wall_timestamp(token.created_at),
        expires_at: token.expires_at.map(wall_timestamp),
        rate_limit: token.rate_limit,
        user: state.user_of(token).map(Name::to_string),
        default_queue: state.default_queue_of(token),
    }
}

/// A caller without a token.
pub fn anonymous() -> TokenDetails {
    TokenDetails {
        token_id: String::new(),
        name: "anonymous".to_owned(),
        role: Role::Admin,
        queues: Vec::new(),
        task_manager_id: None,
        created_at: wall_timestamp(LogicalTime::default()),
        expires_at: None,
        rate_limit: None,
        user: None,
        default_queue: None,
    }
}

//! Limits the reads of logs and files that are under way.
//!
//! A tenant gets another permit only while it holds fewer than are free. One tenant thus takes at most half,
//! and the next one half of the rest. Viewers count as one tenant, and operators have permits of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use crate::api::{Problem, ProblemCode};
use crate::domain::QueueName;
use crate::domain::token::Access;
use crate::http::response::error::Refusal;

/// For all tenants together, and again for operators.
const READS_MAX: usize = 512;

/// The queues of a tenant, or `None` for operators.
type Holder = Option<BTreeSet<QueueName>>;

#[derive(Clone, Default)]
pub(crate) struct Shares(Arc<Mutex<BTreeMap<Holder, usize>>>);

/// One read under way.
pub(crate) struct Permit(Shares, Holder);

impl Shares {
    pub(crate) fn take(&self, access: &Access) -> Result<Arc<Permit>, Refusal> {
        let holder = match access {
            Access::Operator | Access::Admin => None,
            Access::Tenant(queues) => Some(queues.clone()),
            Access::Viewer | Access::Worker(_) => Some(BTreeSet::new()),
        };
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = held.get(&holder).copied().unwrap_or(0);
        let of_tenants: usize =
            held.iter().filter(|(holder, _)| holder.is_some()).map(|(_, count)| count).sum();
        let share = if holder.is_some() { READS_MAX - of_tenants } else { READS_MAX };
        if own >= share {
            let detail =
                format!("this caller has {own} reads of logs and files under way, which is its share");
            return Err(Problem::new(ProblemCode::Overloaded, detail).with_retry_after_ms(500).into());
        }
        held.insert(holder.clone(), own + 1);
        Ok(Arc::new(Permit(self.clone(), holder)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Self(Shares(held), holder) = self;
        let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count @ 2..) = held.remove(&*holder) {
            held.insert(holder.take(), count - 1);
        }
    }
}

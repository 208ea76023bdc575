//! What the remembered answers of each tenant cost. It is derived from their keys, and not stored.

use super::{BYTES_PER_KEY, Remembered};
use crate::codec::{self, at_level};
use crate::{CowMap, Holdings, QueueName, RequestKey, State};

/// The costs of answers that are known by an `Id`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Charges<Id> {
    by_answer: CowMap<Id, (QueueName, u64)>,
    by_tenant: Holdings,
}

impl<Id: Ord + Clone> Charges<Id> {
    pub(super) fn add(&mut self, id: &Id, remembered: &Remembered) {
        let Some(tenant) = remembered.request.key.tenant() else { return };
        let bytes = at_level(remembered.level, || codec::encoded_bytes(remembered)).unwrap_or(0);
        let cost = remembered.weight().max(u64::try_from(bytes.div_ceil(BYTES_PER_KEY)).unwrap_or(0));
        self.by_tenant.add(&tenant, cost);
        self.by_answer.insert(id.clone(), (tenant, cost));
    }

    pub(super) fn remove(&mut self, id: &Id) {
        if let Some((tenant, cost)) = self.by_answer.remove(id) {
            self.by_tenant.subtract(&tenant, cost);
        }
    }

    pub(super) fn check(&self, is_remembered: impl Fn(&Id) -> bool) -> Result<(), String> {
        let costs = self.by_answer.iter().filter(|(id, _)| is_remembered(id)).map(|(_, (_, cost))| *cost);
        let is_equal = costs.sum::<u64>() == self.by_tenant.iter().map(|(_, held)| held).sum::<u64>();
        if is_equal { Ok(()) } else { Err("a tenant is charged for a forgotten answer".to_owned()) }
    }
}

impl State {
    /// The tenant of a new key, if it has used up its share of the table.
    pub fn tenant_without_room(&self, request: &RequestKey) -> Option<QueueName> {
        let (table, limit) = (&self.idempotency, self.settings.idempotency_keys_max);
        request.key.tenant().filter(|tenant| {
            let held = table.charges.by_tenant.iter().chain(table.sequences.charges.by_tenant.iter());
            !self.is_within_share(tenant, limit, table.counted().saturating_add(1), held)
        })
    }
}

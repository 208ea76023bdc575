//! The invariant of past use.

use super::{Checked, Finding, require};
use crate::entities::monitoring::usage::DAY_ROWS_MAX;
use crate::{FeatureLevel, Usage};

pub(super) fn accounts_are_the_charges(state: &Checked<'_>) -> Finding {
    let ledger = &state.usage;
    let mut charges =
        if state.feature_level() >= FeatureLevel::FOUR { state.charges() } else { Default::default() };
    for (payer, account) in state.each(&ledger.accounts) {
        let charge: Usage = charges.remove(payer).unwrap_or_default();
        require(account.used == charge, || {
            format!("{payer:?} pays for {:?} and holds {charge:?}", account.used)
        })?;
    }
    require(charges.is_empty(), || format!("these have no account: {:?}", charges.keys()))?;
    require(ledger.days.rows.len() <= DAY_ROWS_MAX, || "the record of use has too many rows".to_owned())
}

//! The answer to a request for slots, written by hand.
//!
//! Nine tenths of it are names of members and of other things that need no escapes, and the general writer looks at each of their bytes.
//! What it promises: the very bytes that `serde_json` gives for [`AllocationsGranted`](crate::api::allocations::AllocationsGranted), which is
//! the contract. What it must not do: write as it is what a client has chosen freely. Tested below against `serde_json`.

use std::ops::Range;

use serde::Serialize;
use uuid::fmt::Hyphenated;

use super::response::error;
use super::response::render;
use crate::api::resources::Profile;
use crate::domain::{Grant, RefusalCount, ResourceProfile, Revision};

/// What one slot takes, unless its names are long.
const GRANT_BYTES: usize = 416;

/// The JSON of `grants`, beside which so many are `missing` for these `reasons`.
pub(crate) fn json(grants: &[Grant], missing: u32, reasons: &[RefusalCount], revision: Revision) -> Vec<u8> {
    let mut json = Json { bytes: Vec::with_capacity(64 + grants.len() * GRANT_BYTES), last_profile: None };
    json.plain("{\"allocations\":[");
    for (number, grant) in grants.iter().enumerate() {
        json.plain(if number == 0 { "" } else { "," }).grant(grant);
    }
    json.plain("],\"missing\":").value(&missing);
    if !reasons.is_empty() {
        json.plain(",\"reasons\":").value(&error::reasons(reasons));
    }
    json.plain(",\"revision\":").value(&revision).plain("}");
    json.bytes
}

struct Json<'a> {
    bytes: Vec<u8>,
    /// The profile that was written last, and where. The next slot mostly has the same.
    last_profile: Option<(&'a ResourceProfile, Range<usize>)>,
}

impl<'a> Json<'a> {
    fn grant(&mut self, grant: &'a Grant) {
        // All fields are named, so that a new one can not be forgotten.
        let Grant { id, job, task_manager, address, slot_index, profile, fencing_token, phase, requirement } =
            grant;
        self.plain("{\"allocation_id\":\"")
            .plain(id.0.hyphenated().encode_lower(&mut [0; Hyphenated::LENGTH]));
        self.plain("\",\"job_id\":\"").plain(job.as_str());
        self.plain("\",\"task_manager_id\":\"").plain(task_manager.as_str());
        self.plain("\",\"address\":").value(address);
        self.plain(",\"slot_index\":").value(slot_index);
        self.plain(",\"profile\":").profile(profile);
        self.plain(",\"fencing_token\":").value(fencing_token);
        self.plain(",\"state\":").value(&render::allocation_state(*phase));
        if let Some(requirement) = requirement {
            self.plain(",\"requirement\":").value(requirement);
        }
        self.plain("}");
    }

    fn profile(&mut self, profile: &'a ResourceProfile) {
        match &self.last_profile {
            Some((last, written)) if *last == profile => self.bytes.extend_from_within(written.clone()),
            _ => {
                let start = self.bytes.len();
                self.value(&Profile::from(profile));
                self.last_profile = Some((profile, start..self.bytes.len()));
            }
        }
    }

    /// What needs no escapes.
    fn plain(&mut self, text: &str) -> &mut Self {
        self.bytes.extend_from_slice(text.as_bytes());
        self
    }

    fn value(&mut self, value: &impl Serialize) -> &mut Self {
        serde_json::to_writer(&mut self.bytes, value).expect("an answer is plain data");
        self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::api::allocations::AllocationsGranted;
    use crate::domain::{AllocationId, AllocationPhase, FencingToken, Name, RefusalReason};

    const NAME: &str = "[a-z][A-Za-z0-9._-]{0,20}";

    prop_compose! {
        fn grant()(
            (id, slot_index, token) in any::<(u128, u32, u64)>(),
            (job, task_manager, requirement) in (NAME, NAME, prop::option::of(NAME)),
            address in "[\"\\\\\\x00-\\x1f.:aä]{0,12}",
            (cpu_millis, gpus, is_active) in (999_u64..1_001, 0_u64..2, any::<bool>()),
        ) -> Grant {
            let profile = ResourceProfile::from_plain([cpu_millis, 1, 2, 3, u64::MAX]);
            Grant {
                id: AllocationId(uuid::Uuid::from_u128(id)),
                job: job.parse().unwrap(),
                task_manager: task_manager.parse().unwrap(),
                address: address.into(),
                slot_index,
                profile: profile.with_extended(Name::new("gpu").unwrap(), gpus).into(),
                fencing_token: FencingToken(token),
                phase: if is_active { AllocationPhase::Active } else { AllocationPhase::Pending },
                requirement: requirement.map(|name| name.parse().unwrap()),
            }
        }
    }

    proptest! {
        #[test]
        fn it_writes_what_the_general_writer_does(
            grants in prop::collection::vec(grant(), 0..6),
            missing in 0_u32..3,
            revision in any::<u64>().prop_map(Revision),
        ) {
            let count = |task_managers| RefusalCount { reason: RefusalReason::NoFreeSlot, task_managers };
            let counts: Vec<_> = (0..missing).map(count).collect();
            let (allocations, reasons) = (render::allocations(&grants), error::reasons(&counts));
            let general = serde_json::to_string(&AllocationsGranted { allocations, missing, reasons, revision });
            prop_assert_eq!(String::from_utf8(json(&grants, missing, &counts, revision)).unwrap(), general.unwrap());
        }
    }
}

//! The idempotency keys that a client makes itself.
//!
//! Each write borrows a key sequence, and the cluster keeps one answer per sequence. A client therefore takes
//! as many entries of the cluster's table as it has concurrent writes, at any rate.

use std::sync::{Mutex, MutexGuard};

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::IdempotencyKey;
use slotkeeper_base::sync::locked;

use crate::error::ClientError;

#[derive(Debug, Clone, Copy)]
struct Sequence {
    name: [u64; 2],
    number: u64,
}

/// The sequences that no write uses at the moment.
#[derive(Debug, Default)]
pub(crate) struct KeySequences(Mutex<Vec<Sequence>>);

impl KeySequences {
    /// Takes the next key of an idle sequence, or the first key of a new one.
    pub(crate) fn take(&self, random: impl Fn() -> u64) -> TakenKey<'_> {
        let idle = self.idle().pop();
        let mut sequence = idle.unwrap_or_else(|| Sequence { name: [random(), random()], number: 0 });
        sequence.number += 1;
        TakenKey { from: self, sequence, is_reusable: true }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Sequence>> {
        locked(&self.0)
    }
}

/// The key of one write. Dropping it returns the sequence, also if the call is cancelled: its caller never
/// learns the key, and so cannot ask for the answer.
pub(crate) struct TakenKey<'a> {
    from: &'a KeySequences,
    sequence: Sequence,
    is_reusable: bool,
}

impl TakenKey<'_> {
    pub(crate) fn text(&self) -> String {
        let Sequence { name: [high, low], number } = self.sequence;
        IdempotencyKey::text_in_sequence(&format!("{high:016x}{low:016x}"), number)
    }

    /// Ends the sequence if the caller may retry under this key, or if another client uses the sequence.
    pub(crate) fn note_failure(&mut self, error: &ClientError) {
        self.is_reusable = match error {
            ClientError::OutcomeUnknown { .. } => false,
            _ => !matches!(
                error.code(),
                Some(ProblemCode::IdempotencyKeyReused | ProblemCode::IdempotencyKeySuperseded)
            ),
        };
    }
}

impl Drop for TakenKey<'_> {
    fn drop(&mut self) {
        if self.is_reusable {
            self.from.idle().push(self.sequence);
        }
    }
}

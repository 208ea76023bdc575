//! Rate limits by token: the generic cell rate algorithm, with a burst of one second.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;
use slotkeeper_state::token::TokenId;

const BURST: Duration = Duration::from_secs(1);

/// For each token, the time until which it has used up its rate.
#[derive(Debug, Default)]
pub(super) struct RateLimits(Mutex<HashMap<TokenId, Instant>>);

impl RateLimits {
    /// Counts one request, or returns how long the caller must wait.
    pub(super) fn take(&self, token: TokenId, per_second: u32, now: Instant) -> Result<(), Duration> {
        let mut used = locked(&self.0);
        if used.len() == used.capacity() && !used.contains_key(&token) {
            used.retain(|_, until| *until > now);
        }
        let until = used.entry(token).or_insert(now);
        let next = now.max(*until) + BURST / per_second.max(1);
        if next > now + BURST {
            return Err(next - (now + BURST));
        }
        *until = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::token::TokenHash;

    use super::*;

    #[test]
    fn a_token_gets_its_burst_and_then_its_rate_whatever_another_does() {
        let (limits, start) = (RateLimits::default(), Instant::now());
        let [greedy, other] = [b"a", b"b"].map(|text| TokenHash::of(text).id());
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!((0..=5_000).filter(|ms| limits.take(greedy, 10, at(*ms)).is_ok()).count(), 10 + 50);
        assert_eq!(limits.take(greedy, 10, at(5_040)), Err(Duration::from_millis(60)));
        assert_eq!(limits.take(other, 10, at(5_040)), Ok(()));
    }
}

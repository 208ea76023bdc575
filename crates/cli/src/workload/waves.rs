//! Sends the writes for many jobs in concurrent waves. The leader puts concurrent writes into one log entry.
//!
//! Writes within a wave take effect in any order, so the caller says which neighbours may share one.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

/// As many as share one HTTP/2 connection.
const WAVE_SIZE_MAX: usize = 64;
/// A wave is slow if it takes more than a call's deadline divided by this number.
const SLOW_WAVE_DIVISOR: u32 = 10;

/// The items that have not been acted on yet.
pub(crate) struct Waves<'a, Item, Kind> {
    items: &'a [Item],
    kinds: std::collections::VecDeque<Option<Kind>>,
    /// Doubles after a quick wave and halves after a slow one. So under a token's rate limit or on a busy
    /// leader, no call uses up its deadline behind the others.
    size: usize,
    slow_after: Duration,
}

impl<'a, Item, Kind: PartialEq> Waves<'a, Item, Kind> {
    /// Only neighbours of the same kind share a wave. An item without a kind goes alone.
    pub(crate) fn new(
        items: &'a [Item],
        kind_for: impl FnMut(&'a Item) -> Option<Kind>,
        deadline: Duration,
    ) -> Self {
        let kinds = items.iter().map(kind_for).collect();
        Self { items, kinds, size: 1, slow_after: deadline / SLOW_WAVE_DIVISOR }
    }

    /// Acts on the next wave, and returns its items with their outcomes, in order. `None` after the last.
    pub(crate) async fn next<Outcome>(
        &mut self,
        act: impl AsyncFn(&'a Item) -> Outcome,
    ) -> Option<Vec<(&'a Item, Outcome)>> {
        let count = match self.kinds.front()? {
            None => 1,
            first => self.kinds.iter().take(self.size).take_while(|kind| *kind == first).count(),
        };
        self.kinds.drain(..count);
        let wave = self.items.split_off(..count)?;

        let began = Instant::now();
        let outcomes = join_all(wave.iter().map(|item| act(item))).await;

        // A short wave does not show that a full one would be quick.
        if began.elapsed() > self.slow_after {
            self.size = (count / 2).max(1);
        } else {
            self.size = self.size.max(count * 2).min(WAVE_SIZE_MAX);
        }
        Some(wave.iter().zip(outcomes).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(10);

    /// The size of each wave, if a server answers one call after the other, each in `service_time`.
    async fn sizes(kinds: &[Option<u8>], service_time: Duration) -> Vec<usize> {
        let server = tokio::sync::Mutex::new(());
        let call = async |_: &Option<u8>| {
            let _turn = server.lock().await;
            tokio::time::sleep(service_time).await;
        };

        let mut waves = Waves::new(kinds, |kind| *kind, DEADLINE);
        let mut sizes = Vec::new();
        while let Some(wave) = waves.next(&call).await {
            sizes.push(wave.len());
        }
        sizes
    }

    #[tokio::test(start_paused = true)]
    async fn quick_waves_grow_to_the_limit() {
        assert_eq!(sizes(&[Some(0); 200], Duration::ZERO).await, [1, 2, 4, 8, 16, 32, 64, 64, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn waves_stay_small_under_a_rate_limit() {
        assert_eq!(sizes(&[Some(0); 19], Duration::from_millis(400)).await, [1, 2, 4, 2, 4, 2, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_neighbours_of_one_kind_share_a_wave() {
        let kinds = [None, None, Some(0), Some(0), Some(1), Some(1), Some(1), None, Some(1), Some(0)];
        assert_eq!(sizes(&kinds, Duration::ZERO).await, [1, 1, 2, 3, 1, 1, 1]);
    }
}

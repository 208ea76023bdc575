//! What each owner has used in each queue: by the day for reports, and as a decaying sum for the scheduler.
//!
//! An account is brought up to date when its charge changes, and at each step of the decay. So a grant costs
//! no pass over the accounts, and every replica computes the same integers.

use crate::Job;
use serde::{Deserialize, Serialize};

use crate::codec::level_5;
use crate::collections::cow_map::CowMap;
use crate::{Device, JobId, LogicalTime, Name, QueueName, Resource, State, Usage};

pub const DAY_MS: u64 = 86_400_000;
/// Beyond it, the rows of the oldest day are dropped.
pub(crate) const DAY_ROWS_MAX: usize = 200_000;
/// Beyond it, an account is dropped when its last slot ends.
const ACCOUNTS_MAX: usize = 50_000;
/// The setting `usage_half_life` may also be 0.
pub(crate) const HALF_LIVES_MS: std::ops::RangeInclusive<u64> = 1_000..=365 * DAY_MS;
pub const HALF_LIFE_RANGE: &str = "0s, or 1s to 365 days";
/// While the setting is off, the sums are kept with this half-life, so that it takes effect at once.
const UNSET_HALF_LIFE_MS: u64 = 7 * DAY_MS;
const STEPS_PER_HALF_LIFE: u64 = 16;
/// 2^(-1/16), in parts of 2^16.
const KEPT_PER_STEP: u128 = 62_757;
/// After so many steps nothing is left of earlier use.
const STEPS_MAX: u64 = 40 * STEPS_PER_HALF_LIFE;
/// An idle account is dropped when its mean is below one slot in this many.
const NEGLIGIBLE_ONE_IN: u128 = 100_000;
/// The scheduler sees so many leading bits of a sum, so that few changes reorder the waiting jobs.
const RANKED_BITS: u32 = 6;

/// A leaf queue and the owner of jobs in it.
pub type Payer = (QueueName, Option<Name>);

/// Slots, thousandths of cores, bytes of memory and thousandths of GPUs, or their products with milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts(pub [u128; 4]);

impl Amounts {
    pub fn of(resources: impl Iterator<Item = (Resource, u128)>) -> Self {
        let mut sums = [0_u128; 4];
        for (resource, amount) in resources {
            let (place, factor) = match &resource {
                Resource::Slots => (0, 1),
                Resource::Plain(0) => (1, 1),
                Resource::Plain(_) => (2, 1),
                Resource::Extended(name) if Device::kind_of(name) == Some("gpu") => (3, 1),
                Resource::Extended(name) if name.as_str() == "gpu" => (3, 1_000),
                Resource::Extended(_) => continue,
            };
            sums[place] = sums[place].saturating_add(amount.saturating_mul(factor));
        }
        Self(sums)
    }

    fn of_usage(usage: &Usage) -> Self {
        let profile = usage.profile.amounts().map(|(resource, amount)| (resource, amount.into()));
        Self::of(profile.chain([(Resource::Slots, usage.slots.into())]))
    }

    pub fn plus(self, other: Self) -> Self {
        Self(std::array::from_fn(|place| self.0[place].saturating_add(other.0[place])))
    }

    fn times(self, factor: u64) -> Self {
        Self(self.0.map(|amount| amount.saturating_mul(factor.into())))
    }

    fn ranked(self) -> Self {
        Self(self.0.map(|amount| {
            let dropped = (u128::BITS - amount.leading_zeros()).saturating_sub(RANKED_BITS);
            amount >> dropped << dropped
        }))
    }
}

/// The use of one payer on one day, or a sum of such.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DayUse {
    pub held: Amounts,
    pub waits: u64,
    pub wait_ms: u64,
    pub wait_max_ms: u64,
    /// The processor time that the measured tasks were granted, and that they used.
    pub cpu_granted_ms: u64,
    pub cpu_used_ms: u64,
}

impl DayUse {
    pub fn add(&mut self, other: &Self) {
        self.held = self.held.plus(other.held);
        self.waits = self.waits.saturating_add(other.waits);
        self.wait_ms = self.wait_ms.saturating_add(other.wait_ms);
        self.wait_max_ms = self.wait_max_ms.max(other.wait_max_ms);
        self.cpu_granted_ms = self.cpu_granted_ms.saturating_add(other.cpu_granted_ms);
        self.cpu_used_ms = self.cpu_used_ms.saturating_add(other.cpu_used_ms);
    }
}

/// The use by UTC day.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Days {
    pub rows: CowMap<(u64, Payer), DayUse>,
    /// Earlier days have lost rows.
    pub first_whole_day: u64,
    /// How far the date is ahead of the state's time.
    #[serde(with = "level_5")]
    offset_ms: i64,
}

impl Days {
    fn date_of(&self, time: LogicalTime) -> u64 {
        time.0.saturating_add_signed(self.offset_ms)
    }

    pub(crate) fn add(&mut self, payer: &Payer, at: LogicalTime, used: &DayUse) {
        let key = (self.date_of(at) / DAY_MS, payer.clone());
        if let Some(row) = self.rows.get_mut(&key) {
            return row.add(used);
        }
        self.rows.insert(key, *used);
        let oldest = self.rows.keys().next().filter(|_| self.rows.len() > DAY_ROWS_MAX).cloned();
        if let Some(oldest) = oldest {
            self.rows.remove(&oldest);
            self.first_whole_day = self.first_whole_day.max(oldest.0 + 1);
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// What its queue is charged for it now.
    pub(crate) used: Usage,
    /// Use up to this time is counted.
    since: LogicalTime,
    past: Amounts,
}

impl Account {
    fn count_until(&mut self, until: LogicalTime, payer: &Payer, days: &mut Days) {
        while self.used.slots > 0 && self.since < until {
            let end = until.min(self.since.after(DAY_MS - days.date_of(self.since) % DAY_MS));
            let held = Amounts::of_usage(&self.used).times(end.0 - self.since.0);
            days.add(payer, self.since, &DayUse { held, ..DayUse::default() });
            self.past = self.past.plus(held);
            self.since = end;
        }
        self.since = self.since.max(until);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) half_life_ms: u64,
    pub(crate) accounts: CowMap<Payer, Account>,
    pub(crate) days: Days,
}

impl Ledger {
    fn kept_half_life_ms(&self) -> u64 {
        if self.half_life_ms == 0 { UNSET_HALF_LIFE_MS } else { self.half_life_ms }
    }

    fn step_ms(&self) -> u64 {
        self.kept_half_life_ms() / STEPS_PER_HALF_LIFE
    }

    pub(crate) fn charge(
        &mut self,
        payer: Payer,
        now: LogicalTime,
        change: impl Fn(&Usage) -> Option<Usage>,
    ) {
        if !self.accounts.contains_key(&payer) {
            self.accounts.insert(payer.clone(), Account::default());
        }
        let account = self.accounts.get_mut(&payer).expect("it was just inserted");
        account.count_until(now, &payer, &mut self.days);
        account.used = change(&account.used).expect("an account is a part of its queue's charge");
        if account.used == Usage::default() && self.accounts.len() > ACCOUNTS_MAX {
            self.accounts.remove(&payer);
        }
    }

    /// Use up to `now` keeps its days.
    pub(crate) fn correct_date(&mut self, now: LogicalTime, offset_ms: i64) {
        let holding = self.accounts.iter().filter(|(_, account)| account.used.slots > 0);
        for payer in holding.map(|(payer, _)| payer.clone()).collect::<Vec<_>>() {
            self.charge(payer, now, |used| Some(used.clone()));
        }
        self.days.offset_ms = offset_ms;
    }

    /// Takes the steps of the decay that lie between two readings of the state's clock.
    pub(crate) fn decay(&mut self, before: LogicalTime, now: LogicalTime) {
        let step_ms = self.step_ms();
        let last = now.0 / step_ms;
        let steps = (before.0 / step_ms).max(last.saturating_sub(STEPS_MAX)) + 1..=last;
        if steps.is_empty() {
            return;
        }
        let negligible = u128::from(self.kept_half_life_ms()).div_ceil(NEGLIGIBLE_ONE_IN);
        for (payer, account) in &std::mem::take(&mut self.accounts) {
            let mut account = account.clone();
            for step in steps.clone() {
                account.count_until(LogicalTime(step * step_ms), payer, &mut self.days);
                account.past.0 = account.past.0.map(|amount| amount.saturating_mul(KEPT_PER_STEP) >> 16);
            }
            if account.used != Usage::default() || account.past.0[0] >= negligible {
                self.accounts.insert(payer.clone(), account);
            }
        }
    }
}

impl Job {
    /// The account that the job's use is entered in.
    pub fn payer(&self) -> Payer {
        (self.queue.clone(), self.owner.clone())
    }
}

impl State {
    pub fn usage_half_life_ms(&self) -> u64 {
        self.usage.half_life_ms
    }

    /// The half-life, and the time of the last step of the decay. `None` while past use does not count.
    pub fn past_use_step(&self) -> Option<(u64, LogicalTime)> {
        let ledger = &self.usage;
        let step_began = LogicalTime(self.now.0 - self.now.0 % ledger.step_ms());
        (ledger.half_life_ms > 0).then_some((ledger.half_life_ms, step_began))
    }

    /// What the jobs of `owner` hold in one leaf queue.
    pub fn used_by_owner(&self, queue: &QueueName, owner: &Name) -> Option<&Usage> {
        Some(&self.usage.accounts.get(&(queue.clone(), Some(owner.clone())))?.used)
    }

    /// The decayed use of a payer, in amounts times milliseconds.
    pub fn past_use(&self, payer: &Payer) -> Amounts {
        self.usage.accounts.get(payer).map(|account| account.past.ranked()).unwrap_or_default()
    }

    /// The sum of [`Self::past_use`] over the owners in one queue, without the queues below it.
    pub fn past_use_in(&self, queue: &QueueName) -> Amounts {
        let later = self.usage.accounts.range((queue.clone(), None)..);
        let own = later.take_while(|((own, _), _)| own == queue);
        own.map(|(_, account)| account.past.ranked()).fold(Amounts::default(), Amounts::plus)
    }

    /// The use by day, as if the slots that are held now were held until `until`.
    pub fn use_by_day(&self, until: LogicalTime) -> Days {
        let mut days = self.usage.days.clone();
        for (payer, account) in self.usage.accounts.iter().filter(|(_, own)| own.used.slots > 0) {
            account.clone().count_until(until, payer, &mut days);
        }
        days
    }

    /// What each payer is charged now, from the allocations.
    pub(crate) fn charges(&self) -> std::collections::BTreeMap<Payer, Usage> {
        let mut charges = std::collections::BTreeMap::<Payer, Usage>::new();
        let mut add = |job: &JobId, change: &dyn Fn(&Usage) -> Option<Usage>| {
            let Some(known) = self.jobs.get(job) else { return };
            let sum = charges.entry(known.payer()).or_default();
            *sum = change(sum).unwrap_or_default();
        };
        for machine in self.task_managers.values() {
            if let Some((whole, job)) =
                machine.status.whole_charge.as_ref().zip(machine.status.owner.as_ref())
            {
                add(job, &|sum| sum.checked_add(whole));
                continue;
            }
            for slot in machine.slots.allocations().filter_map(|id| self.allocations.get(id)) {
                add(&slot.job, &|sum| sum.checked_with(&slot.profile));
            }
        }
        charges
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ResourceProfile;

    fn payer() -> Payer {
        (QueueName::new("a").expect("it is valid"), None)
    }

    #[test]
    fn a_slot_that_is_held_over_midnight_counts_on_both_days_with_its_gpus() {
        let name = |text| Name::new(text).expect("it is valid");
        let profile =
            ResourceProfile::from_plain([2_000, 0, 0, 0, 0]).with_extended(name("gpu.millidevices"), 500);
        let used = Usage { slots: 1, profile: profile.with_extended(name("gpu"), 1) };
        let mut ledger = Ledger::default();
        ledger.charge(payer(), LogicalTime(DAY_MS - 10), |_| Some(used.clone()));
        ledger.charge(payer(), LogicalTime(DAY_MS + 30), |_| Some(Usage::default()));
        let held: Vec<_> = ledger.days.rows.values().map(|row| row.held.0).collect();
        assert_eq!(held, [[10, 20_000, 0, 15_000], [30, 60_000, 0, 45_000]]);
    }

    #[test]
    fn the_oldest_days_are_dropped_and_said_to_be() {
        let mut days = Days::default();
        let payer = payer();
        for day in (0..).take(DAY_ROWS_MAX + 2) {
            days.add(&payer, LogicalTime(day * DAY_MS), &DayUse::default());
        }
        assert_eq!((days.rows.len(), days.first_whole_day), (DAY_ROWS_MAX, 2));
    }
}

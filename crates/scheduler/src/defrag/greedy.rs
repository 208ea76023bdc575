//! A first plan for `defrag`, without the solver: the solver starts from it, and it stands if the solver
//! finds none better.

use std::cmp::Reverse;

use super::Gang;
use crate::packing::{Bin, Packing, charge};
use slotkeeper_state::ResourceProfile;

/// The TaskManagers that are compared for one slot of a gang.
const ALTERNATIVES_MAX: usize = 4;

/// Values that satisfy the programme, if the heuristic finds some.
pub(super) fn plan(packing: &Packing<'_>, gang: &Gang<'_>) -> Option<Vec<u32>> {
    let mut rows_of = vec![Vec::new(); packing.programme.variables.len()];
    for (index, row) in packing.programme.rows.iter().enumerate() {
        row.terms
            .iter()
            .filter(|(_, factor)| *factor > 0)
            .for_each(|(variable, _)| rows_of[*variable].push(index));
    }
    let greedy = Greedy { packing, rows_of };
    let mut values = vec![0; packing.programme.variables.len()];
    for (_, class, slots) in gang {
        for _ in 0..*slots {
            values = greedy.make_room(&values, *class)?;
        }
    }
    let mut sources: Vec<_> = packing.bins.iter().filter(|bin| bin.empty.is_some()).collect();
    sources.sort_by_key(|bin| bin.shape.slots_used());
    for bin in sources {
        values = greedy.empty(values.clone(), bin).unwrap_or(values);
    }
    packing.programme.holds(&values).then_some(values)
}

struct Greedy<'p, 'a> {
    packing: &'p Packing<'a>,
    /// The rows that each variable counts against.
    rows_of: Vec<Vec<usize>>,
}

impl<'a> Greedy<'_, 'a> {
    /// Adds 1 to a variable, if its rows and the TaskManager allow it.
    fn raise(&self, values: &mut [u32], variable: usize, bin: &Bin<'a>) -> bool {
        let programme = &self.packing.programme;
        values[variable] += 1;
        let holds = values[variable] <= programme.variables[variable].max
            && self.rows_of[variable].iter().all(|row| programme.rows[*row].holds(values))
            && !self.packing.misfits(bin, values);
        values[variable] -= u32::from(!holds);
        holds
    }

    fn arrive_on(&self, values: &mut [u32], class: usize, bin: &Bin<'a>) -> bool {
        let arrival = bin.arrivals.iter().find(|arrival| arrival.class == class);
        arrival.is_some_and(|arrival| self.raise(values, arrival.variable, bin))
    }

    /// Moves one slot of a departure from `source` to the most loaded TaskManager that takes it.
    fn move_one(&self, values: &mut [u32], source: &Bin<'a>, (class, variable): (usize, usize)) -> bool {
        if values[variable] == self.packing.programme.variables[variable].max {
            return false;
        }
        values[variable] += 1;
        let mut targets = self.packing.bins.iter().rev().filter(|bin| bin.id != source.id);
        let is_moved = targets.any(|bin| self.arrive_on(values, class, bin));
        values[variable] -= u32::from(!is_moved);
        is_moved
    }

    fn empty(&self, mut values: Vec<u32>, bin: &Bin<'a>) -> Option<Vec<u32>> {
        for departure in &bin.departures {
            for _ in &departure.allocations {
                self.move_one(&mut values, bin, (departure.class, departure.variable)).then_some(())?;
            }
        }
        (self.raise(&mut values, bin.empty?, bin) && self.packing.programme.holds(&values)).then_some(values)
    }

    /// Places one more slot of `class` where there is room, or else where the fewest moves make room.
    fn make_room(&self, values: &[u32], class: usize) -> Option<Vec<u32>> {
        let mut own = values.to_vec();
        if self.packing.bins.iter().rev().any(|bin| self.arrive_on(&mut own, class, bin)) {
            return Some(own);
        }
        let part = &self.packing.classes[class];
        let suitable = self.packing.bins.iter().filter_map(|bin| {
            let arrival = bin.arrivals.iter().find(|arrival| arrival.class == class)?;
            let (each, slots) = (charge(part, &bin.shape)?, i128::from(values[arrival.variable]));
            let needed = |slots| bin.departures_needed(&each, slots, part.fits(&bin.shape));
            Some((needed(slots + 1) - needed(slots), bin, each))
        });
        let mut suitable: Vec<_> = suitable.collect();
        suitable.sort_by_key(|(needed, ..)| *needed);
        let cleared =
            suitable.iter().filter_map(|(_, bin, each)| self.clear(values.to_vec(), bin, class, each));
        cleared.take(ALTERNATIVES_MAX).min_by_key(|values| values.iter().sum::<u32>())
    }

    /// Moves slots away until one of `class` fits, which takes `each`. Those that hold the most of that go
    /// first.
    fn clear(
        &self,
        mut values: Vec<u32>,
        bin: &Bin<'a>,
        class: usize,
        each: &ResourceProfile,
    ) -> Option<Vec<u32>> {
        let mut departures: Vec<_> = bin.departures.iter().collect();
        departures.sort_by_cached_key(|departure| {
            let held = &departure.allocations[0].1.profile;
            let percent = |(resource, amount): (_, u64)| {
                held.amount(&resource).min(amount).saturating_mul(100) / amount
            };
            Reverse(each.amounts().map(percent).sum::<u64>())
        });
        for departure in departures {
            while self.move_one(&mut values, bin, (departure.class, departure.variable)) {
                if self.arrive_on(&mut values, class, bin) {
                    return Some(values);
                }
            }
        }
        None
    }
}

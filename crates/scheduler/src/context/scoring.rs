//! Finds the candidate with the lowest score, for the strategies that score.
//!
//! - A TaskManager with a scarce resource that the slot does not want comes after every one without, whatever
//!   their scores.
//! - Among very many classes only a sample is scored, so that the cost of a slot is bounded. The sample moves
//!   with the revision.
//! - A slot finds no place only if no candidate exists.

use super::PlacementContext;
use crate::candidate::Candidate;
use slotkeeper_state::capacity::{EquivalenceClass, Group, Groups, Shared};
use slotkeeper_state::{DeviceRoom, Labels, Name, Offer, Placement, ResourceProfile, TaskManagerId};

/// What each scarce resource that the slot would not use adds to a score.
const SCARCE_PENALTY: i64 = 1_000_000_000_000;
/// Up to this many classes are all scored. More no longer fit into the processor's cache.
const UNSAMPLED_MAX: usize = 1_280;
/// The size of a sample for one slot at most and at least, and for all slots of a request together.
const SAMPLE_MAX: usize = 384;
const SAMPLE_MIN: usize = 32;
const SAMPLE_TOTAL: usize = 32_768;
/// The least loaded classes are in every sample: they are few, and hold the empty TaskManagers.
const LEAST_LOADED: usize = 32;
/// Sets of labels that are compared within one class.
const LABEL_SETS_MAX: usize = 16;

/// A score; the lowest wins.
pub(crate) trait Score {
    /// The score of a slot that gets `profile` on a TaskManager of this class.
    fn of_class(&self, shape: &EquivalenceClass, profile: &ResourceProfile) -> f64;

    /// What the TaskManager's labels add, never below 0. `None` if labels do not matter.
    fn of_labels(&self, _labels: &Labels) -> Option<f64> {
        None
    }

    /// Whether the TaskManager may be chosen.
    fn admits(&self, _id: &TaskManagerId) -> bool {
        true
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the value is clamped")]
fn rounded(score: f64) -> i64 {
    score.clamp(-1e11, 1e11) as i64
}

type Best<'t> = Option<(i64, Candidate<'t>)>;

impl PlacementContext<'_> {
    /// The candidate with the lowest score; among equals the most loaded.
    pub(crate) fn lowest(&self, score: &impl Score, slots_left: u32) -> Option<Candidate<'_>> {
        let affordable = SAMPLE_TOTAL / slots_left.max(1) as usize;
        let sample_max = if self.capacity.open().len() > UNSAMPLED_MAX { SAMPLE_MAX } else { UNSAMPLED_MAX };
        let sample = affordable.clamp(SAMPLE_MIN, sample_max);
        let turn =
            usize::try_from(self.filter.state.revision().0).unwrap_or(0).wrapping_add(self.placed.len());
        let both = [(&self.moved, true), (self.capacity.open(), false)];
        let mut best = None;
        for (groups, has_moved) in both {
            sampled(groups, sample, turn).for_each(|group| self.consider(score, group, has_moved, &mut best));
        }
        // The sample may have missed every candidate, or every one without a scarce resource.
        let penalty = best.map_or(i64::MAX, |(_, best): (i64, Candidate<'_>)| self.penalty(best.shape));
        for (groups, has_moved) in both
            .into_iter()
            .filter(|(groups, _)| groups.len() > sample && penalty > 0 && penalty > self.least_penalty())
        {
            let better = groups.iter().rev().filter(|(shape, _)| self.penalty(shape) < penalty);
            better.for_each(|group| self.consider(score, group, has_moved, &mut best));
        }
        best.map(|(_, candidate)| candidate)
    }

    /// The score by which [`Self::lowest`] ranks a candidate.
    pub(crate) fn score(&self, score: &impl Score, candidate: Candidate<'_>) -> Option<i64> {
        Some(self.class_score(score, candidate.shape)? + score.of_labels(candidate.labels).map_or(0, rounded))
    }

    fn class_score(&self, score: &impl Score, shape: &EquivalenceClass) -> Option<i64> {
        if self.filter.part.devices().is_some_and(|devices| !shape.devices().has_room(devices)) {
            return None;
        }
        let profile = &*self.filter.part.profile_on(shape).ok()?;
        Some(self.penalty(shape) + rounded(score.of_class(shape, profile)))
    }

    /// Looks at the members of a class, and at the queue, only if the class can win.
    fn consider<'t>(
        &'t self,
        score: &impl Score,
        (shape, group): (&'t Shared<EquivalenceClass>, &'t Group),
        has_moved: bool,
        best: &mut Best<'t>,
    ) {
        let wins = |score: i64, best: &Best<'_>| best.is_none_or(|(lowest, _)| score < lowest);
        let Some(of_class) = self.class_score(score, shape).filter(|score| wins(*score, best)) else {
            return;
        };
        let is_free = |member: &&Placement| {
            has_moved || !(self.touched.contains(*member) || self.avoided.contains(&member.task_manager))
        };
        let mut compared = 0;
        for (labels, members) in group.by_labels().filter(|(labels, _)| self.is_candidate(labels)) {
            let of_labels = score.of_labels(labels);
            let total = of_class + of_labels.map_or(0, rounded);
            if wins(total, best) {
                if !self.is_candidate_group(shape) {
                    return;
                }
                let Some(member) =
                    members.keys().filter(is_free).find(|member| score.admits(&member.task_manager))
                else {
                    continue;
                };
                *best = Some((total, Candidate::new(member, shape, labels)));
            }
            compared += 1;
            if of_labels.is_none() || compared == LABEL_SETS_MAX {
                return;
            }
        }
    }

    /// Devices and extended resources are scarce.
    pub(crate) fn penalty(&self, shape: &EquivalenceClass) -> i64 {
        self.offer_penalty(shape.offer()) + self.device_penalty(shape.devices())
    }

    /// By how much the penalty of a class exceeds the lowest in the fleet.
    pub(crate) fn extra_penalty(&self, shape: &EquivalenceClass) -> i64 {
        self.penalty(shape) - self.least_penalty()
    }

    /// No TaskManager has a lower penalty.
    fn least_penalty(&self) -> i64 {
        let of_offers = self.capacity.offers().map(|offer| self.offer_penalty(offer));
        let of_devices = self.capacity.device_sets().map(|devices| self.device_penalty(devices));
        of_offers.min().unwrap_or(0) + of_devices.min().unwrap_or(0)
    }

    fn offer_penalty(&self, offer: &Offer) -> i64 {
        let (Offer::Static { slot_profile: offered, .. } | Offer::Dynamic { total: offered, .. }) = offer;
        let is_unused =
            |name: &&Name| self.filter.wanted.is_none_or(|wanted| !wanted.extended().contains_key(*name));
        offered.extended().keys().filter(is_unused).map(|_| SCARCE_PENALTY).sum()
    }

    fn device_penalty(&self, devices: &DeviceRoom) -> i64 {
        let is_unused =
            |kind: &&Name| self.filter.part.devices().is_none_or(|wanted| !wanted.0.contains_key(*kind));
        devices.kinds().map(|(kind, _)| kind).filter(is_unused).map(|_| SCARCE_PENALTY).sum()
    }
}

/// About `sample` groups at equal distances, and the least loaded ones; the most loaded first.
fn sampled(
    groups: &Groups,
    sample: usize,
    turn: usize,
) -> impl Iterator<Item = (&Shared<EquivalenceClass>, &Group)> {
    let (stride, others) = (groups.len().div_ceil(sample).max(1), groups.len().saturating_sub(LEAST_LOADED));
    let spaced = groups.iter().rev().take(others).skip(turn % stride).step_by(stride);
    let least: smallvec::SmallVec<_, LEAST_LOADED> = groups.iter().take(LEAST_LOADED).collect();
    spaced.chain(least.into_iter().rev())
}

//! Plans the waiting demand together, on a copy of the scheduler and the state.
//!
//! 1. Rehearse the pass with the heuristic.
//! 2. Solve for the most that can be granted if every request and requirement keeps what it got.
//! 3. Rehearse the pass with that solution. It becomes advice only if none gets less, and one gets more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Advice, DemandKey, Phase, Places};
use crate::blocklist::Blocklist;
use crate::filter::Part;
use crate::packing::{BINS_MAX, Bin, Packing, is_shared};
use crate::programme::Solver;
use crate::sharing::demand::{Demand, Kind};
use crate::sharing::tree::fraction;
use crate::sharing::{Decision, Inputs, Scheduler};
use slotkeeper_state::{Command, Job, LogicalTime, Placement, QueueName, State, Step, TaskManagerId};

/// The demands that one rehearsal may try.
const LOOKS_MAX: u32 = 10_000;
/// The demands of one programme that the heuristic leaves unserved.
const UNSERVED_MAX: usize = 64;

/// Waiting demand to be planned. It shares nothing with the scheduler, so any thread can answer it.
#[derive(Debug)]
pub struct Question {
    pub(super) number: u64,
    pub(super) scheduler: Scheduler,
    pub(super) state: State,
    pub(super) blocklist: Blocklist,
    pub(super) now: LogicalTime,
}

/// All that one request or requirement lacks.
struct Want<'a> {
    key: DemandKey,
    part: Part<'a>,
    /// The minimums of one demand are granted together.
    min: u32,
    /// What the heuristic gives it.
    had: &'a [TaskManagerId],
}

/// A request or requirement in the programme.
struct Unknown<'a> {
    want: &'a Want<'a>,
    job: &'a Job,
    class: usize,
    /// The number of its slots.
    variable: usize,
}

struct Waiting<'a> {
    job: &'a Job,
    wants: Vec<Want<'a>>,
    is_optimal: bool,
}

impl Waiting<'_> {
    fn is_served(&self) -> bool {
        self.wants.iter().all(|want| want.had.len() >= want.part.slots as usize)
    }
}

impl Question {
    /// Takes as long as `solver` allows, plus two passes.
    pub fn answer(&self, solver: &dyn Solver) -> Advice {
        self.improve(solver).unwrap_or_else(|| self.advice(Places::new()))
    }

    fn improve(&self, solver: &dyn Solver) -> Option<Advice> {
        let before = self.rehearse(None)?;
        let waiting = self.waiting(&before);
        if waiting.iter().all(|demand| demand.is_served() || !demand.is_optimal) {
            return None;
        }
        let advice = self.advice(self.solve(&waiting, &before, solver)?);
        let after = self.rehearse(Some(advice.clone()))?;
        let keeps_all =
            before.iter().all(|(key, had)| after.get(key).is_some_and(|has| has.len() >= had.len()));
        let slots = |places: &Places| places.values().map(Vec::len).sum::<usize>();
        (keeps_all && slots(&after) > slots(&before)).then_some(advice)
    }

    fn advice(&self, places: Places) -> Advice {
        let held = |key: &DemandKey| match key {
            DemandKey::Request(_) => None,
            DemandKey::Requirement(job, name) => {
                Some(self.state.jobs().get(job)?.requirements.get(name)?.granted.len())
            }
        };
        let requirements =
            places.into_iter().map(|(key, places)| (key.clone(), (held(&key).unwrap_or(0), places)));
        Advice { question: self.number, requirements: requirements.collect() }
    }

    /// What the pass grants; `None` if it takes too long, or does anything else.
    fn rehearse(&self, advice: Option<Advice>) -> Option<Places> {
        let (mut scheduler, mut state) = (self.scheduler.clone(), self.state.clone());
        if let Some(advice) = advice {
            scheduler.advising.phase = Phase::Following { advice, paused_ms: None, since: self.now };
        }
        let (mut granted, mut looks) = (Places::new(), LOOKS_MAX);
        let mut note = |key, placements: &[Placement]| {
            granted.entry(key).or_default().extend(placements.iter().map(|place| place.task_manager.clone()));
        };
        while let Some(decision) = scheduler.next(&state, &self.blocklist, self.now, &mut looks) {
            let commands = match decision {
                Decision::Answer(ticket, answer) => {
                    scheduler.withdraw(&state, ticket);
                    note(DemandKey::Request(ticket), &answer.placements);
                    vec![Command::Allocate(answer)]
                }
                Decision::Commands(_, commands) => commands,
                Decision::WouldPreempt(..) => continue,
            };
            let mut round = state.begin_round(state.session(), self.now);
            for command in commands {
                match &command {
                    Command::Fulfil(fulfil) => {
                        note(
                            DemandKey::Requirement(fulfil.job.clone(), fulfil.requirement.clone()),
                            &fulfil.placements,
                        );
                    }
                    Command::Allocate(_) => {}
                    _ => return None,
                }
                let known = round.events().len();
                state.apply_step(&mut round, &Step::new(None, command)).result.as_ref().as_ref().ok()?;
                scheduler.observe(&state, &round.events()[known..]);
            }
            state.end_round(round);
        }
        (!scheduler.has_work()).then_some(granted)
    }

    /// The demand that the heuristic serves, and the first of the rest that has room by itself.
    fn waiting<'a>(&'a self, before: &'a Places) -> Vec<Waiting<'a>> {
        let inputs = Inputs { state: &self.state, blocklist: &self.blocklist, now: self.now };
        let with_job = |demand: &'a Demand| Some((demand, &**self.state.jobs().get(&demand.job)?));
        let mut demands: Vec<_> = self.scheduler.backlog.iter().filter_map(with_job).collect();
        demands.sort_by_key(|(demand, job)| (Reverse(job.priority), demand.arrival));
        let (mut waiting, mut unserved) = (Vec::new(), 0);
        for (demand, job) in demands {
            let is_optimal = self.scheduler.is_optimal(&self.state, demand);
            let own = Waiting { job, wants: wants(&self.state, demand, job, before), is_optimal };
            if own.wants.iter().all(|want| want.had.is_empty()) {
                let fits = |quota: &_| {
                    self.scheduler.placer(inputs, quota, &[]).fits(&demand.parts(&self.state, job, 1))
                };
                if !is_optimal
                    || unserved == UNSERVED_MAX
                    || !self.state.quota_of(job).is_some_and(|quota| fits(&quota))
                {
                    continue;
                }
                unserved += 1;
            }
            waiting.push(own);
        }
        waiting
    }

    /// The TaskManagers that the heuristic used, then the least loaded with room.
    fn bins<'a>(&'a self, waiting: &[Waiting<'a>]) -> Vec<Bin<'a>> {
        let capacity = self.state.indexes().capacity();
        let wants = || waiting.iter().filter(|demand| demand.is_optimal).flat_map(|demand| &demand.wants);
        let groups =
            capacity.open().iter().filter(|(shape, _)| wants().any(|want| want.part.fits(shape) > 0));
        let members = groups.flat_map(|(_, group)| group.by_labels()).flat_map(|(_, members)| members.keys());
        let ids = wants().flat_map(|want| want.had).chain(members.map(|member| &member.task_manager));
        let mut seen = BTreeSet::new();
        let ids = ids.filter(|id| is_shared(&self.state, id) && seen.insert(*id)).take(BINS_MAX);
        ids.filter_map(|id| Some(Bin::new(id, capacity.seat(id)?))).collect()
    }

    /// Demand that is not in the programme keeps the places of the heuristic.
    fn solve<'a>(
        &'a self,
        waiting: &'a [Waiting<'a>],
        before: &Places,
        solver: &dyn Solver,
    ) -> Option<Places> {
        let mut packing = Packing::new(&self.state, &self.blocklist, self.bins(waiting));
        let bin_of: BTreeMap<_, _> =
            packing.bins.iter().enumerate().map(|(index, bin)| (bin.id, index)).collect();
        let mut unknowns = Vec::new();
        for demand in waiting {
            let is_inside = demand.wants.iter().flat_map(|want| want.had).all(|id| bin_of.contains_key(id));
            if let Some(added) =
                (demand.is_optimal && is_inside).then(|| self.add(&mut packing, demand)).flatten()
            {
                unknowns.extend(added);
                continue;
            }
            for want in &demand.wants {
                for bin in want.had.iter().filter_map(|id| bin_of.get(id)) {
                    packing.bins[*bin].shape = want.part.placed_on(&packing.bins[*bin].shape, 1)?;
                }
            }
        }
        packing.close();
        for class in 0..packing.classes.len() {
            let of_class = unknowns.iter().filter(|unknown| unknown.class == class);
            let mut terms = packing.net_arrivals(class);
            terms.extend(of_class.map(|unknown| (unknown.variable, -1)));
            packing.programme.exactly(terms, 0);
        }
        self.add_quota_rows(&mut packing, &unknowns);
        let values = packing.solve(solver, None)?.values;
        let mut targets: Vec<_> =
            (0..packing.classes.len()).map(|class| packing.targets(class, &values).into_iter()).collect();
        let mut places = before.clone();
        for Unknown { want, class, variable, .. } in unknowns {
            places.insert(
                want.key.clone(),
                targets[class].by_ref().take(values[variable] as usize).cloned().collect(),
            );
        }
        Some(places)
    }

    /// Adds the parts of one demand; `None` if they need too many classes.
    fn add<'a>(&self, packing: &mut Packing<'a>, demand: &'a Waiting<'a>) -> Option<Vec<Unknown<'a>>> {
        let classes: Vec<_> =
            demand.wants.iter().map(|want| packing.class_of(want.part)).collect::<Option<_>>()?;
        let programme = &mut packing.programme;
        let is_granted = programme.variable(0.0, 1);
        let unknown = |(want, class): (&'a Want<'a>, usize)| {
            let variable = programme.variable(self.worth(&want.part), want.part.slots);
            programme.at_least([(variable, 1), (is_granted, -i128::from(want.min))], 0);
            programme.at_most([(variable, 1), (is_granted, -i128::from(want.part.slots))], 0);
            programme.at_least([(variable, 1)], want.had.len() as i128);
            Unknown { want, job: demand.job, class, variable }
        };
        Some(demand.wants.iter().zip(classes).map(unknown).collect())
    }

    /// The sum of a slot's shares of the fleet's resources, in TaskManagers.
    fn worth(&self, part: &Part<'_>) -> f64 {
        let capacity = self.state.indexes().capacity();
        let shares =
            capacity.offered().iter().map(|(resource, total)| fraction(part.least_amount(&resource), total));
        shares.sum::<f64>() * f64::from(capacity.task_managers())
    }

    fn add_quota_rows(&self, packing: &mut Packing<'_>, unknowns: &[Unknown<'_>]) {
        let leaves: BTreeMap<&QueueName, &Job> =
            unknowns.iter().map(|unknown| (&unknown.job.queue, unknown.job)).collect();
        for (leaf, job) in leaves {
            let Some(quota) = self.state.quota_of(job) else { continue };
            for (resource, limit) in quota.maximum.iter() {
                let within = unknowns.iter().filter(|unknown| unknown.job.queue == *leaf);
                let terms = within
                    .map(|unknown| (unknown.variable, unknown.want.part.least_amount(&resource).into()));
                packing.programme.at_most(terms, limit.saturating_sub(quota.used.amount(&resource)).into());
            }
        }
    }
}

/// The parts of a demand. A gang includes the growth that follows it.
fn wants<'a>(state: &'a State, demand: &'a Demand, job: &'a Job, before: &'a Places) -> Vec<Want<'a>> {
    let want =
        |key: DemandKey, part, min| Want { had: before.get(&key).map_or(&[], Vec::as_slice), key, part, min };
    if let Kind::Request(request) = &demand.kind {
        return vec![want(
            DemandKey::Request(demand.arrival.1),
            Part::requested(request, state, job),
            request.slots,
        )];
    }
    let requirements = job.requirements.iter().filter(|(name, required)| match &demand.kind {
        Kind::Growth(own) => own == *name,
        _ => required.requirement.min > 0 && required.pending() > 0,
    });
    requirements
        .map(|(name, required)| {
            let part = Part::of_requirement(state, &demand.job, required, required.pending());
            want(DemandKey::Requirement(demand.job.clone(), name.clone()), part, required.below_minimum())
        })
        .collect()
}

//! In a large fleet, reservations are planned on a copy, so that the pass does not wait for their timelines.
//!
//! Meanwhile the holder has a provisional plan. It withholds the TaskManagers of the holder's last plan,
//! those that have room for a part of its slots, and those with new room. So the demand behind
//! it takes no room that the plan may need. The holder adopts the answer at its next try.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::affinity::Host;
use super::demand::{Demand, Needs, Status, Ticket};
use super::reservation::{KEPT_MAX_MS, Plan, Reservation, Scope};
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use crate::filter::Part;
use crate::placer::{Placer, hosts};
use slotkeeper_state::{Forecast, LogicalTime, State, TaskManager, TaskManagerId};

/// Reservations whose plans are to be computed. It borrows nothing, so any thread can answer it.
#[derive(Debug, Clone)]
pub struct PlanQuestion {
    scheduler: Scheduler,
    state: Forecast,
    blocklist: Blocklist,
    now: LogicalTime,
    holders: BTreeSet<Ticket>,
}

/// The answer to a [`PlanQuestion`].
#[derive(Debug, Clone, Default)]
pub struct PlanAnswer(BTreeMap<Ticket, Planned>);

#[derive(Debug, Clone)]
struct Planned {
    scope: Scope,
    needs: Option<Arc<Needs>>,
    plan: Plan,
    /// The reserved TaskManagers as they were on the copy.
    hosts: Vec<(TaskManagerId, Arc<TaskManager>)>,
}

/// The planning that runs beside the pass.
#[derive(Debug, Clone, Default)]
pub(super) struct Planning {
    /// With at least so many slots in the cluster, the caller answers the questions.
    pub(super) beside_from_slots: Option<usize>,
    /// The holders whose provisional plans are newer than the last question.
    wanted: BTreeSet<Ticket>,
    is_asked: bool,
    answers: BTreeMap<Ticket, Planned>,
    /// The plans that have ended in this pass.
    ended: BTreeMap<Ticket, Plan>,
    /// The TaskManagers whose room was freed or unreserved in this pass.
    freed: BTreeSet<TaskManagerId>,
}

impl Planning {
    pub(super) fn is_beside(&self, state: &State) -> bool {
        self.beside_from_slots.is_some_and(|least| state.allocations().len() >= least)
    }

    /// A demand has reserved with a provisional plan.
    pub(super) fn ask_for(&mut self, holder: Ticket) {
        self.wanted.insert(holder);
    }

    pub(super) fn note_ended(&mut self, holder: Ticket, plan: Plan) {
        if self.beside_from_slots.is_some() {
            self.ended.insert(holder, plan);
        }
    }

    pub(super) fn note_freed<'a>(&mut self, ids: impl Iterator<Item = &'a TaskManagerId>) {
        if self.beside_from_slots.is_some() {
            self.freed.extend(ids.cloned());
        }
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    /// A demand has changed or gone.
    pub(super) fn forget(&mut self, ticket: Ticket) {
        self.answers.remove(&ticket);
        self.ended.remove(&ticket);
    }

    pub(super) fn end_pass(&mut self) {
        self.ended.clear();
        self.freed.clear();
    }
}

impl PlanQuestion {
    /// Plans the oldest reservation first, because the later ones build on it.
    pub fn answer(self) -> PlanAnswer {
        let Self { mut scheduler, state, blocklist, now, holders } = self;
        let inputs = Inputs { state: &state, blocklist: &blocklist, now };
        let mut answer = PlanAnswer::default();

        for known in std::mem::take(&mut scheduler.reservations) {
            let planned =
                holders.contains(&known.holder).then(|| scheduler.plan_on_copy(inputs, &known)).flatten();
            let plan = planned.as_ref().map_or(&known.plan, |planned| &planned.plan).clone();
            answer.0.extend(planned.map(|planned| (known.holder, planned)));
            scheduler.reservations.push(Reservation { plan, ..known });
        }
        answer
    }
}

impl Scheduler {
    /// The question for the provisional plans, if there are new ones and the last question is answered.
    pub fn take_plan_question(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
    ) -> Option<Box<PlanQuestion>> {
        if self.planning.is_asked || self.planning.wanted.is_empty() {
            return None;
        }
        let wanted = std::mem::take(&mut self.planning.wanted);
        let provisional = self.reservations.iter().filter(|known| known.plan.is_provisional);
        let holders: BTreeSet<_> =
            provisional.map(|known| known.holder).filter(|holder| wanted.contains(holder)).collect();
        holders.first()?;

        self.planning.is_asked = true;
        Some(Box::new(PlanQuestion {
            scheduler: self.copy_for_forecast(&BTreeSet::new()),
            state: Forecast::of(state),
            blocklist: blocklist.clone(),
            now,
            holders,
        }))
    }

    /// Hands in the answer to the last question.
    pub fn note_plan_answer(&mut self, state: &State, answer: PlanAnswer) {
        self.planning.is_asked = false;
        self.is_idle = false;

        for (holder, planned) in answer.0 {
            // Other demand asks again when it next reserves.
            let still_asks = self.backlog.get(holder).is_some_and(|demand| {
                demand.has_needs(&planned.needs)
                    && (demand.status == Status::Ready || self.has_reservation(holder))
            });
            if still_asks {
                self.planning.answers.insert(holder, planned);
                self.wake(state, holder);
            }
        }
    }

    fn plan_on_copy(&mut self, inputs: Inputs<'_>, known: &Reservation) -> Option<Planned> {
        let state = inputs.state;
        let demand = self.backlog.get(known.holder)?.clone();
        let job = state.jobs().get(&demand.job)?;
        let binding = self.binding(inputs, &demand, job);
        let plan = self.plan_reservation(inputs, (&demand, job), &binding, &known.scope);

        let host = |id: &TaskManagerId| Some((id.clone(), state.task_managers().get(id)?.clone()));
        let hosts = plan.reserved.keys().filter_map(host).collect();
        Some(Planned { scope: known.scope.clone(), needs: demand.needs, plan, hosts })
    }

    /// Ends the provisional plan of a demand whose answer has come. Returns the plan to adopt, and its scope.
    pub(super) fn take_answered_plan(&mut self, state: &State, holder: Ticket) -> Option<(Scope, Plan)> {
        let Planned { scope, mut plan, hosts, .. } = self.planning.answers.remove(&holder)?;

        // The holder has gained room since the question, so it asks again.
        if self.planning.wanted.contains(&holder) || !self.has_reservation(holder) {
            let held =
                self.reservations.iter().filter(|known| known.holder == holder).map(|known| &known.plan);
            let withheld = held.chain(self.planning.ended.get(&holder)).flat_map(|last| last.reserved.keys());
            plan.reserved.extend(withheld.map(|id| (id.clone(), None)));
            plan.is_provisional = true;
        }

        // What a TaskManager had to spare may have been taken since.
        let mut is_outdated = self.retries.replans.cancel(&holder).is_some();
        for (id, before) in hosts {
            if !state.task_managers().get(&id).is_some_and(|present| Arc::ptr_eq(present, &before)) {
                plan.reserved.insert(id, None);
                is_outdated = true;
            }
        }

        self.end_provisional_reservation(holder);
        if is_outdated {
            self.retries.replans.set(holder, plan.kept_until);
        }
        Some((scope, plan))
    }

    /// The plan of a demand until its question is answered.
    pub(super) fn provisional_plan(
        &self,
        now: LogicalTime,
        placer: &Placer<'_>,
        (demand, parts): (&Demand, &[Part<'_>]),
        scope: &Scope,
    ) -> Plan {
        let mut plan = self.planning.ended.get(&demand.ticket()).cloned().unwrap_or_default();
        plan.reserved.values_mut().for_each(|spare| *spare = None);

        if let Scope::Fleet(affinity) = scope {
            let is_usable =
                |id: &&TaskManagerId| Host::find(placer.state, id).is_some_and(|host| affinity.admits(&host));
            plan.reserved.extend(self.planning.freed.iter().filter(is_usable).map(|id| (id.clone(), None)));

            let is_elastic = true;
            let is_gang = parts.iter().map(|part| part.slots).sum::<u32>() > 1;
            for placed in
                parts.iter().filter(|_| is_gang).filter_map(|part| placer.place(&[*part], is_elastic))
            {
                plan.reserved.extend(hosts(&placed).map(|id| (id.clone(), None)));
            }
        } else {
            plan.reserved.clear();
        }
        Plan { is_provisional: true, spare_quota: 0, kept_until: now.after(KEPT_MAX_MS), ..plan }
    }
}

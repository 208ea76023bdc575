//! A slow judge of a world at rest. It reads only the records of the state, and tries every placement.

use slotkeeper_scheduler::{Cause, Explanation};
use slotkeeper_state::*;

const CPU: Resource = Resource::Plain(0);

#[derive(Clone, Debug)]
struct Slot<'a> {
    job: &'a JobId,
    line: &'a Requirement,
}

impl Slot<'_> {
    fn cpu(&self) -> u64 {
        self.line.profile.as_ref().unwrap().cpu_millis
    }

    fn gpus(&self) -> usize {
        self.line.work.as_ref().map_or(0, |work| work.devices.0.len())
    }

    fn is_exclusive(&self) -> bool {
        self.line.work.as_ref().is_some_and(|work| work.exclusive)
    }
}

#[derive(Clone, Debug)]
struct Machine<'a> {
    cpu: u64,
    gpus: usize,
    zone: &'a str,
    accepts: bool,
    kept_for: Vec<&'a QueueName>,
    owner: Option<&'a JobId>,
    slots: Vec<Slot<'a>>,
}

impl<'a> Machine<'a> {
    fn empty(offer: &Offer, gpus: usize, labels: &'a Labels) -> Self {
        let (cpu, zone) = (offer.total().unwrap().cpu_millis, labels.values().next().unwrap());
        Self { cpu, gpus, zone, accepts: true, kept_for: Vec::new(), owner: None, slots: Vec::new() }
    }

    fn free(&self) -> u64 {
        self.cpu - self.slots.iter().map(Slot::cpu).sum::<u64>()
    }
}

#[derive(Clone)]
struct Fleet<'a> {
    state: &'a State,
    machines: Vec<Machine<'a>>,
    has_limits: bool,
}

impl<'a> Fleet<'a> {
    fn of(state: &'a State) -> Self {
        let slot = |id| {
            let held = state.allocations().get(id).unwrap();
            let lines = &state.jobs().get(&held.job).unwrap().requirements;
            Slot { job: &held.job, line: &lines[held.requirement.as_ref().unwrap()].requirement }
        };
        let machines = state.task_managers().values().map(|known| Machine {
            accepts: known.condition == Condition::Active,
            kept_for: known
                .status
                .capabilities
                .iter()
                .flat_map(|own| own.kept_for.machine.iter().chain(&own.kept_for.pool))
                .collect(),
            owner: known.status.owner.as_ref(),
            slots: known.slots.allocations().map(slot).collect(),
            ..Machine::empty(&known.offer, known.status.devices().len(), &known.labels)
        });
        Self { state, machines: machines.collect(), has_limits: true }
    }

    fn with_full_pools(mut self) -> Self {
        for (name, pool) in self.state.pools().all() {
            let (template, present) = (&pool.config.template, self.state.pools().workers_of(name).count());
            let worker = Machine {
                kept_for: template.queues.iter().collect(),
                ..Machine::empty(&template.offer, template.devices.len(), &template.labels)
            };
            self.machines.extend(vec![worker; pool.config.max as usize - present]);
        }
        self
    }

    fn without(mut self, ends: impl Fn(&JobId, &Job) -> bool) -> Self {
        for machine in &mut self.machines {
            machine.slots.retain(|slot| !ends(slot.job, self.state.jobs().get(slot.job).unwrap()));
            machine.owner = machine.owner.filter(|_| !machine.slots.is_empty());
        }
        self
    }

    fn path(&self, job: &JobId) -> Vec<&'a QueueName> {
        let leaf = &self.state.jobs().get(job).unwrap().queue;
        std::iter::successors(Some(leaf), |name| self.state.queues()[*name].policy.parent.as_ref()).collect()
    }

    fn used(&self, queue: &QueueName) -> u64 {
        let charges = self.machines.iter().flat_map(|machine| match machine.owner {
            Some(owner) => vec![(owner, machine.cpu)],
            None => machine.slots.iter().map(|slot| (slot.job, slot.cpu())).collect(),
        });
        charges.filter(|(job, _)| self.path(job).contains(&queue)).map(|(_, cpu)| cpu).sum()
    }

    /// A parent has the sum of its children's guarantees.
    fn guarantee(&self, name: &QueueName) -> u64 {
        let within = self
            .state
            .queues()
            .iter()
            .filter(|(other, queue)| *other == name || queue.policy.parent.as_ref() == Some(name));
        within.filter_map(|(_, queue)| queue.policy.guaranteed.get(&CPU)).sum()
    }

    /// Only one queue below the root has a lending limit.
    fn limits_allow(&self, job: &JobId, cost: u64) -> bool {
        let shared = self.machines.iter().filter(|machine| machine.accepts && machine.owner.is_none());
        let free: u64 = shared.map(Machine::free).sum();
        !self.has_limits
            || self.state.queues().iter().all(|(name, queue)| {
                if self.path(job).contains(&name) {
                    return queue.maximum.get(&CPU).is_none_or(|maximum| self.used(name) + cost <= maximum);
                }
                let kept = queue
                    .policy
                    .lending_limit
                    .get(&CPU)
                    .map_or(0, |lent| self.guarantee(name).saturating_sub(lent + self.used(name)));
                cost <= free.saturating_sub(kept)
            })
    }

    fn is_open_to(&self, machine: &Machine<'_>, job: &JobId) -> bool {
        machine.kept_for.is_empty() || self.path(job).iter().any(|queue| machine.kept_for.contains(queue))
    }

    fn takes(&self, machine: &Machine<'_>, slot: &Slot<'_>) -> bool {
        let holds = |rule: &Constraint| match rule {
            Constraint::Label { values, .. } => values[0] == machine.zone,
            Constraint::SpreadBy { per_value_max, .. } => {
                let in_zone = self
                    .machines
                    .iter()
                    .filter(|other| other.zone == machine.zone)
                    .flat_map(|other| &other.slots);
                in_zone.filter(|other| std::ptr::eq(other.line, slot.line)).count() < *per_value_max as usize
            }
            Constraint::TaskManager(_) => unreachable!(),
        };
        let cost = match machine.owner {
            Some(_) => 0,
            None if slot.is_exclusive() => machine.cpu,
            None => slot.cpu(),
        };
        machine.accepts
            && self.is_open_to(machine, slot.job)
            && machine.free() >= slot.cpu()
            && machine.slots.iter().chain([slot]).map(Slot::gpus).sum::<usize>() <= machine.gpus
            && machine
                .owner
                .map_or(!slot.is_exclusive() || machine.slots.is_empty(), |owner| owner == slot.job)
            && slot.line.rules.constraints.iter().all(holds)
            && self.limits_allow(slot.job, cost)
    }

    fn fits(&self, slots: &[Slot<'a>]) -> bool {
        self.clone().place(slots, 0)
    }

    /// Equal slots take the machines in ascending order, which leaves out only repetitions.
    fn place(&mut self, slots: &[Slot<'a>], from: usize) -> bool {
        let Some((slot, rest)) = slots.split_first() else { return true };
        (from..self.machines.len()).any(|index| {
            if !self.takes(&self.machines[index], slot) {
                return false;
            }
            let before = self.machines[index].clone();
            self.machines[index].slots.push(slot.clone());
            self.machines[index].owner = before.owner.or(slot.is_exclusive().then_some(slot.job));
            let is_equal = rest.first().is_some_and(|next| std::ptr::eq(next.line, slot.line));
            let fits = self.place(rest, if is_equal { index } else { 0 });
            self.machines[index] = before;
            fits
        })
    }
}

/// The next grants that a job waits for: its minimums together, or one more slot of a requirement.
fn demands<'a>(id: &'a JobId, job: &'a Job) -> Vec<Vec<Slot<'a>>> {
    let lines = || {
        job.requirements.values().map(|line| (Slot { job: id, line: &line.requirement }, line.granted.len()))
    };
    let mut gang: Vec<_> = lines()
        .flat_map(|(slot, held)| vec![slot.clone(); (slot.line.min as usize).saturating_sub(held)])
        .collect();
    gang.sort_by_key(|slot| !slot.is_exclusive());
    let grows = |(slot, held): &(Slot<'_>, usize)| {
        *held < slot.line.desired as usize && (gang.is_empty() || slot.line.min == 0)
    };
    let growth: Vec<_> = lines().filter(grows).map(|(slot, _)| vec![slot]).collect();
    growth.into_iter().chain([gang]).filter(|slots| !slots.is_empty()).collect()
}

/// Judges each demand that still waits, and returns the causes that were found true.
pub fn judge(state: &State, mut explain: impl FnMut(&JobId) -> Explanation) -> Vec<Cause> {
    let (fleet, mut causes) = (Fleet::of(state), Vec::new());
    for machine in &fleet.machines {
        assert!(machine.slots.iter().all(|slot| fleet.is_open_to(machine, slot.job)), "{machine:?}");
    }
    let waiting: Vec<_> = state.jobs().iter().flat_map(|(id, job)| demands(id, job)).collect();
    let full = fleet.clone().with_full_pools();
    let empty = full.clone().without(|_, _| true);
    // Reservations can form a chain, but it ends at demand that lacks room and could have it.
    let may_be_reserved = waiting.iter().any(|slots| !fleet.fits(slots) && empty.fits(slots));
    for slots in &waiting {
        let id = slots[0].job;
        let explanation = explain(id);
        let desired: u32 =
            state.jobs().get(id).unwrap().requirements.values().map(|line| line.requirement.desired).sum();
        assert_eq!(
            explanation.held
                + explanation.missing.iter().map(|missing| u64::from(missing.slots)).sum::<u64>(),
            u64::from(desired)
        );
        let why = explanation
            .missing
            .iter()
            .find(|missing| missing.requirement.as_ref() == Some(&slots[0].line.name))
            .unwrap();
        let context = format!("{id}/{}: {:?}, {}", slots[0].line.name, why.cause, why.detail);
        let waits_for_own_task = explanation.held > 0 && state.jobs().get(id).unwrap().batch.is_some();
        let is_true = match why.cause {
            Cause::Reserved => {
                fleet.fits(slots)
                    && may_be_reserved
                    && waiting.iter().any(|other| why.detail.contains(&format!("for job `{}`", other[0].job)))
            }
            Cause::NeverFits => !full.clone().without(|other, _| other != id).fits(slots),
            Cause::NoCapacity => {
                !Fleet { has_limits: false, ..fleet.clone() }.fits(slots)
                    && (empty.fits(slots) || waits_for_own_task)
            }
            Cause::QueueLimit | Cause::Gang => !fleet.fits(slots),
            _ => false,
        };
        assert!(is_true, "the explanation is false: {context}");
        causes.push(why.cause);
        let is_behind =
            waiting.iter().any(|other| !std::ptr::eq(other, slots) && !full.fits(other) && empty.fits(other));
        assert!(is_behind || !full.fits(slots), "it would run on full pools: {context}");
        let mut fresh = full.clone();
        fresh.machines[..fleet.machines.len()].iter_mut().for_each(|machine| machine.accepts = false);
        let has_limits = state
            .queues()
            .values()
            .any(|queue| !queue.maximum.is_empty() || !queue.policy.lending_limit.is_empty());
        assert!(has_limits || !fresh.fits(slots), "new workers alone would serve it: {context}");
        if state.settings().scheduling.preemption == Preemption::On && !full.fits(slots) {
            check_no_right_to_preempt(if is_behind { &fleet } else { &full }, slots, &context);
        }
    }
    check_ages(state, &mut explain);
    causes
}

/// Of two waiting batches with one priority in a queue, the earlier is ahead, however many of its tasks have ended.
fn check_ages(state: &State, explain: &mut impl FnMut(&JobId) -> Explanation) {
    let is_in_order = |job: &Job| state.queues()[&job.queue].policy.ordering == JobOrdering::Fifo;
    let waiting =
        state.jobs().iter().filter(|(_, job)| job.batch.is_some() && job.pending() > 0 && is_in_order(job));
    let mut places: Vec<_> = waiting
        .map(|(id, job)| ((&job.queue, job.priority), job.epoch, explain(id).missing[0].position, id))
        .collect();
    places.sort();
    for pair in places.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
        assert!(pair[0].2 < pair[1].2, "{} has passed the earlier {}", pair[1].3, pair[0].3);
    }
}

/// While nothing is granted, the pause between two purchases of the provider's `quota` doubles from a minute.
pub fn check_purchases(history: &[(LogicalTime, Event)], quota: usize) {
    let bought = history.iter().filter(|(_, event)| matches!(event, Event::TaskManagerRegistered { .. }));
    let times: Vec<_> = bought.map(|(at, _)| at.0).collect();
    let purchases: Vec<_> = times.chunks(quota).map(|purchase| purchase[0]).collect();
    assert!(purchases.len() > 1, "the job never tries again");
    for (doublings, pair) in purchases.windows(2).enumerate() {
        assert!(
            pair[1] - pair[0] >= 60_000 << doublings,
            "the same machines are bought again: {purchases:?}"
        );
    }
}

fn check_no_right_to_preempt(fleet: &Fleet<'_>, slots: &[Slot<'_>], context: &str) {
    let (path, job) = (fleet.path(slots[0].job), fleet.state.jobs().get(slots[0].job).unwrap());
    let without_lower =
        fleet.clone().without(|_, other| other.queue == job.queue && other.priority < job.priority);
    assert!(!without_lower.fits(slots), "lower priorities hold its room: {context}");
    let cost: u64 = slots.iter().map(Slot::cpu).sum();
    if slots.iter().any(Slot::is_exclusive)
        || path.iter().any(|queue| fleet.used(queue) + cost > fleet.guarantee(queue))
    {
        return;
    }
    for (id, other) in fleet
        .state
        .jobs()
        .iter()
        .filter(|(_, other)| other.queue != job.queue && other.priority <= job.priority)
    {
        let is_one_victim = other.usage.slots == 1
            || other.requirements.values().all(|line| line.requirement.min == line.requirement.desired);
        let must_give = |queue: &&QueueName| {
            path.contains(queue)
                || fleet.guarantee(queue) == 0
                || (is_one_victim && fleet.used(queue) > fleet.guarantee(queue))
        };
        assert!(
            !(fleet.path(id).iter().all(must_give)
                && fleet.clone().without(|ended, _| ended == id).fits(slots)),
            "{id} has borrowed its guarantee: {context}"
        );
    }
}

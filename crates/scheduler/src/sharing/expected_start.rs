//! When waiting jobs are expected to start, and which work is in their way.
//!
//! The demand that competes for the same room forms a line, and starts in its order on one `timeline`. Later
//! arrivals and backfilling are not foreseen. The work is done on a copy, so that no decision waits for it.

use std::collections::{BTreeMap, BTreeSet};

use super::demand::{Demand, Status, Ticket};
use super::estimates::Certainty;
use super::job_order::JobKey;
use super::reservation::Scope;
use super::timeline::{End, Timeline, slots_in_the_way};
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use crate::exact::Placed;
use crate::filter::Part;
use crate::placer::{Placer, hosts};
use slotkeeper_state::{Forecast, Job, JobId, LogicalTime, Queue, State};

/// With more tasks and gangs ahead of a job, it has no expected start yet.
const STARTS_AHEAD_MAX: u32 = 1_000;
const JOBS_NAMED_MAX: usize = 5;

/// When the next slots of a job are expected to be granted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpectedStart {
    /// `None` if a service is in the way, or too many tasks are ahead.
    pub at: Option<LogicalTime>,
    /// The least certain of the ends that it waits for.
    pub certainty: Certainty,
    /// The jobs that must end first, the last one first.
    pub in_the_way: Vec<JobId>,
}

/// Jobs whose starts are to be forecast. It borrows nothing from the scheduler, so any thread can answer it.
#[derive(Debug)]
pub struct StartQuestion {
    scheduler: Scheduler,
    state: Forecast,
    blocklist: Blocklist,
    now: LogicalTime,
    jobs: BTreeSet<JobId>,
}

/// A demand whose start is asked for.
struct Asker<'a> {
    demand: Demand,
    job: &'a Job,
    /// The holders of the reservations that bind it. They start before it, wherever they wait.
    holders: Vec<Ticket>,
}

/// Askers that share a timeline.
struct Line<'a> {
    scope: Option<Scope>,
    /// A job's own services never make room for it, so such a job needs a timeline of its own.
    has_own_services: bool,
    askers: Vec<Asker<'a>>,
}

/// A waiting demand, with the room that it lacks and its place.
struct Rival {
    scope: Option<Scope>,
    leaf: usize,
    place: JobKey,
}

/// How many times a demand starts: once, or once for each task of a batch.
fn start_count(demand: &Demand, job: &Job) -> u32 {
    match &job.batch {
        _ if !demand.is_elastic() => 1,
        // Its later tasks keep its place, although it may ask for fewer at a time.
        Some(batch) => batch.unfinished().saturating_sub(u32::try_from(batch.running.len()).unwrap_or(0)),
        None => demand.slots,
    }
}

/// Ends slots until `parts` fit, and places them.
fn place_when_free(timeline: &mut Timeline<'_>, placer: &Placer<'_>, parts: &[Part<'_>]) -> Option<Placed> {
    let fits = timeline.advance_until(placer, parts, |future| placer.fits_in(future, parts));
    fits.then(|| placer.place_in(&timeline.future, parts, false))?
}

impl StartQuestion {
    /// The start of each job that waits for other work to end.
    pub fn answer(self) -> BTreeMap<JobId, ExpectedStart> {
        let Self { mut scheduler, state, blocklist, now, jobs } = self;
        let inputs = Inputs { state: &state, blocklist: &blocklist, now };
        scheduler.build_empty_fleet(&state);

        let lines = scheduler.lines(inputs, &jobs);
        let rivals = scheduler.rivals(&state, &jobs);
        let mut starts = BTreeMap::new();
        for line in &lines {
            // The order ends just beyond the limit.
            let in_line =
                rivals.iter().filter(|rival| is_same_room(rival.scope.as_ref(), line.scope.as_ref()));
            let places = in_line.map(|rival| (rival.leaf, &rival.place));
            let order = scheduler.backlog.tree.in_order(&state, places, STARTS_AHEAD_MAX as usize + 1);
            starts.extend(scheduler.starts_in_line(inputs, line, &order));
        }
        starts
    }
}

impl Scheduler {
    /// Copies what a forecast for `jobs` needs. `None` if none of them waits.
    pub fn start_question(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
        mut jobs: BTreeSet<JobId>,
    ) -> Option<StartQuestion> {
        jobs.retain(|id| self.backlog.of_job(id).next().is_some());
        jobs.first()?;

        self.follow_decay(state);
        let scheduler = self.copy_for_forecast(&jobs);
        Some(StartQuestion { scheduler, state: Forecast::of(state), blocklist: blocklist.clone(), now, jobs })
    }

    fn lines<'a>(&mut self, inputs: Inputs<'a>, jobs: &BTreeSet<JobId>) -> Vec<Line<'a>> {
        let state = inputs.state;
        let mut lines: Vec<Line<'a>> = Vec::new();
        for id in jobs {
            let Some(job) = state.jobs().get(id).filter(|job| job.is_registered()) else { continue };
            let Some(demand) = self.backlog.of_job(id).next().cloned() else { continue };
            let binding = self.binding(inputs, &demand, job);
            if !self.waits_for_work(inputs, &demand, job, &binding) {
                continue;
            }

            let scope = self.scope_of(state, &demand, job);
            let holders = binding.fleet.iter().map(|index| self.reservations[*index].holder);
            let asker = Asker { demand, job, holders: holders.chain(binding.quota).collect() };
            let has_own_services = job.usage.slots > 0 && job.batch.is_none();
            let is_shared = |line: &&mut Line<'a>| {
                !has_own_services
                    && !line.has_own_services
                    && is_same_room(line.scope.as_ref(), scope.as_ref())
            };
            match lines.iter_mut().find(is_shared) {
                Some(line) => line.askers.push(asker),
                None => lines.push(Line { scope, has_own_services, askers: vec![asker] }),
            }
        }
        lines
    }

    fn rivals(&self, state: &State, asked: &BTreeSet<JobId>) -> Vec<Rival> {
        let may_start = |demand: &&Demand| demand.status != Status::Infeasible || asked.contains(&demand.job);
        let rival = |demand: &Demand| {
            let (leaf, place) = self.backlog.place(state, demand)?;
            Some(Rival { scope: self.scope_of(state, demand, state.jobs().get(&demand.job)?), leaf, place })
        };
        self.backlog.iter().filter(may_start).filter_map(rival).collect()
    }

    fn starts_in_line(
        &self,
        inputs: Inputs<'_>,
        line: &Line<'_>,
        order: &[Ticket],
    ) -> Vec<(JobId, ExpectedStart)> {
        let state = inputs.state;
        let position = |asker: &Asker<'_>| {
            order.iter().position(|ticket| *ticket == asker.demand.ticket()).unwrap_or(order.len())
        };
        let mut askers: Vec<_> = line.askers.iter().map(|asker| (position(asker), asker)).collect();
        askers.sort_by_key(|(position, _)| *position);

        let no_quota = Queue::default();
        let placer = Placer { search_steps: 0, ..self.placer(inputs, &no_quota, &[]) };
        let mut replay = None;
        let mut ahead: Vec<&Demand> = Vec::new();
        let mut listed = BTreeSet::new();
        let mut starts = Vec::new();
        for (position, asker) in askers {
            let earlier =
                asker.holders.iter().chain(&order[..position]).filter(|ticket| listed.insert(**ticket));
            ahead.extend(earlier.filter_map(|ticket| self.backlog.get(*ticket)));

            let counts =
                ahead.iter().filter_map(|other| Some(start_count(other, state.jobs().get(&other.job)?)));
            let start = if counts.fold(0, u32::saturating_add) > STARTS_AHEAD_MAX {
                let in_the_way = first_distinct(ahead.iter().rev().map(|other| &other.job));
                Some(ExpectedStart { at: None, certainty: Certainty::Estimate, in_the_way })
            } else {
                let replay = replay.get_or_insert_with(|| self.begin_replay(placer, inputs.now, line, asker));
                replay.start_in_order(&ahead);
                replay.expected_start(&asker.demand.parts(state, asker.job, 1), line.scope.as_ref())
            };
            starts.extend(start.map(|start| (asker.demand.job.clone(), start)));
        }
        starts
    }

    fn begin_replay<'a>(
        &self,
        placer: Placer<'a>,
        now: LogicalTime,
        line: &Line<'_>,
        first: &Asker<'_>,
    ) -> Replay<'a> {
        let state = placer.state;
        let parts: Vec<_> =
            line.askers.iter().flat_map(|asker| asker.demand.parts(state, asker.job, 1)).collect();
        let mut slots: BTreeSet<_> = slots_in_the_way(&placer, &parts).into_iter().collect();
        if let Some(Scope::Quota(quota)) = &line.scope {
            slots.extend(quota.slots(state));
        }

        let timeline = Timeline::new((state, now), &self.backlog.estimates, &first.demand.job, slots, 0);
        let mut without_tasks = timeline.clone();
        without_tasks.end_all_tasks();
        Replay { placer, now, timeline, without_tasks, started: 0 }
    }
}

/// A timeline on which the demand of a line starts, one after another.
struct Replay<'a> {
    placer: Placer<'a>,
    now: LogicalTime,
    timeline: Timeline<'a>,
    /// The same fleet with only its services.
    without_tasks: Timeline<'a>,
    /// The demands that have had their turn.
    started: usize,
}

impl<'a> Replay<'a> {
    /// Continues with the rest of `ahead`. Demand that has a service in its way does not start.
    fn start_in_order(&mut self, ahead: &[&'a Demand]) {
        let Self { placer, now, timeline, without_tasks, started } = self;
        let state = placer.state;

        for &demand in &ahead[std::mem::replace(started, ahead.len())..] {
            let Some(job) = state.jobs().get(&demand.job) else { continue };
            let parts = demand.parts(state, job, 1);
            for _ in 0..start_count(demand, job) {
                let can_start = placer.fits_in(&without_tasks.future, &parts);
                let Some(placed) = can_start.then(|| place_when_free(timeline, placer, &parts)).flatten()
                else {
                    break;
                };
                if demand.lifetime.is_service()
                    && let Some(lasting) = placer.place_in(&without_tasks.future, &parts, false)
                {
                    without_tasks.grant(&parts, &lasting, *now, demand.lifetime);
                }
                timeline.grant(&parts, &placed, clock(timeline, *now), demand.lifetime);
            }
        }
    }

    /// When `parts` start if they are next.
    fn expected_start(&mut self, parts: &[Part<'_>], scope: Option<&Scope>) -> Option<ExpectedStart> {
        // Services end only to name them, and must stay for the askers that follow.
        let needs_services = !self.placer.fits_in(&self.without_tasks.future, parts);
        let mut copy = needs_services.then(|| self.timeline.clone());
        let timeline = copy.as_mut().unwrap_or(&mut self.timeline);

        let placed = place_when_free(timeline, &self.placer, parts)?;
        let used: BTreeSet<_> = hosts(&placed).collect();
        let lacks_room = matches!(scope, Some(Scope::Fleet(_)));
        let is_in_the_way = |end: &&End<'_>| !lacks_room || used.contains(&end.task_manager);
        let mut ends: Vec<_> = timeline.ended().rev().filter(is_in_the_way).collect();
        if ends.is_empty() {
            ends.extend(timeline.ended().rev());
        }

        let certainty = timeline.ended().map(|end| end.certainty).max()?;
        let is_service_in_the_way = certainty == Certainty::Service;
        ends.retain(|end| end.certainty == Certainty::Service || !is_service_in_the_way);
        Some(ExpectedStart {
            at: (!is_service_in_the_way).then(|| clock(timeline, self.now)),
            certainty,
            in_the_way: first_distinct(ends.into_iter().map(|end| end.job)),
        })
    }
}

/// Whether demand that lacks the one room competes with demand that lacks the other.
fn is_same_room(left: Option<&Scope>, right: Option<&Scope>) -> bool {
    match (left, right) {
        (Some(Scope::Fleet(left)), Some(Scope::Fleet(right))) => left.is_like(right),
        _ => left == right,
    }
}

fn first_distinct<'a>(jobs: impl Iterator<Item = &'a JobId>) -> Vec<JobId> {
    let mut named = BTreeSet::new();
    jobs.filter(|job| named.insert(*job)).take(JOBS_NAMED_MAX).cloned().collect()
}

fn clock(timeline: &Timeline<'_>, now: LogicalTime) -> LogicalTime {
    timeline.ended().next_back().map_or(now, |end| end.at.max(now))
}

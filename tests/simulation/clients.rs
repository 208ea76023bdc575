//! Simulated clients, one per job. Each retries a write with the same key until its outcome is known.

use std::collections::BTreeSet;

use slotkeeper_leader::{AllocationRequest, HeartbeatError, Intent, Submission, SubmitError};
use slotkeeper_state::{
    AllocationId, AllocationMode, Command, IdempotencyKey, JobDetailsPatch, JobId, JobMasterId, Name,
    Outcome, PutRequirements, QueueName, Rejection, Reply, RequestKey, Requirement, RequirementName,
    RequirementVersion, Revision,
};
use slotkeeper_testkit::support::{with_job_details, with_options};

use crate::calls::{Answer, CallId, Calls, Request, place_of};
use crate::draw::Draw;
use crate::oracle::Oracle;
use crate::tally::{self, Effect};
use crate::{market, start_rules, tenants, trace, upkeep};

/// The upper bound of a client's timeout for one attempt.
const PATIENCE_MAX_MS: u64 = 2_500;

/// What a client's jobs do.
#[derive(Clone, Copy, PartialEq)]
pub enum Load {
    /// Requests and requirements, in the default queue.
    Plain,
    /// Requests and requirements, in the queues of `tenants.rs`.
    Tenant,
    /// Gangs and elastic requirements in those queues. It changes them seldom, so that preemption has time to
    /// act.
    Steady,
    /// Only requests and releases, at the same moments as the other clients. They compete for the default
    /// queue's maximum.
    Competing,
}

pub struct Client {
    name: String,
    draw: Draw,
    job: JobId,
    /// A setup command to send before it creates its job.
    first: Option<Command>,
    life: u32,
    is_put: bool,
    master: Option<JobMasterId>,
    lease_ms: Option<u64>,
    version: u64,
    keys: u64,
    key_prefix: &'static str,
    held: BTreeSet<AllocationId>,
    patience_ms: u64,
    place: usize,
    pending: Option<Pending>,
    /// A deliberate duplicate of an acknowledged write.
    echo: Option<(CallId, IdempotencyKey, u64)>,
    /// The last acknowledged write, for a duplicate that arrives after the next one.
    previous: Option<Pending>,
    reading: Option<(CallId, Revision, u64)>,
    beating: Option<(CallId, u64)>,
    next_at_ms: u64,
    next_beat_ms: u64,
    pub load: Load,
    /// Whether it starts new writes. An inactive client only undoes restrictions (`upkeep::amends`).
    pub is_active: bool,
    pub acknowledged: u64,
}

#[derive(Clone)]
struct Pending {
    key: IdempotencyKey,
    submission: Submission,
    call: Option<(CallId, u64)>,
    tries: u32,
    next_try_ms: u64,
}

impl Pending {
    fn request(&self) -> Request {
        Request::Submit(Box::new(self.submission.clone()))
    }
}

impl Client {
    pub fn new(number: usize, places: usize, mut draw: Draw) -> Self {
        let has_master = draw.percent(50);
        let mut client = Self {
            name: format!("client-{number}"),
            job: JobId::new(&format!("job-{number}-0")).unwrap(),
            first: upkeep::first_command(number, &mut draw),
            life: 0,
            is_put: false,
            master: has_master.then(|| JobMasterId::new(&format!("master-{number}")).unwrap()),
            lease_ms: has_master.then(|| draw.within(1_500..=4_000)),
            version: 0,
            keys: 0,
            key_prefix: if number.is_multiple_of(2) { "slotkeeper-seq:" } else { "" },
            held: BTreeSet::new(),
            patience_ms: draw.within(300..=PATIENCE_MAX_MS),
            place: 0,
            pending: None,
            echo: None,
            previous: None,
            reading: None,
            beating: None,
            next_at_ms: draw.within(0..=500),
            next_beat_ms: 0,
            load: Load::Plain,
            is_active: true,
            acknowledged: 0,
            draw,
        };
        client.place = client.draw.index(places);
        client
    }

    /// Whether it waits for the outcome of a write.
    pub fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    pub fn describe(&self) -> String {
        match &self.pending {
            Some(pending) => {
                format!("{} waits for {:?} after {} tries", self.name, pending.key, pending.tries)
            }
            None => format!("{} waits for nothing", self.name),
        }
    }

    pub fn step(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        self.take_answers(now_ms, calls, oracle);
        self.beat(now_ms, calls);
        let Some(pending) = &mut self.pending else {
            if self.is_active && now_ms >= self.next_at_ms {
                self.begin(now_ms, calls, oracle);
            } else if !self.is_active
                && let Some(amends) = upkeep::amends(oracle.state())
            {
                self.submit(Intent::Command(amends));
            }
            return;
        };
        if let Some((_, sent_ms)) = pending.call
            && now_ms >= sent_ms + self.patience_ms
        {
            pending.call = None;
            self.place = *self.draw.one_of(&calls.addresses);
        }
        if pending.call.is_none() && now_ms >= pending.next_try_ms {
            pending.tries += 1;
            // Each try of `finalize-upgrade` asks the members again, in the session of that moment.
            if let Intent::Command(Command::RaiseFeatureLevel { confirmed_in, .. }) =
                &mut pending.submission.intent
            {
                *confirmed_in = oracle.state().session();
            }
            let call = calls.send(now_ms, self.place, pending.request());
            pending.call = Some((call, now_ms));
        }
    }

    /// Sends the heartbeat of a job that has a lease.
    fn beat(&mut self, now_ms: u64, calls: &mut Calls) {
        if self.lease_ms.is_none() || !self.is_put || now_ms < self.next_beat_ms {
            return;
        }
        self.next_beat_ms = now_ms + 300;
        let request = Request::JobHeartbeat(self.job.clone(), self.master.clone());
        self.beating = Some((calls.send(now_ms, self.place, request), now_ms));
    }

    fn begin(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        self.next_at_ms = now_ms + self.draw.within(5..=120);
        if let Some(first) = self.first.take() {
            return self.submit(Intent::Command(first));
        }
        let is_tenant = matches!(self.load, Load::Tenant | Load::Steady);
        if is_tenant && let Some(step) = tenants::setup(&mut self.draw, oracle.state()) {
            return self.submit(Intent::Command(step));
        }
        if !self.is_put {
            return self.put_job(is_tenant);
        }
        if self.load == Load::Competing {
            return self.compete(oracle);
        }
        if self.version == 0 && self.life % 3 == 1 {
            self.version += 1;
            return self.submit_batch(oracle.state());
        }
        if let Some(command) = self.draw_control(oracle.state()) {
            return self.submit(Intent::Command(command));
        }
        // A steady client acts seldom, so more of its acts are upkeep.
        let upkeep_to = if self.load == Load::Steady { 93 } else { 81 };
        match self.draw.within(0..=99) {
            0..=64 if self.load == Load::Steady => {
                self.next_at_ms += self.draw.within(0..=1_000);
                let mut requirements = tenants::requirements(&mut self.draw);
                let workers = requirements.last_mut().unwrap();
                market::add_devices(&mut self.draw, oracle.state(), &mut workers.work, &mut workers.rules);
                market::add_keep_for(&mut self.draw, &mut workers.work);
                self.put_requirements(requirements);
            }
            65..=74 if self.load == Load::Steady => {
                self.submit(Intent::Command(Command::DeleteJob { id: self.job.clone() }))
            }
            0..=39 => {
                oracle.rules.note_request(&self.job);
                self.allocate(oracle.state());
            }
            40..=64 if !self.held.is_empty() => self.release(),
            65..=74 => self.declare(oracle.state()),
            75..=77 => self.submit(Intent::Command(Command::DeleteJob { id: self.job.clone() })),
            78 if is_tenant => {
                let change = if self.draw.percent(25) {
                    let (text, kind) = (self.draw.byte(), self.draw.byte());
                    let of_work = crate::tokens::for_allocation(oracle.state(), text).filter(|_| kind >= 128);
                    of_work.unwrap_or_else(|| crate::tokens::random(oracle.state(), text, kind))
                } else {
                    tenants::change(&mut self.draw)
                };
                self.submit(Intent::Command(change));
            }
            act if (78..=upkeep_to).contains(&act) => {
                let change = upkeep::change(&mut self.draw, oracle.state());
                self.submit(Intent::Command(change));
            }
            _ => {
                // Also asks followers and deposed leaders, which must not return stale data.
                let place =
                    if self.draw.percent(40) { *self.draw.one_of(&calls.addresses) } else { self.place };
                let call = calls.send(now_ms, place, Request::Read(self.job.clone()));
                self.reading = Some((call, oracle.told(), now_ms));
            }
        }
    }

    fn compete(&mut self, oracle: &mut Oracle) {
        self.next_at_ms = self.next_at_ms.next_multiple_of(200);
        if self.held.is_empty() {
            oracle.rules.note_request(&self.job);
            self.allocate(oracle.state());
        } else {
            self.release();
        }
    }

    fn put_job(&mut self, is_tenant: bool) {
        let priority = i32::from(self.draw.byte() % 3);
        let queue =
            if is_tenant { tenants::leaf(&mut self.draw) } else { QueueName::new("default").unwrap() };
        self.submit(Intent::Command(Command::PutJob {
            id: self.job.clone(),
            queue,
            priority,
            job_master_id: self.master.clone(),
            lease_ms: self.lease_ms,
            details: Default::default(),
            takeover: None,
        }));
        if self.life.is_multiple_of(2) {
            let name = Some(Some(format!("life {}", self.life).into()));
            let details = JobDetailsPatch {
                must_be_new: false,
                owner: Name::new(&self.name).ok(),
                name,
                is_owned_by_user: self.life.is_multiple_of(4),
                hides_env: false,
            };
            self.extend(|command| with_job_details(command, details));
        }
    }

    fn draw_control(&mut self, state: &slotkeeper_state::State) -> Option<Command> {
        let has_batch = state.jobs().get(&self.job).is_some_and(|job| job.batch.is_some());
        let can_pack_sooner = state.history().settings.memory_bytes > 0;
        if has_batch && can_pack_sooner && self.draw.percent(50) {
            return Some(tenants::pack_ended_jobs_at_once());
        }
        if has_batch && self.draw.percent(15) {
            let control = start_rules::random_control(|| self.draw.index(180));
            if matches!(control, slotkeeper_state::BatchControl::Retry(_)) {
                return Some(start_rules::random_retry(&self.job, || self.draw.index(180)));
            }
            if let slotkeeper_state::BatchControl::SetParallel(count @ 1..=2) = control {
                return Some(Command::SetTimeLimit(self.job.clone(), (count == 1).then_some(2_000)));
            }
            return Some(Command::ControlBatch { job: self.job.clone(), control });
        }

        let is_tenant = self.load != Load::Plain;
        (is_tenant && self.draw.percent(4)).then(|| tenants::administrative_change(&mut self.draw))
    }

    fn submit_batch(&mut self, state: &slotkeeper_state::State) {
        let batch = market::batch(&mut self.draw, state, &self.job);
        self.submit(Intent::Command(batch));
        if self.draw.percent(40) {
            let options = start_rules::random_options(|| self.draw.index(60), &start_rules::batches(state));
            self.extend(|command| with_options(command, options.into()));
        }
    }

    /// Changes the command that was just submitted.
    fn extend(&mut self, change: impl FnOnce(Command) -> Command) {
        let Intent::Command(command) = &mut self.pending.as_mut().unwrap().submission.intent else {
            panic!("it is no command")
        };
        *command = change(command.clone());
    }

    fn submit(&mut self, intent: Intent) {
        self.keys += 1;
        let key = IdempotencyKey::new(&format!("{}{}:{}", self.key_prefix, self.name, self.keys)).unwrap();
        let request = RequestKey { key: key.clone(), fingerprint: [0; 16] };
        let submission = Submission { key: Some(request), intent };
        self.pending = Some(Pending { key, submission, call: None, tries: 0, next_try_ms: 0 });
    }

    fn allocate(&mut self, state: &slotkeeper_state::State) {
        let is_all = self.draw.percent(60);
        let slots = u32::from(self.draw.byte() % 3) + 1;
        let wait_ms = self.draw.within(0..=2) * 400;
        let (profile, mut rules, mut work) =
            (market::profile(&mut self.draw), market::rules(&mut self.draw), None);
        market::add_devices(&mut self.draw, state, &mut work, &mut rules);
        market::add_keep_for(&mut self.draw, &mut work);
        self.submit(Intent::Allocate(AllocationRequest {
            job: self.job.clone(),
            job_master_id: self.master.clone(),
            slots,
            profile,
            mode: if is_all { AllocationMode::AllOrNothing } else { AllocationMode::BestEffort },
            rules,
            wait_ms,
            work,
        }));
    }

    fn release(&mut self) {
        let held: Vec<AllocationId> = self.held.iter().copied().collect();
        let allocations = vec![*self.draw.one_of(&held)];
        self.submit(Intent::Command(Command::Release { job: self.job.clone(), allocations }));
    }

    fn declare(&mut self, state: &slotkeeper_state::State) {
        let desired = u32::from(self.draw.byte() % 4);
        let min = u32::from(self.draw.byte()) % (desired + 1);
        let name = RequirementName::new("line").unwrap();
        let (profile, rules) = (market::profile(&mut self.draw), market::rules(&mut self.draw));
        self.put_requirements(vec![Requirement {
            name,
            profile,
            min,
            desired,
            rules,
            work: market::migrating(self.version),
        }]);

        let oldest = state.jobs().get(&self.job).and_then(|job| job.allocations.iter().next().copied());
        if self.version.is_multiple_of(2) {
            self.extend(|command| {
                let Command::PutRequirements(put) = command else { panic!("it is no declaration") };
                Command::PutRequirements(PutRequirements { release: oldest.into_iter().collect(), ..put })
            });
        }
    }

    fn put_requirements(&mut self, requirements: Vec<Requirement>) {
        self.version += 1;
        self.submit(Intent::Command(Command::PutRequirements(PutRequirements {
            job: self.job.clone(),
            job_master_id: self.master.clone(),
            version: RequirementVersion(self.version),
            requirements,
            release: Vec::new(),
        })));
    }

    fn take_answers(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        if let Some((call, _)) = self.pending.as_ref().and_then(|pending| pending.call)
            && let Some(Answer::Submitted(result, _)) = calls.take(call)
        {
            self.submitted(now_ms, result, calls, oracle);
        }
        if let Some((call, told, sent_ms)) = self.reading {
            match calls.take(call) {
                Some(Answer::Read(Ok((revision, held)))) => {
                    oracle.read(&self.name, revision, told);
                    trace::note(&format!("{} reads {revision} with {} held", self.name, held.len()));
                    self.held = held.into_iter().collect();
                    self.reading = None;
                }
                Some(_) => {
                    self.place = *self.draw.one_of(&calls.addresses);
                    self.reading = None;
                }
                None if now_ms > sent_ms + self.patience_ms => self.reading = None,
                None => {}
            }
        }
        if let Some((call, key, sent_ms)) = &self.echo {
            match calls.take(*call) {
                Some(Answer::Submitted(Ok(outcome), _)) => {
                    oracle.acknowledged(key, &outcome);
                    self.echo = None;
                }
                Some(_) => self.echo = None,
                None if now_ms > sent_ms + self.patience_ms => self.echo = None,
                None => {}
            }
        }
        if let Some((call, sent_ms)) = self.beating {
            match calls.take(call) {
                Some(Answer::JobHeartbeat(Err(HeartbeatError::Refused(_)))) => self.end_life(),
                Some(Answer::JobHeartbeat(Err(HeartbeatError::Unavailable(error)))) => {
                    self.look_elsewhere(&error, calls)
                }
                Some(_) => self.beating = None,
                None if now_ms > sent_ms + self.patience_ms => {
                    self.place = *self.draw.one_of(&calls.addresses)
                }
                None => {}
            }
        }
    }

    fn submitted(
        &mut self,
        now_ms: u64,
        result: Result<Outcome, SubmitError>,
        calls: &mut Calls,
        oracle: &mut Oracle,
    ) {
        let pending = self.pending.as_mut().expect("it was just there");
        pending.call = None;
        match result {
            Ok(outcome) => {
                trace::note(&format!("{} is told {:?} of {}", self.name, pending.key, outcome.revision));
                oracle.acknowledged(&pending.key, &outcome);
                self.acknowledged += 1;
                let pending = self.pending.take().expect("it was just there");
                self.learn(&pending.submission.intent, &outcome);
                let previous = self.previous.replace(pending.clone());
                if self.draw.percent(20) {
                    let pending = previous.filter(|_| self.keys.is_multiple_of(2)).unwrap_or(pending);
                    let place = *self.draw.one_of(&calls.addresses);
                    let call = calls.send(now_ms, place, pending.request());
                    self.echo = Some((call, pending.key, now_ms));
                }
            }
            Err(error) => {
                if matches!(error, SubmitError::DiskFull { .. }) {
                    tally::saw(Effect::FullDisk);
                }
                pending.next_try_ms = now_ms + self.draw.within(5..=200);
                self.look_elsewhere(&error, calls);
            }
        }
    }

    fn look_elsewhere(&mut self, error: &SubmitError, calls: &Calls) {
        self.place = match error {
            SubmitError::NotLeader { leader } => place_of(&leader.api_addr),
            SubmitError::Overloaded { .. } => self.place,
            _ => *self.draw.one_of(&calls.addresses),
        };
    }

    fn learn(&mut self, intent: &Intent, outcome: &Outcome) {
        let ends_job = matches!(intent, Intent::Command(Command::DeleteJob { id }) if *id == self.job);
        match &*outcome.result {
            Ok(Reply::JobPut { .. }) => self.is_put = true,
            Ok(Reply::Allocated { allocations, .. }) => {
                self.held.extend(allocations.iter().map(|grant| grant.id));
            }
            Ok(Reply::Released { released, unknown }) => {
                for id in released.iter().chain(unknown) {
                    self.held.remove(id);
                }
            }
            Ok(Reply::Done) if ends_job => self.end_life(),
            Err(Rejection::UnknownJob(_)) => self.end_life(),
            _ => {}
        }
    }

    /// The job has ended; the client goes on with another one.
    fn end_life(&mut self) {
        self.life += 1;
        let base = self.job.to_string();
        let base = base.rsplit_once('-').map_or(base.clone(), |(base, _)| base.to_owned());
        self.job = JobId::new(&format!("{base}-{}", self.life)).unwrap();
        self.is_put = false;
        self.version = 0;
        self.held.clear();
        self.beating = None;
    }
}

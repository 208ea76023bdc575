//! Simulated TaskManagers: they register, report, hold their assigned slots and stop when their lease
//! and the work's `keep_for` are over. As with a real supervisor, a pause or a restart does not change that
//! time.

use std::collections::{BTreeMap, BTreeSet};

use std::sync::Arc;

use slotkeeper_leader::{Heartbeat, HeartbeatError, SubmitError};
use slotkeeper_state::{
    AllocationId, Command, Epoch, Exit, FailedWork, FailureCause, FencingToken, Generation, Grant,
    IdempotencyKey, Labels, Offer, ProcessEnd, Reply, RequestKey, Resumption, State, StoppedBy,
    TaskManagerId, TaskManagerSession,
};

use crate::calls::{Answer, CallId, Calls, Request, place_of};
use crate::draw::Draw;
use crate::oracle::Oracle;
use crate::{market, trace};

/// The settings that the simulated clusters begin with.
pub const INTERVAL_MS: u64 = 300;
pub const TIMEOUT_MS: u64 = 1_500;
pub const GRACE_MS: u64 = 1_000;
const PATIENCE_MS: u64 = 900;
/// The share of assigned work that fails to start.
const FAILED_STARTS_PERCENT: u64 = 5;

pub struct Agent {
    pub id: TaskManagerId,
    draw: Draw,
    offer: Offer,
    labels: Labels,
    /// Chosen at the first step of each process.
    devices: Option<Vec<slotkeeper_state::Device>>,
    process: u32,
    keys: u32,
    place: usize,
    registering: Option<Registering>,
    epoch: Option<Epoch>,
    generation: Generation,
    /// The end of its lease, by its own clock.
    pub deadline_ms: u64,
    /// The process that got that deadline.
    leased_process: u32,
    /// The longest lease that it was ever granted.
    granted_ms: u64,
    /// When it last sent a heartbeat or a registration.
    pub last_sent_ms: u64,
    held: BTreeMap<u32, Grant>,
    /// Allocations reported as started. Each report is sent once, and may be lost.
    reported: BTreeSet<AllocationId>,
    /// Allocations that failed to start. They are reported until the cluster ends them.
    failed: BTreeSet<AllocationId>,
    pub failed_starts_percent: u64,
    highest: BTreeMap<u32, FencingToken>,
    beating: Option<(CallId, u64, slotkeeper_state::Revision)>,
    next_at_ms: u64,
    stopped_until_ms: u64,
    /// Until when no message gets through.
    cut_until_ms: u64,
    /// The first process that had this one's work directory.
    first_process: u32,
    /// What this process took over from the one before.
    resumed: Vec<AllocationId>,
    /// Work that processes with another work directory have left, and until when it runs.
    abandoned: BTreeMap<AllocationId, u64>,
    /// Work that it has reported as stopped.
    stopped: BTreeSet<AllocationId>,
    /// Whether its last registration has named a failed check.
    fails_a_check: bool,
}

struct Registering {
    key: IdempotencyKey,
    first_sent_ms: u64,
    call: Option<(CallId, u64)>,
}

fn session(process: u32) -> TaskManagerSession {
    TaskManagerSession::new(&format!("process-{process}")).unwrap()
}

/// Every seventh process has ended because its supervisor was stopped. Every third lacks its results.
fn process_end(state: &State, (allocation, exit): &(AllocationId, Exit)) -> ProcessEnd {
    ProcessEnd {
        cpu_ms: Some(10),
        allocation: *allocation,
        stopped_by: allocation.0.as_u64_pair().1.is_multiple_of(7).then_some(StoppedBy::Supervisor),
        code: exit.code,
        signal: None,
        out_of_memory: false,
        memory_peak_bytes: 1 << 20,
        left_processes: false,
        termination_message: Some("steps".into()),
        results_stored: !allocation.0.as_u64_pair().1.is_multiple_of(3)
            && market::requires_results(state, allocation),
    }
}

fn keep_for_ms(grant: &Grant) -> u64 {
    grant.work.as_ref().and_then(|work| work.on_disconnect).map_or(0, |terms| terms.keep_for_ms)
}

impl Agent {
    pub fn new(number: usize, places: usize, mut draw: Draw) -> Self {
        Self {
            id: market::task_manager(number),
            offer: market::offer(&mut draw),
            labels: market::labels(&mut draw),
            devices: None,
            process: 1,
            keys: 0,
            place: draw.index(places),
            registering: None,
            epoch: None,
            generation: Generation(0),
            leased_process: 0,
            deadline_ms: 0,
            granted_ms: 0,
            last_sent_ms: 0,
            held: BTreeMap::new(),
            reported: BTreeSet::new(),
            failed: BTreeSet::new(),
            failed_starts_percent: FAILED_STARTS_PERCENT,
            highest: BTreeMap::new(),
            beating: None,
            next_at_ms: draw.within(0..=INTERVAL_MS),
            stopped_until_ms: 0,
            cut_until_ms: 0,
            first_process: 1,
            resumed: Vec::new(),
            abandoned: BTreeMap::new(),
            stopped: BTreeSet::new(),
            fails_a_check: false,
            draw,
        }
    }

    pub fn is_registered(&self) -> bool {
        self.epoch.is_some()
    }

    /// Pauses the agent, like SIGSTOP.
    pub fn stop_until(&mut self, until_ms: u64) {
        self.stopped_until_ms = until_ms;
    }

    /// Goes on, but cannot reach any server.
    pub fn cut_off_until(&mut self, until_ms: u64) {
        self.cut_until_ms = until_ms;
    }

    /// The process dies and another one takes its place: with its work, after a reboot, or on another
    /// machine.
    pub fn restart(&mut self) {
        self.process += 1;
        self.let_go();
        self.resumed.clear();
        if !self.held.is_empty() && self.draw.percent(60) {
            trace::note(&format!("{} is another process, with the work of the last", self.id));
            self.resumed = self.held.values().map(|grant| grant.id).collect();
            return;
        }
        trace::note(&format!("{} is another process", self.id));
        if self.draw.percent(50) {
            self.first_process = self.process;
            self.abandoned
                .extend(self.held.values().map(|grant| (grant.id, self.deadline_ms + keep_for_ms(grant))));
        }
        self.devices = None;
        if self.draw.percent(50) {
            self.offer = market::offer(&mut self.draw);
        }
        self.held.clear();
        self.deadline_ms = 0;
    }

    fn let_go(&mut self) {
        (self.epoch, self.registering, self.beating) = (None, None, None);
        self.generation = Generation(0);
        self.held.retain(|_, grant| keep_for_ms(grant) > 0);
    }

    /// C5: the cluster has ended `id` by its own decision, and may grant a replacement. The work must have
    /// stopped.
    pub fn check_stopped(&self, now_ms: u64, id: AllocationId, fast_percent: u64) {
        if self.stopped.contains(&id) {
            return;
        }
        let held = self.held.values().find(|grant| grant.id == id && !self.failed.contains(&id));
        let own = held.map(|grant| self.deadline_ms + keep_for_ms(grant));
        let until_ms = own.max(self.abandoned.get(&id).copied()).unwrap_or(0);
        assert!(
            now_ms + self.granted_ms * fast_percent / 100 >= until_ms,
            "C5: {id} may be replaced at {now_ms}, and runs on {} until {until_ms}",
            self.id
        );
    }

    /// What the registration says of earlier processes.
    fn resumes(&self) -> Option<Arc<Resumption>> {
        let sessions = (self.first_process..self.process).map(session).collect();
        let resumption = Resumption { sessions, allocations: self.resumed.clone() };
        Some(Arc::new(resumption))
    }

    /// Checks that the lease was over when the TaskManager was declared lost, allowing for a fast clock on
    /// the leader. Returns the earliest time at which the expiry was correct.
    pub fn check_lost(&self, lost: Option<&TaskManagerSession>, now_ms: u64, fast_percent: u64) -> u64 {
        // The late registration of a dead process has displaced the one that has the deadline.
        if (1..self.leased_process).any(|earlier| Some(&session(earlier)) == lost) {
            return 0;
        }
        let right_from_ms = self.deadline_ms.saturating_sub(self.granted_ms * fast_percent / 100);
        assert!(
            now_ms >= right_from_ms,
            "{} was declared lost at {now_ms} although it was told to go on until {}",
            self.id,
            self.deadline_ms
        );
        right_from_ms
    }

    pub fn step(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        if now_ms < self.stopped_until_ms {
            return;
        }
        // As an operator does after the upgrade is finalized.
        if self.devices.as_ref().is_some_and(Vec::is_empty) {
            self.restart();
        }
        self.devices.get_or_insert_with(|| market::devices(&mut self.draw));
        let is_over = |_: &u32, grant: &mut Grant| now_ms >= self.deadline_ms + keep_for_ms(grant);
        if self.held.extract_if(.., is_over).count() > 0 {
            trace::note(&format!("{} stops by itself", self.id));
            // Makes the next heartbeat fetch the full assignment.
            self.generation = Generation(0);
        }
        if now_ms < self.cut_until_ms {
            return;
        }
        self.take_answers(now_ms, calls, oracle);
        if now_ms >= self.next_at_ms {
            self.next_at_ms = now_ms + INTERVAL_MS;
            if self.fails_a_check && self.beating.is_none() && self.draw.percent(30) {
                // It passes the check again, and says so with another registration.
                self.epoch = None;
            }
            match self.epoch {
                Some(epoch) if self.beating.is_none() => self.beat(now_ms, epoch, calls, oracle),
                Some(_) => {}
                None => self.register(now_ms, calls),
            }
        }
    }

    fn beat(&mut self, now_ms: u64, epoch: Epoch, calls: &mut Calls, oracle: &Oracle) {
        let held = self.start_work(now_ms, epoch, calls, oracle.state());
        let heartbeat =
            Heartbeat { id: self.id.clone(), epoch, generation: self.generation, held: Some(held) };
        let call = calls.send(now_ms, self.place, Request::Heartbeat(heartbeat));
        self.beating = Some((call, now_ms, oracle.told()));
        self.last_sent_ms = now_ms;
    }

    /// Starts new work and reports starts, failures and exits. Returns the running allocations.
    fn start_work(
        &mut self,
        now_ms: u64,
        epoch: Epoch,
        calls: &mut Calls,
        state: &State,
    ) -> BTreeSet<AllocationId> {
        for id in self.held.values().map(|grant| grant.id) {
            if !self.reported.contains(&id) && self.draw.percent(self.failed_starts_percent) {
                self.failed.insert(id);
            }
        }
        let given = self.held.values().map(|grant| grant.id);
        let (failed, held): (BTreeSet<_>, BTreeSet<_>) = given.partition(|id| self.failed.contains(id));
        // Every fourth replica never becomes ready, and another fourth hangs after its first check.
        for grant in self.held.values().filter(|grant| held.contains(&grant.id)) {
            let is_new = !self.reported.contains(&grant.id);
            let problem = match grant.fencing_token.0 % 4 {
                0 => Some("status 500"),
                1 if !is_new => Some("no answer"),
                _ => None,
            };
            if let Some(check) = slotkeeper_testkit::services::check(state, grant.id, problem, is_new) {
                calls.send(now_ms, self.place, Request::submit(None, check));
            }
        }

        let started: Vec<AllocationId> = held.difference(&self.reported).copied().collect();
        // A task runs for one heartbeat, and every third one fails.
        let ended =
            self.held.values().filter(|grant| grant.task.is_some() && self.reported.contains(&grant.id));
        let exit = |grant: &Grant| Exit {
            code: Some(grant.fencing_token.0.is_multiple_of(3).into()),
            ..Exit::default()
        };
        let exited: Vec<_> = ended.map(|grant| (grant.id, exit(grant))).collect();
        if !started.is_empty() || !failed.is_empty() || !exited.is_empty() {
            self.reported.extend(&started);
            // Each start sees another digest, as if the tag kept moving.
            let launch_of = |id: &AllocationId| state.allocations().get(id)?.work.as_ref()?.launch.as_ref();
            let has_image = |id: &&AllocationId| {
                launch_of(id).is_some_and(|launch| launch.env.contains_key(market::IMAGE_VARIABLE))
            };
            for id in started.iter().filter(has_image) {
                let pin = Command::PinImage { allocation: *id, digest: id.to_string().into() };
                calls.send(now_ms, self.place, Request::submit(None, pin));
            }
            let cause = FailureCause::StartFailed;
            let work = |allocation| FailedWork { allocation, cause, detail: "no disk".into() };
            let failed = failed.into_iter().map(work).collect();
            let ends: Vec<_> = exited.iter().map(|exit| process_end(state, exit)).collect();
            self.stopped.extend(ends.iter().filter(|end| end.stopped_by.is_some()).map(|end| end.allocation));
            let command = Command::Report { id: self.id.clone(), epoch, started, failed, exited, ends };
            calls.send(now_ms, self.place, Request::submit(None, command));
        }
        held
    }

    fn register(&mut self, now_ms: u64, calls: &mut Calls) {
        let resumes = self.resumes();
        if self.registering.is_none() {
            self.keys += 1;
            let key = IdempotencyKey::new(&format!("{}-{}-{}", self.id, self.process, self.keys)).unwrap();
            self.registering = Some(Registering { key, first_sent_ms: now_ms, call: None });
        }
        let registering = self.registering.as_mut().expect("it was just made");
        if registering.call.is_some() {
            return;
        }
        self.fails_a_check = self.keys.is_multiple_of(4);
        let command = Command::RegisterTaskManager {
            id: self.id.clone(),
            session: session(self.process),
            address: format!("{}:1", self.id).into(),
            offer: self.offer.clone(),
            labels: self.labels.clone(),
            capabilities: slotkeeper_state::Capabilities {
                devices: self.devices.clone().unwrap_or_default(),
                launchers: self.devices.iter().flatten().map(|device| device.kind.clone()).collect(),
                ..Default::default()
            },
            resumes,
            problem: self.fails_a_check.then(|| "no disk".into()),
            launchers: Arc::new(if self.devices.is_some() {
                market::launcher_rules()
            } else {
                BTreeMap::new()
            }),
        };
        let key = Some(RequestKey { key: registering.key.clone(), fingerprint: [0; 16] });
        let request = Request::submit(key, command);
        self.last_sent_ms = now_ms;
        registering.call = Some((calls.send(now_ms, self.place, request), now_ms));
    }

    fn take_answers(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        if let Some((call, sent_ms, told)) = self.beating {
            match calls.take(call) {
                Some(Answer::Heartbeat(Ok(answer))) => {
                    self.beating = None;
                    oracle.read(self.id.as_str(), answer.revision, told);
                    self.go_on(sent_ms, answer.deadline_ms);
                    if let Some(grants) = answer.allocations
                        && now_ms < self.deadline_ms
                    {
                        self.adopt(answer.generation, grants);
                    }
                }
                Some(Answer::Heartbeat(Err(HeartbeatError::Refused(rejection)))) => {
                    trace::note(&format!("{} has to register again: {rejection}", self.id));
                    self.let_go();
                }
                Some(Answer::Heartbeat(Err(HeartbeatError::Unavailable(error)))) => {
                    self.beating = None;
                    self.look_elsewhere(&error, calls);
                }
                Some(_) => unreachable!("a heartbeat is answered as one"),
                None if now_ms > sent_ms + PATIENCE_MS => {
                    self.beating = None;
                    self.place = *self.draw.one_of(&calls.addresses);
                }
                None => {}
            }
        }
        let Some(registering) = &mut self.registering else { return };
        let Some((call, sent_ms)) = registering.call else { return };
        match calls.take(call) {
            Some(Answer::Submitted(Ok(outcome), timeout_ms)) => {
                oracle.acknowledged(&registering.key, &outcome);
                let first_sent_ms = registering.first_sent_ms;
                self.registering = None;
                if let Ok(Reply::TaskManagerRegistered { epoch, generation, allocations, .. }) = &*outcome.result
                    // The lease in a late answer may have expired already.
                    && now_ms < first_sent_ms + timeout_ms
                {
                    self.epoch = Some(*epoch);
                    self.go_on(first_sent_ms, timeout_ms);
                    self.adopt(*generation, allocations.clone());
                }
            }
            Some(Answer::Submitted(Err(error), _)) => {
                registering.call = None;
                self.look_elsewhere(&error, calls);
            }
            Some(_) => unreachable!("a registration is answered as one"),
            None if now_ms > sent_ms + PATIENCE_MS => {
                registering.call = None;
                self.place = *self.draw.one_of(&calls.addresses);
            }
            None => {}
        }
    }

    fn go_on(&mut self, from_ms: u64, for_ms: u64) {
        self.leased_process = self.process;
        self.deadline_ms = self.deadline_ms.max(from_ms + for_ms);
        self.granted_ms = self.granted_ms.max(for_ms);
    }

    fn look_elsewhere(&mut self, error: &SubmitError, calls: &Calls) {
        self.place = match error {
            SubmitError::NotLeader { leader } => place_of(&leader.api_addr),
            _ => *self.draw.one_of(&calls.addresses),
        };
    }

    /// Adopts an assignment unless it is outdated. Checks that no slot's fencing token decreases.
    fn adopt(&mut self, generation: Generation, grants: Vec<Grant>) {
        if generation < self.generation {
            return;
        }
        self.generation = generation;
        self.held.clear();
        for grant in grants {
            let highest = self.highest.entry(grant.slot_index).or_insert(grant.fencing_token);
            assert!(
                *highest <= grant.fencing_token,
                "{} was given {}/{} with {} after {highest}",
                grant.job,
                self.id,
                grant.slot_index,
                grant.fencing_token
            );
            *highest = grant.fencing_token;
            let before = self.held.insert(grant.slot_index, grant);
            assert!(before.is_none(), "{} was told of two owners of one slot", self.id);
        }
    }
}

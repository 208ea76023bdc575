//! Simulated candidates of one election. They campaign, renew, fall silent, resign, write records and delete
//! the election.
//!
//! - While a candidate believes in its lease, the committed state gives the lease to that candidate. So no
//!   two believe at once.
//! - A record is never written in a term after a later term was seen.

use std::collections::BTreeMap;

use slotkeeper_leader::{HeartbeatError, Intent, Standing, Submission, SubmitError};
use slotkeeper_state::election::{Candidacy, ElectionName, Term};
use slotkeeper_state::{
    AllocationId, Command, ElectionAction, ElectionCommand, ElectionRejection, Outcome, Rejection, Revision,
    State,
};

use crate::calls::{Answer, CallId, Calls, Request, place_of};
use crate::draw::Draw;
use crate::oracle::Oracle;
use crate::tally::{self, Effect};
use crate::trace;

const CANDIDATES: usize = 3;
/// How long a candidate waits for an answer, beside the wait that it asked for.
const PATIENCE_MS: u64 = 600;

pub struct Candidates {
    name: ElectionName,
    draw: Draw,
    all: Vec<Candidate>,
    /// By how much the clock of a server may be fast.
    rate_off_percent: u64,
    /// The term that answers showed at each revision.
    terms: BTreeMap<Revision, Term>,
    last_winner: Option<usize>,
    pub is_active: bool,
}

struct Candidate {
    candidacy: Candidacy,
    place: usize,
    pending: Option<Pending>,
    next_at_ms: u64,
    /// The last term that it won. It keeps writing with it, as a paused process would.
    term: Term,
    /// A resignation may still be on its way, so the candidate never trusts this term again.
    resigned: Term,
    believes_until_ms: u64,
}

struct Pending {
    call: CallId,
    sent_ms: u64,
    given_up_ms: u64,
    told_before: Revision,
    is_write: bool,
}

impl Candidates {
    pub fn new(mut draw: Draw, rate_off_percent: u64) -> Self {
        let candidate = |number| Candidate {
            candidacy: Candidacy {
                candidate: format!("candidate-{number}").into(),
                lease_ms: draw.within(500..=3_000),
                allocation: None,
            },
            place: 0,
            pending: None,
            next_at_ms: 0,
            term: Term(0),
            resigned: Term(0),
            believes_until_ms: 0,
        };
        let all = (0..CANDIDATES).map(candidate).collect();
        let name = "election".parse().unwrap();
        Self { name, draw, all, rate_off_percent, terms: BTreeMap::new(), last_winner: None, is_active: true }
    }

    pub fn step(&mut self, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        for number in 0..CANDIDATES {
            self.receive(number, now_ms, calls, oracle);
            let candidate = &self.all[number];
            if now_ms < candidate.believes_until_ms {
                let election = oracle.state().elections().all().get(&self.name);
                let lease = election.and_then(|election| election.lease.as_ref());
                assert!(
                    lease.is_some_and(|lease| lease.granted.candidate == candidate.candidacy.candidate),
                    "candidate {number} believes in term {} until {} ms, and the lease is {lease:?}",
                    candidate.term,
                    candidate.believes_until_ms
                );
            }
            if self.is_active && candidate.pending.is_none() && candidate.next_at_ms <= now_ms {
                self.send(number, now_ms, calls, oracle);
            }
        }
    }

    fn send(&mut self, number: usize, now_ms: u64, calls: &mut Calls, oracle: &Oracle) {
        let allocation = self.draw_allocation(oracle.state());
        let candidate = &mut self.all[number];
        let (term, is_holder) = (candidate.term, now_ms < candidate.believes_until_ms);
        let action = match self.draw.within(0..=99) {
            0..3 => Some(ElectionAction::Delete),
            3..9 if is_holder => {
                (candidate.resigned, candidate.believes_until_ms) = (term, 0);
                Some(ElectionAction::Resign(term))
            }
            9..30 => {
                let (key, value) = ("key".parse().unwrap(), self.draw.percent(80).then(|| "value".into()));
                Some(ElectionAction::Write { term, key, value, if_version: None })
            }
            _ => None,
        };
        let is_write = matches!(action, Some(ElectionAction::Write { .. }));
        let wait_ms = if action.is_none() && !is_holder { self.draw.within(0..=1_000) } else { 0 };
        let request = if let Some(action) = action {
            let command = Command::Election(ElectionCommand { name: self.name.clone(), action });
            Request::Submit(Box::new(Submission::unkeyed(Intent::Command(command))))
        } else {
            if !is_holder {
                candidate.candidacy.allocation = allocation;
            }
            if self.draw.percent(10) {
                candidate.candidacy.lease_ms = self.draw.within(500..=3_000);
            }
            Request::Campaign(self.name.clone(), candidate.candidacy.clone(), wait_ms)
        };
        let call = calls.send(now_ms, candidate.place, request);
        let given_up_ms = now_ms + wait_ms + PATIENCE_MS;
        candidate.pending =
            Some(Pending { call, sent_ms: now_ms, given_up_ms, told_before: oracle.told(), is_write });
    }

    fn draw_allocation(&mut self, state: &State) -> Option<AllocationId> {
        // The process of a task exits, and a simulated candidate does not.
        let lasting = state.allocations().iter().rfind(|(_, slot)| slot.task.is_none());
        lasting.map(|(id, _)| *id).filter(|_| self.draw.percent(30))
    }

    fn receive(&mut self, number: usize, now_ms: u64, calls: &mut Calls, oracle: &mut Oracle) {
        let Some(pending) = &self.all[number].pending else { return };
        let answer = calls.take(pending.call);
        if answer.is_none() && now_ms < pending.given_up_ms {
            return;
        }
        let pending = self.all[number].pending.take().expect("it was just seen");
        let silence_max_ms = if self.draw.percent(5) { 5_000 } else { 300 };
        self.all[number].next_at_ms = now_ms + self.draw.within(1..=silence_max_ms);
        match answer {
            Some(Answer::Campaign(Ok(standing))) => {
                oracle.read("a candidate", standing.revision, pending.told_before);
                self.campaigned(number, pending.sent_ms, standing);
            }
            Some(Answer::Submitted(Ok(outcome), _)) if pending.is_write => self.wrote(number, &outcome),
            Some(Answer::Submitted(Ok(_), _) | Answer::Campaign(Err(HeartbeatError::Refused(_)))) => {}
            Some(
                Answer::Submitted(Err(SubmitError::NotLeader { leader }), _)
                | Answer::Campaign(Err(HeartbeatError::Unavailable(SubmitError::NotLeader { leader }))),
            ) => self.all[number].place = place_of(&leader.api_addr),
            _ => self.all[number].place = *self.draw.one_of(&calls.addresses),
        }
    }

    fn campaigned(&mut self, number: usize, sent_ms: u64, standing: Standing) {
        let Standing { term, holder, revision } = standing;
        self.terms.insert(revision, term);
        let candidate = &mut self.all[number];
        let Some(granted) = holder.filter(|holder| holder.candidate == candidate.candidacy.candidate) else {
            return;
        };
        assert!(term >= candidate.term, "candidate {number} won term {term} after term {}", candidate.term);
        assert!(granted.covers(&candidate.candidacy), "candidate {number} got less than it asked for");
        if term == candidate.resigned {
            return;
        }
        if self.last_winner.replace(number).is_some_and(|last| last != number) {
            trace::note(&format!("candidate {number} holds term {term}"));
            tally::saw(Effect::ElectionChangedHands);
        }
        candidate.term = term;
        candidate.believes_until_ms = sent_ms + granted.lease_ms * 100 / (100 + self.rate_off_percent);
    }

    fn wrote(&self, number: usize, outcome: &Outcome) {
        let term = self.all[number].term;
        match &*outcome.result {
            Ok(_) => {
                let later = self.terms.range(..outcome.revision).find(|(_, seen)| **seen > term);
                assert_eq!(later, None, "term {term} wrote in revision {}", outcome.revision);
            }
            Err(Rejection::Election(ElectionRejection::StaleTerm { .. })) if term > Term(0) => {
                tally::saw(Effect::FencedWrite);
            }
            Err(_) => {}
        }
    }
}

//! Applies the commands of elections, and the end of allocations to which leases are bound.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::election::{
    CANDIDATE_BYTES_MAX, Candidacy, ELECTION_BYTES_MAX, ELECTIONS_MAX, Election, ElectionName, Elections,
    FencedRecord, LEASE_MS_MAX, LEASE_MS_MIN, Lease, RECORDS_MAX, RecordKey, TOTAL_BYTES_MAX, Term,
    VALUE_BYTES_MAX, record_bytes,
};
use crate::event::Event;
use crate::ids::AllocationId;
use crate::outcome::{Rejection, Reply};
use crate::state::State;
use crate::{
    ElectionAction, ElectionChange, ElectionCommand, ElectionEvent, ElectionRejection, ElectionReply,
    LeaseEnd,
};

impl State {
    /// Checks that `candidacy` may campaign for `name`, whether or not it would win.
    ///
    /// # Errors
    /// A value is out of its range, the allocation is not alive, or there is no room for a new election.
    pub fn check_candidacy(&self, name: &ElectionName, candidacy: &Candidacy) -> Result<(), Rejection> {
        let Candidacy { candidate, lease_ms, allocation } = candidacy;
        if !(1..=CANDIDATE_BYTES_MAX).contains(&candidate.len()) || candidate.contains(char::is_control) {
            let problem = format!("1 to {CANDIDATE_BYTES_MAX} bytes without control characters");
            return Err(invalid("candidate", &problem));
        }
        if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(lease_ms) {
            return Err(invalid("lease", "100ms to 1h"));
        }
        if let Some(id) = allocation.filter(|id| !self.allocations.contains_key(id)) {
            return Err(if self.was_ever_allocated(id) {
                Rejection::Election(ElectionRejection::AllocationEnded(id))
            } else {
                Rejection::UnknownAllocation(id)
            });
        }
        let all = self.elections().all();
        if all.contains_key(name) { Ok(()) } else { check_room("elections", all.len(), ELECTIONS_MAX) }
    }
}

impl Transaction<'_> {
    pub(crate) fn election(&mut self, command: &ElectionCommand) -> Result<Reply, Rejection> {
        let ElectionCommand { name, action } = command;
        match action {
            ElectionAction::Campaign(candidacy) => self.campaign(name, candidacy)?,
            ElectionAction::Resign(term) => self.end_lease(name, *term, LeaseEnd::Resigned),
            ElectionAction::Expire { term, judged_in } => {
                if *judged_in == self.state.session {
                    self.end_lease(name, *term, LeaseEnd::Expired);
                }
            }
            ElectionAction::Write { term, key, value, if_version } => {
                self.check_writer(name, *term, key, *if_version)?;
                let version = match value {
                    Some(value) => self.put_record(name, key, value)?,
                    None => self.delete_record(name, key),
                };
                return Ok(Reply::Election(ElectionReply::Written { version }));
            }
            ElectionAction::Delete => {
                self.disown_election(name);
                self.delete_election(name);
            }
        }
        let elections = self.state.elections();
        let holder = elections.get(name).and_then(Election::holder).cloned().map(Box::new);
        Ok(Reply::Election(ElectionReply::Standing { term: elections.term(name), holder }))
    }

    /// Takes the elections away from the process of an allocation that has ended. Only an exit proves that
    /// the process no longer relies on its leases; in any other case they are revoked and have to run out.
    pub(crate) fn end_bound_leases(&mut self, allocation: AllocationId, has_exited: bool) {
        if self.state.elections().bound.is_empty() {
            return;
        }
        for name in self.state.elections().bound_to(allocation) {
            match self.lease(&name) {
                Some(lease) if has_exited => self.end_lease(&name, lease.term, LeaseEnd::ProcessExited),
                _ => self.revoke_lease(&name),
            }
        }
    }

    fn campaign(&mut self, name: &ElectionName, candidacy: &Candidacy) -> Result<(), Rejection> {
        self.state.check_candidacy(name, candidacy)?;
        let elections = self.elections();
        if !elections.by_name.contains_key(name) {
            elections.by_name.insert(name.clone(), Arc::default());
        }
        let election = self.election_mut(name);
        if !election.is_open_to(candidacy) || election.holder().is_some_and(|held| held.covers(candidacy)) {
            return Ok(());
        }
        // A lease never gets shorter: the next leader must honour the longest one that the process was told.
        let mut granted = candidacy.clone();
        if let Some(lease) = &election.lease {
            granted.lease_ms = granted.lease_ms.max(lease.granted.lease_ms);
        }
        let change = if let Some(held) = election.holder() {
            granted.allocation = granted.allocation.or(held.allocation);
            ElectionChange::LeaseChanged
        } else {
            election.is_deleted = false;
            self.state.tokens.former_owners.remove(name);
            self.next_term(name);
            ElectionChange::Won(granted.candidate.clone())
        };
        let term = self.election_mut(name).term;
        self.set_lease(name, Some(Lease { term, granted }));
        self.tell_election(name, change);
        Ok(())
    }

    fn end_lease(&mut self, name: &ElectionName, term: Term, reason: LeaseEnd) {
        if self.lease(name).is_none_or(|lease| lease.term != term) {
            return;
        }
        if self.election_mut(name).holder().is_some() {
            self.next_term(name);
        }
        self.set_lease(name, None);
        self.tell_election(name, ElectionChange::LeaseEnded(reason));
        self.forget_if_deleted(name);
    }

    fn revoke_lease(&mut self, name: &ElectionName) {
        if self.election_mut(name).holder().is_some() {
            self.next_term(name);
            self.tell_election(name, ElectionChange::LeaseRevoked);
        }
    }

    fn delete_election(&mut self, name: &ElectionName) {
        if self.state.elections().get(name).is_none() {
            return;
        }
        self.revoke_lease(name);
        let revision = self.revision;
        let election = self.election_mut(name);
        let (term, lease, bytes) = (election.term, election.lease.take(), election.bytes);
        *election = Election { term, lease, is_deleted: true, changed_in: revision, ..Election::default() };
        let elections = self.elections();
        (elections.bytes, elections.deleted_in) = (elections.bytes - bytes, revision);
        self.tell_election(name, ElectionChange::Deleted);
        self.forget_if_deleted(name);
    }

    fn forget_if_deleted(&mut self, name: &ElectionName) {
        let election = self.election_mut(name);
        if election.is_deleted && election.lease.is_none() {
            self.elections().by_name.remove(name);
            self.state.tokens.former_owners.remove(name);
        }
    }

    /// Returns the election, if it has a holder in `term`.
    pub(crate) fn check_term(&self, name: &ElectionName, term: Term) -> Result<&Election, Rejection> {
        let elections = self.state.elections();
        let held =
            elections.get(name).filter(|election| election.term == term && election.holder().is_some());
        let stale = || ElectionRejection::StaleTerm { given: term, current: elections.term(name) };
        held.ok_or_else(|| Rejection::Election(stale()))
    }

    fn check_writer(
        &self,
        name: &ElectionName,
        term: Term,
        key: &RecordKey,
        if_version: Option<u64>,
    ) -> Result<(), Rejection> {
        let election = self.check_term(name, term)?;
        let current = election.records.get(key).map_or(0, |record| record.version);
        match if_version.filter(|given| *given != current) {
            Some(given) => Err(Rejection::Election(ElectionRejection::VersionMismatch { given, current })),
            None => Ok(()),
        }
    }

    /// Returns the new version.
    fn put_record(
        &mut self,
        name: &ElectionName,
        key: &RecordKey,
        value: &Arc<str>,
    ) -> Result<u64, Rejection> {
        check_length("value", value.len(), VALUE_BYTES_MAX)?;
        let total = self.state.elections().bytes;
        let election = self.election_mut(name);
        let replaced = election.records.get(key).map(|record| record_bytes(key, &record.value));
        if replaced.is_none() {
            check_room("records in one election", election.records.len(), RECORDS_MAX)?;
        }
        let after = |bytes: usize| bytes - replaced.unwrap_or(0) + record_bytes(key, value);
        check_room("bytes of records in one election", after(election.bytes) - 1, ELECTION_BYTES_MAX)?;
        check_room("bytes of records in all elections", after(total) - 1, TOTAL_BYTES_MAX)?;
        let version = election.last_version + 1;
        let earlier = election.records.insert(key.clone(), FencedRecord { value: value.clone(), version });
        (election.last_version, election.bytes) = (version, after(election.bytes));
        self.elections().bytes = after(total);
        self.election_mut(name).changed_in = self.revision;
        self.tell_election(name, ElectionChange::RecordPut(key.clone()));
        if earlier.is_none_or(|earlier| earlier.value != *value) {
            self.notify_of_record(name, key, value);
        }
        Ok(version)
    }

    /// Returns the version of an absent record.
    fn delete_record(&mut self, name: &ElectionName, key: &RecordKey) -> u64 {
        let revision = self.revision;
        let election = self.election_mut(name);
        if let Some(record) = election.records.remove(key) {
            let bytes = record_bytes(key, &record.value);
            (election.bytes, election.changed_in) = (election.bytes - bytes, revision);
            self.elections().bytes -= bytes;
            self.tell_election(name, ElectionChange::RecordDeleted(key.clone()));
        }
        0
    }

    fn next_term(&mut self, name: &ElectionName) {
        let (term, revision) = (self.elections().mint_term(), self.revision);
        let election = self.election_mut(name);
        (election.term, election.changed_in) = (term, revision);
    }

    fn set_lease(&mut self, name: &ElectionName, lease: Option<Lease>) {
        let binding = |lease: &Lease| Some((lease.granted.allocation?, name.clone()));
        let new = lease.as_ref().and_then(binding);
        let old = std::mem::replace(&mut self.election_mut(name).lease, lease);
        if let Some(old) = old.as_ref().and_then(binding) {
            self.elections().bound.remove(&old);
        }
        self.elections().bound.extend(new);
    }

    fn tell_election(&mut self, name: &ElectionName, change: ElectionChange) {
        let term = self.election_mut(name).term;
        self.events.push(Event::Election(ElectionEvent { name: name.clone(), term, change }));
    }

    fn lease(&self, name: &ElectionName) -> Option<&Lease> {
        self.state.elections().by_name.get(name)?.lease.as_ref()
    }

    fn elections(&mut self) -> &mut Elections {
        &mut self.state.elections
    }

    fn election_mut(&mut self, name: &ElectionName) -> &mut Election {
        Arc::make_mut(self.elections().by_name.get_mut(name).expect("the caller has found the election"))
    }
}

//! Elections, their leases and their fenced records.

use slotkeeper_state::election::{
    Candidacy, ELECTION_BYTES_MAX, ELECTIONS_MAX, RECORDS_MAX, TOTAL_BYTES_MAX, Term, VALUE_BYTES_MAX,
};
use slotkeeper_state::*;

use super::elections::{candidacy, command, name, write};
use crate::support::*;

fn ledger() -> Ledger {
    let mut ledger = Ledger::new();
    ledger
        .reply(Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: ledger.state.session() });
    ledger
}

/// The term, if the candidate holds the election afterwards.
fn campaign(ledger: &mut Ledger, candidacy: Candidacy) -> Option<Term> {
    let reply = ledger.reply(command(ElectionAction::Campaign(candidacy.clone())));
    let Reply::Election(ElectionReply::Standing { term, holder }) = reply else { panic!("{reply:?}") };
    holder.is_some_and(|holder| holder.covers(&candidacy)).then_some(term)
}

fn win(ledger: &mut Ledger, candidate: &str) -> Option<Term> {
    campaign(ledger, candidacy(candidate, None))
}

fn expire_lease(ledger: &mut Ledger, term: Term) {
    ledger.reply(command(ElectionAction::Expire { term, judged_in: ledger.state.session() }));
}

fn version(ledger: &mut Ledger, action: ElectionAction) -> u64 {
    let reply = ledger.reply(command(action));
    let Reply::Election(ElectionReply::Written { version }) = reply else { panic!("{reply:?}") };
    version
}

fn is_fenced(ledger: &mut Ledger, term: Term) -> bool {
    [Some("value"), None].into_iter().all(|value| {
        let refusal = ledger.refusal(command(write(term, "key", value, None)));
        matches!(refusal, Rejection::Election(ElectionRejection::StaleTerm { .. }))
    })
}

/// A ledger in which candidate `a` holds the election from an allocation.
fn bound() -> (Ledger, AllocationId, Term) {
    let mut ledger = ledger();
    ledger.static_task_manager("tm", 2);
    ledger.job("job");
    let id = ledger.allocate("job", &["tm"])[0];
    let term = campaign(&mut ledger, candidacy("a", Some(id))).unwrap();
    (ledger, id, term)
}

#[test]
fn only_the_holder_writes_and_its_records_outlive_its_lease() {
    let mut ledger = ledger();
    assert!(is_fenced(&mut ledger, Term(0)));
    let first = win(&mut ledger, "a").unwrap();
    assert_eq!((win(&mut ledger, "b"), win(&mut ledger, "a")), (None, Some(first)));
    assert_eq!(version(&mut ledger, write(first, "key", Some("one"), None)), 1);
    expire_lease(&mut ledger, first);
    let vacant = ledger.state.elections().term(&name());
    assert!(is_fenced(&mut ledger, first) && is_fenced(&mut ledger, vacant));
    let second = win(&mut ledger, "b").unwrap();
    assert!(first < vacant && vacant < second && is_fenced(&mut ledger, first));
    assert_eq!(version(&mut ledger, write(second, "key", Some("two"), Some(1))), 2);
}

#[test]
fn a_version_never_comes_back() {
    let mut ledger = ledger();
    let term = win(&mut ledger, "a").unwrap();
    let first = version(&mut ledger, write(term, "key", Some("one"), Some(0)));
    assert_eq!(version(&mut ledger, write(term, "key", None, Some(first))), 0);
    let current = version(&mut ledger, write(term, "key", Some("two"), Some(0)));
    for (given, value) in [(0, Some("three")), (first, Some("three")), (first, None)] {
        let refusal = ledger.refusal(command(write(term, "key", value, Some(given))));
        assert_eq!(refusal, Rejection::Election(ElectionRejection::VersionMismatch { given, current }));
    }
}

#[test]
fn a_late_resignation_or_verdict_ends_nothing() {
    let mut ledger = ledger();
    let first = win(&mut ledger, "a").unwrap();
    ledger.reply(command(ElectionAction::Resign(first)));
    let second = win(&mut ledger, "a").unwrap();
    ledger.reply(command(ElectionAction::Resign(first)));
    expire_lease(&mut ledger, first);
    let judged_in = ledger.state.session();
    ledger.begin(2);
    ledger.reply(command(ElectionAction::Expire { term: second, judged_in }));
    assert_eq!((win(&mut ledger, "b"), win(&mut ledger, "a")), (None, Some(second)));
}

#[test]
fn a_lease_only_gets_longer_within_its_term() {
    let mut ledger = ledger();
    let term = win(&mut ledger, "a");
    for (lease_ms, granted_ms) in [(1_000, 5_000), (9_000, 9_000), (5_000, 9_000)] {
        assert_eq!(campaign(&mut ledger, Candidacy { lease_ms, ..candidacy("a", None) }), term);
        assert_eq!(ledger.state.elections().get(&name()).unwrap().holder().unwrap().lease_ms, granted_ms);
    }
}

#[test]
fn an_allocation_that_ends_without_an_exit_fences_at_once_and_opens_the_election_after_the_lease() {
    let ends: [fn(&Ledger, AllocationId) -> Command; 4] = [
        |_, id| release("job", &[id]),
        |_, _| Command::DeleteJob { id: job("job") },
        |ledger, _| expire("tm", ledger.find("tm").epoch),
        |_, _| Command::DeregisterTaskManager { id: task_manager("tm") },
    ];
    for end in ends {
        let (mut ledger, id, term) = bound();
        ledger.reply(end(&ledger, id));
        assert!(is_fenced(&mut ledger, term));
        assert_eq!(win(&mut ledger, "b"), None);
        let again = ledger.refusal(command(ElectionAction::Campaign(candidacy("a", Some(id)))));
        assert_eq!(again, Rejection::Election(ElectionRejection::AllocationEnded(id)));
        expire_lease(&mut ledger, term);
        assert!(win(&mut ledger, "b") > Some(term));
    }
}

#[test]
fn an_exit_opens_the_election_at_once_also_after_a_release() {
    for is_released in [false, true] {
        let (mut ledger, id, term) = bound();
        if is_released {
            ledger.reply(release("job", &[id]));
        }
        let (epoch, exited) = (ledger.find("tm").epoch, vec![(id, Exit::default())]);
        ledger.reply(Command::Report {
            id: task_manager("tm"),
            epoch,
            started: Vec::new(),
            failed: Vec::new(),
            exited,
            ends: Vec::new(),
        });
        assert!(is_fenced(&mut ledger, term));
        assert!(win(&mut ledger, "b") > Some(term));
    }
}

#[test]
fn an_earlier_holders_allocation_does_not_end_a_later_lease() {
    let (mut ledger, id, term) = bound();
    ledger.reply(command(ElectionAction::Resign(term)));
    let next = win(&mut ledger, "b");
    ledger.reply(release("job", &[id]));
    assert_eq!(win(&mut ledger, "b"), next);
}

#[test]
fn the_same_candidate_in_another_allocation_is_another_process() {
    let (mut ledger, _, term) = bound();
    let other = ledger.allocate("job", &["tm"])[0];
    assert_eq!(campaign(&mut ledger, candidacy("a", Some(other))), None);
    assert_eq!(win(&mut ledger, "a"), Some(term));
}

#[test]
fn a_deleted_election_loses_its_records_and_neither_repeats_a_term_nor_gets_two_holders() {
    let mut ledger = ledger();
    let first = win(&mut ledger, "a").unwrap();
    version(&mut ledger, write(first, "key", Some("value"), None));
    ledger.reply(command(ElectionAction::Delete));
    assert!(ledger.state.elections().get(&name()).is_none() && is_fenced(&mut ledger, first));
    assert_eq!(win(&mut ledger, "b"), None);
    let second = win(&mut ledger, "a").unwrap();
    assert!(first < second && ledger.state.elections().get(&name()).unwrap().records.is_empty());
    ledger.reply(command(ElectionAction::Delete));
    ledger.reply(command(ElectionAction::Resign(second)));
    assert!(ledger.state.elections().all().is_empty());
    assert_eq!(ledger.state.elections().changed_in(&name()).next(), ledger.state.revision());
    assert!(win(&mut ledger, "b") > Some(second));
}

#[test]
fn a_recovery_keeps_the_records_revokes_the_lease_and_skips_the_lost_terms() {
    let mut ledger = ledger();
    let term = win(&mut ledger, "a").unwrap();
    version(&mut ledger, write(term, "key", Some("value"), None));
    let state = ledger.state.clone().recovered(2, 0, LogicalTime(START_MS)).unwrap();
    assert_eq!(state.violations(), []);
    let election = state.elections().get(&name()).unwrap();
    assert!(election.term.0 > term.0 + recovery::RECOVERY_GAP);
    assert_eq!((election.holder(), election.records.len()), (None, 1));
    assert!(!election.is_open_to(&candidacy("b", None)) && election.is_open_to(&candidacy("a", None)));
    let later = ledger.state.recovered(2, 0, LogicalTime(START_MS + 1_000)).unwrap();
    assert!(later.elections().term(&name()) > election.term);
}

/// Applies the commands until one is refused, and gives the limit that refused it.
fn first_limit(commands: impl Iterator<Item = (usize, ElectionAction)>) -> usize {
    let keyed = |(election, action): (usize, _)| {
        let name = format!("election-{election}").parse().unwrap();
        Step::new(None, Command::Election(ElectionCommand { name, action }))
    };
    let mut state = ledger().state;
    let mut round = state.begin_round(state.session(), state.now());
    let refusal =
        commands.map(keyed).find_map(|keyed| (*state.apply_step(&mut round, &keyed).result).clone().err());
    assert_eq!(state.violations(), []);
    let Some(Rejection::LimitReached { limit, .. }) = refusal else { panic!("{refusal:?}") };
    usize::try_from(limit).unwrap()
}

#[test]
fn elections_records_and_their_bytes_are_bounded() {
    let campaign = |election| (election, ElectionAction::Campaign(candidacy("a", None)));
    assert_eq!(first_limit((0..=ELECTIONS_MAX).map(campaign)), ELECTIONS_MAX);
    let fill = |election: usize, records: usize, bytes: usize| {
        let (term, value) = (Term(u64::try_from(election).unwrap() + 1), Some("x".repeat(bytes).into()));
        let put = move |key: usize| {
            let key = key.to_string().parse().unwrap();
            (election, ElectionAction::Write { term, key, value: value.clone(), if_version: None })
        };
        [campaign(election)].into_iter().chain((0..records).map(put))
    };
    assert_eq!(first_limit(fill(0, RECORDS_MAX + 1, 1)), RECORDS_MAX);
    assert_eq!(first_limit(fill(0, 256, VALUE_BYTES_MAX)), ELECTION_BYTES_MAX);
    assert_eq!(
        first_limit((0..16).flat_map(|election| fill(election, 128, VALUE_BYTES_MAX))),
        TOTAL_BYTES_MAX
    );
}

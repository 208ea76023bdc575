//! The feature level, and the cordons that level 2 keeps for absent TaskManagers.

use slotkeeper_state::*;

use crate::support::*;

fn finalize(ledger: &mut Ledger) {
    ledger
        .reply(Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: ledger.state.session() });
}

fn cordon() -> Command {
    Command::Cordon { id: task_manager("tm") }
}

fn drain() -> Command {
    Command::Drain { id: task_manager("tm"), deadline_ms: Some(3_600_000) }
}

fn uncordon() -> Command {
    Command::Uncordon { id: task_manager("tm") }
}

fn leave(ledger: &mut Ledger) {
    ledger.reply(Command::LeaveTaskManager { id: task_manager("tm"), epoch: ledger.find("tm").epoch });
}

fn deregister(ledger: &mut Ledger) {
    ledger.reply(Command::DeregisterTaskManager { id: task_manager("tm") });
}

fn outlive_the_tombstone(ledger: &mut Ledger) {
    ledger.reply(expire("tm", ledger.find("tm").epoch));
    ledger.wait_ms(ledger.state.settings().tombstone_retention_ms);
    ledger.reply(Command::ExpireDue);
}

/// A TaskManager with one allocation that gets `command` and then goes.
fn absent_after(is_finalized: bool, command: Command, go: fn(&mut Ledger)) -> Ledger {
    let mut ledger = Ledger::new();
    if is_finalized {
        finalize(&mut ledger);
    }
    ledger.static_task_manager("tm", 2);
    ledger.job("job");
    ledger.allocate("job", &["tm"]);
    ledger.reply(command);
    go(&mut ledger);
    assert!(ledger.state.task_managers().is_empty());
    ledger
}

fn returns_as(mut ledger: Ledger) -> Condition {
    ledger.static_task_manager("tm", 2);
    assert!(ledger.state.kept_cordons().by_id().is_empty());
    ledger.find("tm").condition
}

#[test]
fn a_cordon_or_drain_outlives_every_kind_of_absence_from_level_2_on() {
    for go in [leave, deregister, outlive_the_tombstone] {
        for (command, kept) in
            [(cordon(), Condition::Cordoned), (drain(), Condition::Drained), (uncordon(), Condition::Active)]
        {
            assert_eq!(returns_as(absent_after(true, command.clone(), go)), kept);
            assert_eq!(
                returns_as(absent_after(false, command, go)),
                Condition::Active,
                "level 1 never changes"
            );
        }
    }
}

#[test]
fn an_operator_changes_a_kept_cordon_as_that_of_a_lost_task_manager() {
    for (first, second, kept) in [
        (cordon(), uncordon(), Condition::Active),
        (cordon(), drain(), Condition::Drained),
        (drain(), cordon(), Condition::Drained),
    ] {
        let mut ledger = absent_after(true, first, leave);
        ledger.reply(second);
        assert_eq!(returns_as(ledger), kept);
    }
    let mut ledger = absent_after(true, uncordon(), leave);
    assert_eq!(ledger.refusal(cordon()), Rejection::UnknownTaskManager(task_manager("tm")));
}

#[test]
fn the_level_rises_once_and_never_falls() {
    let mut ledger = Ledger::new();
    finalize(&mut ledger);
    assert_eq!(ledger.events(), [Event::FeatureLevelRaised { level: FeatureLevel::TWO }]);
    for level in [FeatureLevel::ONE, FeatureLevel::TWO, FeatureLevel(u16::MAX)] {
        ledger.reply(Command::RaiseFeatureLevel { level, confirmed_in: ledger.state.session() });
        assert_eq!((ledger.state.feature_level(), ledger.events()), (FeatureLevel::TWO, Vec::new()));
    }
}

#[test]
fn only_the_first_session_founds_a_cluster_at_a_level() {
    let start = SessionStart { cluster: cluster(), node_id: 1, at: LogicalTime(START_MS) };
    let found = Record::Found(FeatureLevel::TWO, start);
    let (mut new, mut existing) = (State::new(), Ledger::new().state);
    new.apply(&found);
    existing.apply(&found);
    assert_eq!((new.feature_level(), existing.feature_level()), (FeatureLevel::TWO, FeatureLevel::ONE));
}

#[test]
fn a_launch_with_a_set_up_needs_level_8() {
    let needed_with = |variable: &str| {
        let env = [(variable.to_owned(), "{}".to_owned())].into();
        let launch = Launch { launcher: Name::new("sh").unwrap(), args: Vec::new(), env };
        codec::needed_by(|| codec::encode(&launch)).1
    };
    assert_eq!(needed_with(Launch::SETUP), FeatureLevel::EIGHT);
    assert!(needed_with(Launch::FILES) <= FeatureLevel::SEVEN);
}

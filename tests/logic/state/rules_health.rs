//! Rules of a TaskManager's health: stuck slots, suspicion, flapping, twin agents and the end of a drain.

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

fn two_slots() -> Offer {
    Offer::Static { slots: 2, slot_profile: profile(1000, 1 << 30) }
}

/// A job `job`, and a TaskManager `tm` of two slots in the session `first`.
fn furnished() -> Ledger {
    let mut ledger = Ledger::at_level_2();
    ledger.static_task_manager("tm", 2);
    ledger.job("job");
    ledger
}

/// The report of stuck slots, each an index and its cores.
fn stuck(ledger: &Ledger, slots: &[(u32, u64)]) -> Command {
    let slot = |&(index, cores): &(u32, u64)| {
        let allocation = AllocationId::minted(cluster(), 1);
        (
            index,
            StuckSlot {
                allocation,
                profile: profile(1000 * cores, 0),
                detail: "busy".into(),
                devices: Vec::new(),
            },
        )
    };
    let slots = slots.iter().map(slot).collect();
    Command::ReportStuck { id: task_manager("tm"), epoch: ledger.find("tm").epoch, slots }
}

fn suspect(ledger: &Ledger, is_suspect: bool) -> Command {
    Command::SetSuspect { id: task_manager("tm"), epoch: ledger.find("tm").epoch, is_suspect }
}

fn held(ledger: &Ledger, idle_at: Option<Generation>) -> Command {
    Command::NoteHeld { id: task_manager("tm"), epoch: ledger.find("tm").epoch, idle_at }
}

fn drain(deadline_ms: Option<u64>) -> Command {
    Command::Drain { id: task_manager("tm"), deadline_ms }
}

/// Loses the TaskManager, lets it return, and says for how long it is held back.
fn flap(ledger: &mut Ledger) -> u64 {
    ledger.reply(expire("tm", ledger.find("tm").epoch));
    ledger.static_task_manager("tm", 2);
    match ledger.find("tm").status.health {
        Health::Flapping { until } => until.0 - ledger.state.now().0,
        Health::Healthy | Health::Suspect => 0,
    }
}

#[test]
fn a_stuck_slot_is_withheld_and_the_others_are_granted() {
    let mut ledger = furnished();
    ledger.reply(stuck(&ledger, &[(0, 1)]));
    let id = task_manager("tm");
    assert_eq!(
        ledger.events(),
        [Event::TaskManagerHealthChanged { id, health: Health::Healthy, stuck_slots: 1 }]
    );
    let other = ledger.allocate("job", &["tm"])[0];
    assert_eq!(ledger.grant(other).slot_index, 1);
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::Slot);
    ledger.reply(stuck(&ledger, &[]));
    let freed = ledger.allocate("job", &["tm"])[0];
    assert_eq!(ledger.grant(freed).slot_index, 0);
}

#[test]
fn a_grant_at_a_stuck_index_ends() {
    let mut ledger = furnished();
    let granted = ledger.allocate("job", &["tm", "tm"]);
    ledger.reply(stuck(&ledger, &[(0, 1)]));
    assert_eq!([ledger.cause_of(granted[0]), ledger.cause_of(granted[1])], [Some("slot_stuck"), None]);
}

#[test]
fn stuck_resources_end_the_newest_unconfirmed_grants_and_no_running_work() {
    let mut ledger = Ledger::at_level_2();
    let epoch = ledger.dynamic_task_manager("tm", 4);
    ledger.job("job");
    let granted = ledger.allocate("job", &["tm"; 4]);
    ledger.reply(confirm("tm", epoch, &granted[3..]));
    ledger.reply(stuck(&ledger, &[(9, 2)]));
    let causes: Vec<_> = granted.iter().map(|id| ledger.cause_of(*id)).collect();
    assert_eq!(causes, [None, Some("slot_stuck"), Some("slot_stuck"), None]);
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::Resources);
    ledger.reply(stuck(&ledger, &[(9, 100)]));
    assert_eq!(ledger.cause_of(granted[3]), None);
    assert_eq!(ledger.find("tm").status.stuck[&9].profile.cpu_millis, 3000, "no more than is left");
}

#[test]
fn a_stuck_index_must_be_offered_and_named_once() {
    let mut ledger = furnished();
    for slots in [&[(2, 1)][..], &[(1, 1), (1, 1)]] {
        let refused = ledger.refusal(stuck(&ledger, slots));
        assert!(matches!(&refused, Rejection::InvalidCommand { field, .. } if field == "slots.slot_index"));
    }
}

#[test]
fn a_restart_clears_stuck_slots_and_refuses_the_old_agent_s_reports() {
    let mut ledger = furnished();
    let old = [stuck(&ledger, &[(0, 1)]), suspect(&ledger, true), held(&ledger, None)];
    ledger.reply(old[0].clone());
    ledger.register("tm", "second", two_slots());
    for command in old {
        assert!(matches!(ledger.refusal(command), Rejection::StaleEpoch { .. }));
    }
    ledger.allocate("job", &["tm", "tm"]);
}

#[test]
fn a_suspect_task_manager_keeps_its_slots_and_gets_no_more() {
    let mut ledger = furnished();
    let kept = ledger.allocate("job", &["tm"])[0];
    ledger.reply(suspect(&ledger, true));
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::TaskManager);
    assert_eq!((ledger.cause_of(kept), ledger.find("tm").condition), (None, Condition::Active));
    ledger.reply(suspect(&ledger, true));
    assert_eq!(ledger.events(), []);
    ledger.reply(suspect(&ledger, false));
    ledger.allocate("job", &["tm"]);
}

#[test]
fn from_the_third_loss_on_the_hold_back_doubles_up_to_five_minutes() {
    let mut ledger = furnished();
    let seconds: Vec<_> = (0..9).map(|_| flap(&mut ledger) / 1000).collect();
    assert_eq!(seconds, [0, 0, 10, 20, 40, 80, 160, 300, 300]);
    ledger.reply(suspect(&ledger, false));
    ledger.expire_after_ms(299_999);
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::TaskManager);
    assert_eq!(ledger.state.due_at(), Some(ledger.state.now().after(1)));
    ledger.expire_after_ms(1);
    ledger.allocate("job", &["tm"]);
}

#[test]
fn a_quiet_time_or_an_uncordon_ends_a_series_of_flaps() {
    let ends: [fn(&mut Ledger); 2] = [
        |ledger| ledger.expire_after_ms(600_001),
        |ledger| drop(ledger.reply(Command::Uncordon { id: task_manager("tm") })),
    ];
    for end in ends {
        let mut ledger = furnished();
        assert_eq!([(); 3].map(|()| flap(&mut ledger)), [0, 0, 10_000]);
        end(&mut ledger);
        ledger.allocate("job", &["tm"]);
        assert_eq!(flap(&mut ledger), 0);
    }
}

#[test]
fn a_restart_is_a_flap_only_if_it_ends_work() {
    let mut ledger = furnished();
    for number in 0..5 {
        ledger.register("tm", &format!("idle-{number}"), two_slots());
    }
    for number in 0..3 {
        ledger.allocate("job", &["tm"]);
        ledger.register("tm", &format!("busy-{number}"), two_slots());
    }
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::TaskManager);
}

#[test]
fn a_displaced_agent_gets_the_id_back_only_when_its_twin_is_lost() {
    let mut ledger = furnished();
    let epoch = ledger.register("tm", "twin", two_slots());
    ledger.allocate("job", &["tm"]);
    let refused = ledger.refusal(register("tm", "first", two_slots()));
    assert_eq!(refused, Rejection::TaskManagerIdInUse(task_manager("tm")));
    ledger.reply(expire("tm", epoch));
    assert!(ledger.register("tm", "first", two_slots()) > epoch);
}

#[test]
fn level_1_knows_neither_flapping_nor_twins() {
    let mut ledger = Ledger::new();
    ledger.static_task_manager("tm", 2);
    assert_eq!([(); 4].map(|()| flap(&mut ledger)), [0; 4]);
    ledger.register("tm", "twin", two_slots());
    ledger.register("tm", "first", two_slots());
    assert_eq!(ledger.find("tm").status, WorkerStatus::default());
}

#[test]
fn a_drain_ends_when_the_agent_has_seen_the_last_release_and_holds_nothing() {
    let mut ledger = furnished();
    ledger.reply(held(&ledger, None));
    let before_the_grant = ledger.generation("tm");
    let granted = ledger.allocate("job", &["tm"])[0];
    ledger.reply(drain(Some(1_000)));
    ledger.expire_after_ms(1_000);
    assert_eq!((ledger.cause_of(granted), ledger.state.due_at()), (Some("drain_deadline"), None));
    for idle_at in [None, Some(before_the_grant)] {
        ledger.reply(held(&ledger, idle_at));
        assert!(matches!(ledger.find("tm").condition, Condition::Draining { .. }));
    }
    ledger.reply(held(&ledger, Some(ledger.generation("tm"))));
    assert_eq!(ledger.find("tm").condition, Condition::Drained);
}

#[test]
fn a_task_manager_with_a_stuck_slot_is_not_drained() {
    let mut ledger = furnished();
    ledger.reply(drain(None));
    assert_eq!(ledger.find("tm").condition, Condition::Drained);
    ledger.reply(stuck(&ledger, &[(0, 1)]));
    assert_eq!(ledger.find("tm").condition, Condition::Draining { deadline: None });
    ledger.reply(stuck(&ledger, &[]));
    assert_eq!(ledger.find("tm").condition, Condition::Drained);
}

#[test]
fn n_offered_slots_are_n_default_slots_and_the_remainder_serves_profiles() {
    let mut ledger = Ledger::at_level_2();
    let offer = Offer::Dynamic { total: profile(7, 0), slot_profile: profile(1, 0) };
    ledger.reply(capable(register("tm", "first", offer), &[], Some(4)));
    ledger.job("job");
    assert_eq!(ledger.stale("job", &["tm"; 5]), StaleDecision::Slot);
    let granted = ledger.allocate("job", &["tm"; 4]);
    assert_eq!(ledger.stale("job", &["tm"]), StaleDecision::Slot);
    ledger.reply(release("job", &granted[..1]));
    ledger.allocate("job", &["tm"]);
    let rest = Allocate { profile: Some(profile(3, 0)), ..ledger.allocation("job", &["tm"]) };
    ledger.reply(Command::Allocate(rest));
    assert!(ledger.find("tm").free.is_zero());
}

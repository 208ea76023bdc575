//! Rules of devices: which ones a slot gets, what it is charged, and what is refused.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;

const TOO_LITTLE: Rejection = Rejection::StaleDecision(StaleDecision::Resources);

fn registration(gpus: u16) -> Command {
    with_gpus(register("tm", "first", Offer::Static { slots: 8, slot_profile: profile(1000, 0) }), gpus)
}

fn furnished(gpus: u16) -> Ledger {
    let mut ledger = Ledger::at_level_2();
    ledger.reply(registration(gpus));
    ledger.job("job");
    ledger
}

fn take(ledger: &mut Ledger, millis: u32) -> (AllocationId, Vec<DeviceShare>) {
    let id = ledger.granted(ledger.work("job", &["tm"], on_gpus(millis)))[0];
    (id, ledger.grant(id).devices.unwrap().to_vec())
}

#[test]
fn a_share_goes_on_the_fullest_device_with_room_and_is_never_split() {
    let mut ledger = furnished(2);
    let (first, shares) = take(&mut ledger, 600);
    assert_eq!(shares, [gpu_share(0, 600)]);
    assert_eq!(take(&mut ledger, 700).1, [gpu_share(1, 700)]);
    assert_eq!(ledger.refusal(ledger.work("job", &["tm"], on_gpus(500))), TOO_LITTLE);
    assert_eq!(take(&mut ledger, 300).1, [gpu_share(1, 300)]);
    assert_eq!(ledger.refusal(ledger.work("job", &["tm"; 2], on_gpus(201))), TOO_LITTLE);
    ledger.reply(release("job", &[first]));
    assert_eq!(take(&mut ledger, 1000).1, [gpu_share(0, 1000)]);
}

#[test]
fn whole_devices_are_unused_ones() {
    let mut ledger = furnished(3);
    take(&mut ledger, 1);
    assert_eq!(ledger.refusal(ledger.work("job", &["tm"], on_gpus(3000))), TOO_LITTLE);
    assert_eq!(take(&mut ledger, 2000).1, [gpu_share(1, 1000), gpu_share(2, 1000)]);
}

#[test]
fn a_queue_is_charged_its_devices_and_keeps_its_maximum() {
    let (mut ledger, gpus) = (furnished(2), Resource::Extended(name("gpu.millidevices")));
    let mut maximum = ResourceLimit::default();
    maximum.set(&gpus, 1200);
    ledger.reply(Command::PutQueue { name: queue("default"), maximum, phase: QueuePhase::Running });
    let (id, _) = take(&mut ledger, 700);
    assert_eq!(ledger.find_queue("default").used.amount(&gpus), 700);
    let refusal = ledger.refusal(ledger.work("job", &["tm"], on_gpus(501)));
    assert_eq!(refusal, Rejection::StaleDecision(StaleDecision::QueueMaximum));
    ledger.reply(release("job", &[id]));
    assert_eq!(ledger.find_queue("default").used, Usage::default());
}

#[test]
fn stuck_work_keeps_its_device_from_a_grant_that_has_not_started() {
    let mut ledger = furnished(2);
    let (ended, devices) = take(&mut ledger, 600);
    ledger.reply(release("job", &[ended]));
    let (next, _) = take(&mut ledger, 500);
    let report = |ledger: &Ledger, slots| Command::ReportStuck {
        id: task_manager("tm"),
        epoch: ledger.find("tm").epoch,
        slots,
    };
    let stuck = StuckSlot { allocation: ended, profile: profile(1000, 0), detail: "busy".into(), devices };
    ledger.reply(report(&ledger, vec![(5, stuck)]));
    assert_eq!(ledger.cause_of(next), Some("slot_stuck"));
    assert_eq!(take(&mut ledger, 600).1, [gpu_share(1, 600)]);
    ledger.reply(report(&ledger, Vec::new()));
    assert_eq!(take(&mut ledger, 1000).1, [gpu_share(0, 1000)]);
}

#[test]
fn a_requirement_with_other_devices_does_not_keep_its_slots() {
    let mut ledger = furnished(2);
    let line = |millis| Requirement { work: Some(Arc::new(on_gpus(millis))), ..requirement("line", 0, 1) };
    ledger.reply(declaration("job", 1, vec![line(300)]));
    let id = ledger.fulfil("job", "line", &["tm"])[0];
    ledger.reply(declaration("job", 2, vec![line(400)]));
    assert_eq!(ledger.end_of(id), Some("requirement_lowered"));
}

#[test]
fn impossible_amounts_and_changed_devices_are_refused() {
    let mut ledger = furnished(2);
    let requests = [0, 1500, 65_000].map(|millis| ledger.work("job", &["tm"], on_gpus(millis)));
    for command in requests.into_iter().chain([registration(1), registration(65)]) {
        let refusal = ledger.refusal(command);
        assert!(
            matches!(&refusal, Rejection::InvalidCommand { field, .. } if field.starts_with("devices")),
            "{refusal}"
        );
    }
}

//! Work that outlives its TaskManager's lease or process.

use slotkeeper_state::*;

use crate::level_2::*;
use crate::level_3::*;
use crate::pools;
use crate::support::*;

const KEEP_FOR_MS: u64 = 8_000;
/// `keep_for` and the time for the kill, on a clock that may run at five quarters of real time.
const WAIT_MS: u64 = 11_250;

fn agent(session: &str, cores: u64) -> Command {
    let offer =
        Offer::Dynamic { total: profile(1000 * cores, cores << 30), slot_profile: profile(1000, 1 << 30) };
    capable(register("tm", session, offer), &["sleep"], None)
}

fn sleep() -> WorkSpec {
    launching("sleep", "1")
}

/// A TaskManager that runs one confirmed allocation for each of `works`.
fn running<const N: usize>(works: [WorkSpec; N]) -> (Ledger, [AllocationId; N]) {
    let mut ledger = Ledger::at_level_3();
    ledger.reply(agent("first", 4));
    ledger.job("job");
    let ids = works.map(|work| ledger.granted(ledger.work("job", &["tm"], work))[0]);
    ledger.reply(confirm("tm", ledger.find("tm").epoch, &ids));
    (ledger, ids)
}

fn lose(ledger: &mut Ledger) {
    ledger.reply(expire("tm", ledger.find("tm").epoch));
}

fn assigned(ledger: &Ledger) -> Vec<AllocationId> {
    ledger.state.assigned(&task_manager("tm")).iter().map(|grant| grant.id).collect()
}

#[test]
fn a_sole_copy_stays_unreachable_until_its_work_has_surely_stopped() {
    let sole = kept(lasting(1_000), KEEP_FOR_MS, false);
    let (mut ledger, ids) = running([sole, kept(sleep(), KEEP_FOR_MS, true), sleep()]);
    ledger.patch(SettingsPatch { tombstone_retention_ms: Some(1), ..Default::default() });
    lose(&mut ledger);
    assert_eq!(ids.map(|id| ledger.end_of(id)), [None, Some("task_manager_lost"), Some("task_manager_lost")]);
    ledger.expire_after_ms(WAIT_MS - 1);
    assert!(ledger.grant(ids[0]).is_unreachable, "neither its max_duration nor the tombstone ends it");
    ledger.expire_after_ms(1);
    assert_eq!(ledger.end_of(ids[0]), Some("task_manager_lost"));
    assert!(ledger.state.task_managers().is_empty());
}

#[test]
fn removing_the_task_manager_ends_the_wait() {
    let (mut ledger, [id]) = running([kept(sleep(), KEEP_FOR_MS, false)]);
    lose(&mut ledger);
    ledger.reply(Command::DeregisterTaskManager { id: task_manager("tm") });
    assert_eq!(ledger.end_of(id), Some("task_manager_left"));
}

#[test]
fn a_lost_process_returns_with_its_work_and_goes_on_draining() {
    let (mut ledger, [id]) = running([kept(sleep(), KEEP_FOR_MS, false)]);
    ledger.reply(Command::Drain { id: task_manager("tm"), deadline_ms: Some(60_000) });
    let draining = ledger.find("tm").condition;
    lose(&mut ledger);
    ledger.reply(agent("first", 4));
    ledger.expire_after_ms(WAIT_MS);
    assert_eq!((assigned(&ledger), ledger.grant(id).is_unreachable), (vec![id], false));
    assert_eq!(ledger.find("tm").condition, draining);
}

#[test]
fn a_new_process_keeps_what_it_resumes_and_launches_that_never_started() {
    let (mut ledger, [resumed, gone]) = running([sleep(), kept(sleep(), KEEP_FOR_MS, false)]);
    let pending = ledger.granted(ledger.work("job", &["tm"], sleep()))[0];
    let hooked = ledger.allocate("job", &["tm"])[0];
    let token = ledger.grant(resumed).fencing_token;
    ledger.reply(resuming(agent("second", 8), "first", &[resumed]));
    assert_eq!(assigned(&ledger), [resumed, pending]);
    assert_eq!([gone, hooked].map(|id| ledger.end_of(id)), [Some("task_manager_restarted"); 2]);
    assert_eq!(
        (ledger.grant(resumed).fencing_token, &ledger.find("tm").free),
        (token, &profile(6000, 6 << 30))
    );
}

#[test]
fn a_smaller_offer_keeps_what_fits_and_restarts_that_lose_nothing_are_no_flapping() {
    let (mut ledger, ids) = running([sleep(), sleep()]);
    for (earlier, session) in [("first", "a"), ("a", "b"), ("b", "c"), ("c", "d")] {
        ledger.reply(resuming(agent(session, 4), earlier, &ids));
    }
    assert!(ledger.find("tm").is_accepting());
    ledger.reply(resuming(agent("e", 1), "d", &ids));
    assert_eq!(ids.map(|id| ledger.end_of(id)), [None, Some("task_manager_restarted")]);
}

#[test]
fn a_smaller_offer_is_refused_if_a_sole_copy_does_not_fit() {
    let (mut ledger, ids) = running([sleep(), kept(sleep(), KEEP_FOR_MS, false)]);
    let refusal = ledger.refusal(resuming(agent("second", 1), "first", &ids));
    assert!(refusal.to_string().contains("drain it before you reduce them"), "{refusal}");
    ledger.reply(resuming(agent("third", 2), "first", &ids));
    assert_eq!(assigned(&ledger), ids);
}

#[test]
fn a_process_that_knows_nothing_of_kept_work_is_refused_while_that_may_run() {
    let (mut ledger, [id]) = running([kept(sleep(), KEEP_FOR_MS, false)]);
    let refused = Rejection::WorkMayStillRun(task_manager("tm"));
    assert_eq!(ledger.refusal(agent("other", 4)), refused);
    lose(&mut ledger);
    assert_eq!(ledger.refusal(resuming(agent("other", 4), "unknown", &[id])), refused);
    ledger.expire_after_ms(WAIT_MS);
    ledger.reply(agent("other", 4));
}

#[test]
fn an_evicted_sole_copy_ends_for_that_reason_once_its_work_has_stopped() {
    let sole = |work| kept(work, KEEP_FOR_MS, false);
    let (mut ledger, ids) = running([sole(lasting(100)), sole(sleep()), sole(sleep())]);
    ledger.job("asker");
    ledger.reply(revoke(&ids[1..2], "asker", 200));
    ledger.expire_after_ms(200);
    ledger.reply(Command::Drain { id: task_manager("tm"), deadline_ms: Some(0) });
    ledger.expire_after_ms(0);
    assert_eq!((assigned(&ledger), ledger.state.due_at()), (Vec::new(), None));
    assert!(ids.iter().all(|id| ledger.grant(*id).is_stopping));
    let epoch = ledger.find("tm").epoch;
    ledger.reply(Command::EndNotHeld { id: task_manager("tm"), epoch, allocations: ids[..2].to_vec() });
    lose(&mut ledger);
    ledger.expire_after_ms(WAIT_MS);
    assert_eq!(ids.map(|id| ledger.cause_of(id).unwrap()), ["max_duration", "preempted", "drain_deadline"]);
}

#[test]
fn the_setting_applies_to_later_grants_of_launched_work_that_names_no_time() {
    let (mut ledger, [earlier]) = running([sleep()]);
    ledger.patch(SettingsPatch { keep_for_ms: Some(KEEP_FOR_MS), ..Default::default() });
    let later = [sleep(), kept(sleep(), 0, false), lasting(60_000)];
    let [launched, never, hooked] = later.map(|work| ledger.granted(ledger.work("job", &["tm"], work))[0]);
    ledger.patch(SettingsPatch { keep_for_ms: Some(0), ..Default::default() });
    lose(&mut ledger);
    assert_eq!(assigned(&ledger), [launched]);
    assert!([earlier, never, hooked].iter().all(|id| ledger.end_of(*id).is_some()));
}

#[test]
fn the_same_process_can_change_its_launchers_under_running_work() {
    let (mut ledger, [id]) = running([sleep()]);
    ledger.reply(capable(agent("first", 4), &["other"], None));
    assert_eq!(assigned(&ledger), [id]);
    ledger.granted(ledger.work("job", &["tm"], launching("other", "1")));
}

#[test]
fn unreachable_work_ends_when_the_provider_has_ended_its_worker() {
    let (mut ledger, config) = (Ledger::at_level_3(), pools::config(2, 1));
    ledger.reply(pools::put("pool", config.clone()));
    ledger.reply(Command::Pool(PoolCommand::Start { pool: pools::pool("pool"), count: 1, after: 0 }));
    let worker = ledger.state.pools().workers().keys().next().unwrap().clone();
    ledger.reply(pools::registration(&worker, &config.template));
    ledger.job("job");
    let work = kept(WorkSpec::default(), KEEP_FOR_MS, false);
    let id = ledger.granted(ledger.work("job", &[worker.as_str()], work))[0];
    ledger.reply(expire(worker.as_str(), ledger.find(worker.as_str()).epoch));
    for (report, end) in
        [(WorkerReport::Failed("gone".into()), None), (WorkerReport::Stopped, Some("task_manager_lost"))]
    {
        ledger.reply(Command::Pool(PoolCommand::Report(worker.clone(), report)));
        assert_eq!(ledger.end_of(id), end);
    }
}

//! The rules of sharing under launched work: services whose processes exit, batches and their gangs.

use std::sync::Arc;

use slotkeeper_state::*;

use super::cluster::*;
use super::draw::Draw;
use super::properties::{JOBS, LEAVES, cluster, count, for_seeds, preempting, requirements};
use super::rules::Case;
use crate::level_3::submit;
use crate::world::job;

fn launched(line: Requirement) -> Requirement {
    let launch = Launch { launcher: Name::new(LAUNCHER).unwrap(), args: Vec::new(), env: Default::default() };
    Requirement { work: Some(Arc::new(WorkSpec { launch: Some(launch), ..WorkSpec::default() })), ..line }
}

/// Adds a service, a batch of many tasks, or a batch that is a gang.
fn add_job(cluster: &mut Cluster, draw: &mut Draw, id: &str, priority_max: u64) {
    cluster.put_job(id, LEAVES[draw.index(LEAVES.len())], count(draw, 0, priority_max).cast_signed());
    let size = count(draw, 2, 8);
    let cores = draw.within(1..=2);
    let added = match draw.index(6) {
        0 => cluster.apply(submit(id, launched(gang(size / 2).of(cores, 0)), size / 2, 5)),
        1 | 2 => cluster.apply(submit(id, launched(up_to(size).of(cores, 0)), 100, 5)),
        _ => cluster.declare(id, &requirements(draw, 2).into_iter().map(launched).collect::<Vec<_>>()),
    };
    added.unwrap();
}

/// One process exits, most often with a failure.
fn exit_a_process(cluster: &mut Cluster, draw: &mut Draw) {
    let running: Vec<_> = cluster.state.allocations().keys().copied().collect();
    if !running.is_empty() {
        cluster.exit(*draw.one_of(&running), draw.percent(75).into());
    }
}

/// Jobs start and end, processes exit, and now and then the leader changes.
fn run_load(cluster: &mut Cluster, draw: &mut Draw, priority_max: u64) {
    for _ in 0..30 {
        let id = *draw.one_of(&JOBS);
        if !cluster.state.jobs().get(&job(id)).is_some_and(|job| job.is_running()) {
            add_job(cluster, draw, id, priority_max);
        } else if draw.percent(30) {
            cluster.apply(Command::DeleteJob { id: job(id) }).unwrap();
        }
        if draw.percent(60) {
            exit_a_process(cluster, draw);
        }
        if draw.percent(10) {
            cluster.restart_scheduler();
        }
        cluster.wait(draw.within(0..=3));
    }
}

fn newest_slot(cluster: &Cluster, id: &str) -> AllocationId {
    *cluster.job(id).allocations.iter().next_back().unwrap()
}

#[test]
fn a_new_scheduler_keeps_room_only_for_a_crash_whose_delay_lasts() {
    let mut cluster = Cluster::new(&[4], &["a", "b"]);
    cluster.start("service", "a", 0, &[launched(up_to(8))]);
    cluster.start("other", "b", 0, &[up_to(4)]);
    cluster.exit(newest_slot(&cluster, "service"), 1);
    cluster.restart_scheduler();
    cluster.wait(1);
    assert_eq!(cluster.held(["service", "other"]), [4, 0], "the crashed slot is kept");

    cluster.exit(newest_slot(&cluster, "service"), 0);
    cluster.restart_scheduler();
    cluster.wait(10);
    assert_eq!(cluster.held(["service", "other"]), [3, 1], "the first crash has had its replacement");
}

#[test]
fn in_a_crash_loop_only_a_gang_keeps_its_room_from_later_demand() {
    for (line, expected) in [(gang(2), [1, 0]), (up_to(2), [1, 1])] {
        let mut cluster = Cluster::new(&[2], &["q"]);
        cluster.start("crashing", "q", 0, &[launched(line)]);
        for backoff_seconds in [1, 2, 4] {
            cluster.exit(newest_slot(&cluster, "crashing"), 1);
            cluster.wait(backoff_seconds);
        }

        cluster.exit(newest_slot(&cluster, "crashing"), 1);
        cluster.start("later", "q", 0, &[up_to(1)]);
        assert_eq!(cluster.held(["crashing", "later"]), expected);
    }
}

#[test]
fn a_preempted_gang_does_not_take_its_slots_back_for_a_restart() {
    for grace_seconds in [0, 2] {
        let mut cluster = Cluster::new(&[3], &["q"]);
        cluster.preempt(Preemption::On, grace_seconds);
        cluster.start("low", "q", 0, &[launched(gang(3))]);
        cluster.exit(newest_slot(&cluster, "low"), 1);
        cluster.add("high", "q", 1, &[gang(2)]);
        cluster.wait(10);
        assert_eq!(cluster.held(["low", "high"]), [0, 2], "grace {grace_seconds}");
        assert_eq!(cluster.victims.len(), 2, "grace {grace_seconds}");
    }
}

#[test]
fn a_gang_that_is_preempted_whole_grows_only_if_its_notices_are_withdrawn() {
    let mut cluster = Cluster::new(&[2], &["q"]);
    cluster.preempt(Preemption::On, 5);
    cluster.start("low", "q", 0, &[slots(2, 3)]);
    cluster.start("high", "q", 1, &[gang(1).of(2, 0)]);
    cluster.wait(1);
    assert_eq!(cluster.victims.len(), 2);

    cluster.register("tm-1", size(1, 0));
    cluster.wait(1);
    assert_eq!(cluster.held(["low"]), [2], "a third member would be left alone");

    cluster.finish("high");
    cluster.wait(10);
    assert_eq!(cluster.held(["low"]), [3]);
}

#[test]
fn growth_passes_a_reservation_only_while_its_queue_is_ahead() {
    let mut cluster = Cluster::new(&[8], &["a", "b"]);
    cluster.start("small", "a", 0, &[up_to(2)]);
    cluster.start("gang", "a", 0, &[gang(8)]);
    cluster.wait(cluster.state.settings().scheduling.reservation_delay_ms / 1_000 + 1);
    cluster.start("growing", "b", 0, &[up_to(6)]);
    let [held] = cluster.held(["growing"]);
    assert!((2..=3).contains(&held), "it has {held} slots, and the other queue 2");
}

#[test]
fn d1_a_job_whose_processes_exit_keeps_to_the_order() {
    for_seeds(&[Case::ContestedGrantAfterExit], |draw| {
        let mut cluster = cluster(draw, 5);
        run_load(&mut cluster, draw, 0);

        // The rule cannot judge a batch that may backfill, so the second half ends before any reservation.
        cluster.configure(SchedulingPatch { reservation_delay_ms: Some(600_000), ..Default::default() });
        run_load(&mut cluster, draw, 0);
        cluster
    });
}

#[test]
fn b3_p2_g1_preemption_keeps_its_rules_beside_restarts() {
    for_seeds(&[Case::ReclaimAfterExit, Case::NeededVictimsAfterExit, Case::GangPreempted], |draw| {
        let mut cluster = preempting(draw, 10);
        run_load(&mut cluster, draw, 1);
        cluster
    });
}

#[test]
fn p1_p3_preemption_among_batches_and_restarted_services_ends() {
    for_seeds(&[Case::FurtherPreemptionOfBatch], |draw| {
        let mut cluster = preempting(draw, 10);
        cluster.preempt(Preemption::Off, 0);
        for id in JOBS {
            add_job(&mut cluster, draw, id, 2);
            cluster.settle();
        }
        exit_a_process(&mut cluster, draw);
        cluster.preempt(Preemption::On, *draw.one_of(&[0, 2]));
        cluster.wait(90);
        let victims = cluster.victims.len();
        cluster.wait(30);
        assert_eq!(cluster.victims.len(), victims, "P3: preemption goes on");
        cluster
    });
}

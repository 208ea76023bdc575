//! Tests of servers that are starved of CPU (a tenth of a core) or memory.
//!
//! cgroups set the limits (`control_group`). Without cgroups the server is stopped 90% of the time,
//! or killed as the kernel would kill it. The test prints which method it used.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;

use super::cluster::SETTLE;
use super::control_group::{Group, Tenth, Version};
use super::drill::{Drill, lost_task_managers, must, term};
use super::http::Caller;

/// How long the leader is slow.
const SLOW: Duration = Duration::from_secs(10);
/// Elections that one slow leader may cost.
const ELECTIONS_FOR_ONE: u64 = 2;
/// How many leaders are killed beside a slow server.
const ELECTIONS: usize = 3;
/// The memory left to a server under the limit. The ballast allocates twice as much.
const HEADROOM_BYTES: u64 = 24 << 20;

/// A group that is limited by this controller, if one can be made; says which.
fn group(controller: &str) -> Option<Group> {
    let made = Group::new(controller);
    match &made {
        Some(group) => println!("{controller} is limited by a control group of version {:?}", group.version),
        None => println!("no control group for {controller} can be made here"),
    }
    made
}

/// The group's anonymous memory, which the kernel cannot reclaim.
fn held_bytes(group: &Group) -> u64 {
    let name = if group.version == Version::One { "rss" } else { "anon" };
    group.number("memory.stat", name).unwrap()
}

fn limit_memory(group: &Group, bytes: u64) {
    match group.version {
        Version::One => {
            group.set("memory.swappiness", 0).unwrap();
            group.set("memory.limit_in_bytes", bytes).unwrap();
        }
        Version::Two => {
            // A kernel without swap has no such file.
            if group.folder.join("memory.swap.max").exists() {
                group.set("memory.swap.max", 0).unwrap();
            }
            group.set("memory.max", bytes).unwrap();
        }
    }
}

/// How many processes the kernel has ended for the limit of memory.
fn kills(group: &Group) -> u64 {
    let file = if group.version == Version::One { "memory.oom_control" } else { "memory.events" };
    group.number(file, "oom_kill").unwrap()
}

/// Limits a process to a tenth of a processor, and prints the mechanism.
fn tenth_of(pid: u32) -> Tenth {
    let tenth = Tenth::of(pid);
    println!("the processor is limited by {}", tenth.how());
    tenth
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_tenth_of_a_processor_loses_nothing() {
    let drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
    let first_term = term(&mut caller).await;
    let tenth = tenth_of(drill.cluster.pid(leader));
    // The duration of the fault.
    tokio::time::sleep(SLOW).await;
    assert!(tenth.times() > 0, "it was not held back");
    drill.wait_for_acknowledgements(60).await;
    drop(tenth);
    let elections = term(&mut caller).await - first_term;
    assert!(elections <= ELECTIONS_FOR_ONE, "{elections} elections\n{}", drill.cluster.all_logs());
    assert_eq!(lost_task_managers(&drill.cluster).await, 0, "{}", drill.cluster.all_logs());
    drill.end().await;
}

/// Kills leaders, so that each election needs the vote of the throttled server.
#[tokio::test(flavor = "multi_thread")]
async fn leaders_are_elected_by_a_server_that_has_a_tenth_of_a_processor() {
    // As `docs/operating/troubleshooting.md` advises for such machines.
    let mut drill = Drill::begin(&["--profile", "slow"]).await;
    let slow = (drill.cluster.leader().await + 1) % 3;
    let tenth = tenth_of(drill.cluster.pid(slow));
    let (mut killed, mut handed_over) = (0, 0);
    while killed < ELECTIONS {
        let leader = drill.cluster.leader().await;
        if leader == slow {
            // Transfers leadership instead, because a restart would remove the CPU limit.
            let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
            handed_over += 1;
            let key = format!("away-{handed_over}");
            must(&mut caller, ("POST", "/v1/cluster/transfer-leadership"), &key, &json!({})).await;
            continue;
        }
        drill.cluster.kill(leader);
        killed += 1;
        drill.wait_for_acknowledgements(60).await;
        drill.cluster.start_server(leader);
        drill.cluster.wait_until_ready(SETTLE).await;
    }
    assert!(tenth.times() > 0, "it was not held back");
    drop(tenth);
    assert_eq!(lost_task_managers(&drill.cluster).await, 0, "{}", drill.cluster.all_logs());
    drill.end().await;
}

/// Something else in the group that takes as much memory as it can get.
struct Ballast(Child);

impl Ballast {
    fn take_in(group: &Group, bytes: u64) -> Self {
        // `tail` buffers its whole input, which has no newline.
        let script = format!("echo $$ > \"$0\" && head -c {bytes} /dev/zero | tail");
        let procs = group.folder.join("cgroup.procs");
        let child =
            Command::new("sh").arg("-c").arg(script).arg(procs).stdout(Stdio::null()).spawn().unwrap();
        Self(child)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        // After the server's death, the ballast finishes or the kernel kills it.
        let _status = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_killed_for_its_memory_comes_back() {
    let mut drill = Drill::begin(&[]).await;
    let victim = drill.cluster.leader().await;
    match group("memory") {
        None => drill.cluster.kill(victim),
        Some(group) => {
            // Makes the server the OOM killer's first victim.
            let enter = format!(
                "echo $$ > {} && echo 1000 > /proc/self/oom_score_adj && exec \"$0\" \"$@\"",
                group.folder.join("cgroup.procs").display()
            );
            drill.cluster.kill(victim);
            drill.cluster.run_under(victim, &["sh", "-c", &enter]);
            drill.cluster.start_server(victim);
            drill.cluster.wait_until_ready(SETTLE).await;
            drill.wait_for_acknowledgements(60).await;
            limit_memory(&group, held_bytes(&group) + HEADROOM_BYTES);
            let ballast = Ballast::take_in(&group, 2 * HEADROOM_BYTES);
            assert_eq!(drill.cluster.wait_exit(victim), None, "{}", drill.cluster.log_tail(victim));
            assert!(kills(&group) > 0, "it was not the kernel that ended it");
            drop(ballast);
            drill.cluster.run_under::<&str>(victim, &[]);
        }
    }
    drill.wait_for_acknowledgements(60).await;
    drill.cluster.start_server(victim);
    drill.cluster.wait_until_ready(SETTLE).await;
    drill.end().await;
}

//! Drill of "The majority is lost for good": two of three disks are missing or damaged. Also covers members
//! that turn out to have survived.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};
use slotkeeper_testkit::wait::Polling;

use super::damaged_disk::{cut_log, flip_bytes, is_quarantined};
use super::runbook::{Hands, steps};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::{Drill, member, must, turn, wait_for_member};
use crate::http::{Answer, Call, Caller};

const HEADING: &str = "The majority is lost for good";

/// Makes a new cluster of one out of the directory of `left`, at its addresses, by the first steps of the
/// runbook. Gives what the recovery printed.
async fn recover(cluster: &mut Cluster, left: usize) -> String {
    let steps = steps(HEADING);
    let [recover, start, list, ..] = &steps[..] else { panic!("the runbook has other steps: {steps:?}") };
    let folder = cluster.folder().to_owned();
    let (api_addr, peer_addr) = cluster.addresses(left);
    let mut hands = Hands::new(std::slice::from_ref(&api_addr));
    hands.fill("LEFT_DIR", cluster.data_dir(left).display());
    hands.fill("NEW_DIR", folder.join("recovered").display());
    hands.fill("HOST:7400", &api_addr);
    hands.fill("HOST:7401", &peer_addr);
    let report = hands.run(recover);
    let child = hands.start(start, &folder.join(format!("server-{left}.log")));
    cluster.adopt(left, child);
    cluster.wait_until_ready(SETTLE).await;
    hands.run(list);
    report
}

/// Adds one more voter at the addresses of `place`, by the last steps of the runbook.
async fn add_voter(cluster: &mut Cluster, left: usize, place: usize) {
    let steps = steps(HEADING);
    let [.., start, promote] = &steps[..] else { panic!("the runbook has other steps: {steps:?}") };
    let folder = cluster.folder().to_owned();
    let (first, (api_addr, peer_addr)) = (cluster.addresses(left).0, cluster.addresses(place));
    let mut hands = Hands::new(std::slice::from_ref(&first));
    hands.fill("EMPTY_DIR", folder.join(format!("empty-{place}")).display());
    hands.fill("OTHER_HOST:7400", &api_addr);
    hands.fill("OTHER_HOST:7401", &peer_addr);
    hands.fill("HOST:7400", &first);
    let child = hands.start(start, &folder.join(format!("server-{place}.log")));
    cluster.adopt(place, child);
    let mut caller = Caller::new(std::slice::from_ref(&first), 0);
    hands.fill("NEW_ID", wait_for_member(&mut caller, &api_addr, "learner").await);
    hands.run(promote);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_survivor_had_lives_on_in_a_new_cluster_of_three() {
    let mut drill = Drill::begin(&[]).await;
    drill.wait_for_acknowledgements(200).await;
    let left = drill.cluster.leader().await;
    for number in others(left) {
        drill.cluster.kill(number);
        std::fs::remove_dir_all(drill.cluster.data_dir(number)).unwrap();
    }
    drill.cluster.terminate(left);
    is_made_three_again(drill, left).await;
}

fn others(left: usize) -> [usize; 2] {
    [(left + 1) % 3, (left + 2) % 3]
}

/// Recovers a cluster from the stopped server `left`, and grows it to three voters under load.
async fn is_made_three_again(mut drill: Drill, left: usize) {
    let report = recover(&mut drill.cluster, left).await;
    assert!(report.contains("restore epoch   1"), "{report}");
    drill.wait_for_acknowledgements(100).await;
    for number in others(left) {
        add_voter(&mut drill.cluster, left, number).await;
    }
    drill.wait_for_acknowledgements(100).await;
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn where_two_of_three_are_damaged_the_third_shows_no_empty_state_and_is_the_new_cluster() {
    let mut drill = Drill::begin(&[]).await;
    drill.wait_for_acknowledgements(200).await;
    let left = drill.cluster.leader().await;
    for (number, damage) in others(left).into_iter().zip([flip_bytes, cut_log]) {
        drill.cluster.terminate(number);
        damage(drill.cluster.data_dir(number));
    }
    for number in others(left) {
        is_quarantined(&mut drill.cluster, number);
        shows_no_empty_state(&drill.cluster, left).await;
    }
    let asked = "/v1/jobs?consistency=stale";
    assert_eq!(
        first_answer(&drill.cluster, left, asked).await.status,
        200,
        "what it has, it still shows to who asks"
    );
    drill.cluster.terminate(left);
    drill.cluster.start_server(left);
    shows_no_empty_state(&drill.cluster, left).await;
    drill.cluster.terminate(left);
    is_made_three_again(drill, left).await;
}

/// Checks that the surviving server either lists the workload's data or refuses the read.
async fn shows_no_empty_state(cluster: &Cluster, left: usize) {
    for list in ["/v1/jobs", "/v1/task-managers", "/v1/allocations"] {
        for consistency in ["stale", "linearizable"] {
            let answer = first_answer(cluster, left, &format!("{list}?consistency={consistency}")).await;
            let items = answer.body["items"].as_array().map_or(0, Vec::len);
            let is_refused = (answer.status, answer.code()) == (503, "no_leader");
            assert!(is_refused || (answer.status == 200 && items > 0), "{list}: {answer:?}");
            assert!(is_refused || consistency == "stale", "a linearizable read without a quorum: {answer:?}");
        }
    }
}

/// Retries until the server gives any answer.
async fn first_answer(cluster: &Cluster, number: usize, path: &str) -> Answer {
    let api_addr = cluster.addresses(number).0;
    let caller = Caller::new(std::slice::from_ref(&api_addr), 0);
    let call = Call { method: "GET", path, key: None, body: None };
    let mut polling = Polling::begin();
    loop {
        if let Some(answer) = caller.once(&api_addr, &call).await {
            return answer;
        }
        polling.pause(|| format!("`{path}` is not answered\n{}", cluster.all_logs())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_survivor_had_not_is_named_and_never_given_out_again() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let offer = json!({"task_manager_id": "tm", "session_id": "s", "address": "a:1", "slots": 4});
    let registered = must(&mut caller, ("POST", "/v1/task-managers"), "tm", &offer).await;
    must(&mut caller, ("PUT", "/v1/jobs/j"), "job", &json!({})).await;
    let known = allocate(&mut caller, "first").await;
    let left = (cluster.leader().await + 1) % 3;
    cluster.kill(left);
    let unknown = allocate(&mut caller, "second").await;
    for number in (0..3).filter(|number| *number != left) {
        cluster.kill(number);
    }
    let report = recover(&mut cluster, left).await;
    assert!(report.contains(&format!("tokens above {}", known["fencing_token"])), "{report}");

    let (first, _) = cluster.addresses(left);
    let mut caller = Caller::new(std::slice::from_ref(&first), 0);
    let held = caller.read("/v1/jobs/j/allocations", SETTLE).await.unwrap();
    let ids: Vec<&Value> =
        held.body["items"].as_array().unwrap().iter().map(|held| &held["allocation_id"]).collect();
    assert_eq!(ids, [&known["allocation_id"]], "the survivor's allocation lives, the other is not known");
    let heartbeat = json!({"epoch": registered.body["epoch"], "generation": 0});
    let answer = caller.unkeyed("POST", "/v1/task-managers/tm/heartbeat", &heartbeat, SETTLE).await.unwrap();
    assert_eq!(answer.code(), "stale_epoch", "a TaskManager must hear from the new cluster what it holds");
    let again = must(&mut caller, ("POST", "/v1/task-managers"), "tm-again", &offer).await;
    assert_eq!(again.body["allocations"].as_array().map(Vec::len), Some(1), "{}", again.body);

    let new = allocate(&mut caller, "third").await;
    let token = |grant: &Value| grant["fencing_token"].as_u64().unwrap();
    assert_eq!(new["slot_index"], unknown["slot_index"], "the slot of the lost allocation is free");
    assert!(token(&new) > token(&unknown), "a token below one that the old cluster gave out");
    assert_ne!(new["allocation_id"], unknown["allocation_id"]);
    let document = caller.read("/v1/cluster", SETTLE).await.unwrap().body;
    assert_eq!(member(&document, &first).map(|(_, role)| role).as_deref(), Some("voter"), "{document}");
}

async fn allocate(caller: &mut Caller, key: &str) -> Value {
    let answer = must(caller, ("POST", "/v1/jobs/j/allocations"), key, &json!({"slots": 1})).await;
    answer.body["allocations"][0].clone()
}

/// Runs `slotkeeper recover` with unused addresses.
fn recover_from(from: &[&Path], into: &Path, although: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_slotkeeper"));
    command.args(["recover", "--yes", "--api-addr", "127.0.0.1:1", "--peer-addr", "127.0.0.1:2"]);
    for path in from {
        command.arg("--from").arg(path);
    }
    command.args(although).arg("--data-dir").arg(into).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_from_which_a_cluster_was_begun_starts_no_server_and_gives_out_no_token_twice() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/j"), "job", &json!({})).await;
    let left = cluster.leader().await;
    for number in 0..3 {
        cluster.kill(number);
    }
    let never_used = cluster.folder().join("never-used");
    std::fs::create_dir(&never_used).unwrap();
    let flag = ["--force-recovered"];
    for (epoch, although) in [(1, &flag[..0]), (2, &flag[..])] {
        let into = cluster.folder().join(format!("recovered-{epoch}"));
        let output = recover_from(&[cluster.data_dir(left), &never_used], &into, although);
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(said.contains(&format!("restore epoch   {epoch}\n")) && said.contains("empty "), "{said}");
        assert_eq!(said.contains("acknowledged by the new cluster"), epoch == 2, "{said}");
        cluster.start_server(left);
        let (status, said) = (cluster.wait_exit(left), cluster.log_tail(left));
        assert!(status == Some(75) && said.contains("a new cluster was begun"), "{status:?} {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_the_new_cluster_neither_another_one_is_begun_nor_does_the_old_one_come_back() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/old"), "old", &json!({})).await;
    let left = cluster.leader().await;
    for number in 0..3 {
        cluster.kill(number);
    }
    recover(&mut cluster, left).await;
    let mut caller = Caller::new(std::slice::from_ref(&cluster.addresses(left).0), 0);
    must(&mut caller, ("PUT", "/v1/jobs/new"), "new", &json!({})).await;

    let into = cluster.folder().join("recovered-again");
    let refused = |from: usize| {
        let output = recover_from(&[cluster.data_dir(from)], &into, &[]);
        assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let said = refused(left);
    assert!(said.contains("a new cluster was begun") && said.contains("--force-recovered"), "{said}");
    // The other directories have no record of the recovery, but the new server answers at a former member's
    // address.
    let said = refused(others(left)[0]);
    assert!(said.contains("a server of cluster") && said.contains("--force-running"), "{said}");
    assert!(!into.exists(), "a refused recovery left a directory");

    for number in others(left) {
        cluster.start_server(number);
    }
    for number in others(left) {
        let (status, said) = (cluster.wait_exit(number), cluster.log_tail(number));
        assert!(status == Some(75) && said.contains("was begun in place of this one"), "{status:?} {said}");
    }
    assert_eq!(caller.read("/v1/jobs/new", SETTLE).await.map(|answer| answer.status), Some(200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_was_a_mistake_is_taken_back_with_all_that_only_the_majority_had() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/before"), "before", &json!({})).await;
    let left = cluster.leader().await;
    cluster.kill(left);
    must(&mut caller, ("PUT", "/v1/jobs/after"), "after", &json!({})).await;
    // Simulates members that are unreachable until the recovered server runs.
    others(left).into_iter().for_each(|number| cluster.kill(number));
    recover(&mut cluster, left).await;
    others(left).into_iter().for_each(|number| cluster.start_server(number));
    for number in others(left) {
        let (status, said) = (cluster.wait_exit(number), cluster.log_tail(number));
        assert!(status == Some(75) && said.contains("keep this directory"), "{status:?} {said}");
    }

    assert_eq!(cluster.terminate(left), Some(0), "{}", cluster.log_tail(left));
    let steps = steps("A recovery was a mistake");
    let [remove_mark] = &steps[..] else { panic!("the runbook has other steps: {steps:?}") };
    let mut hands = Hands::new(&[]);
    for number in 0..3 {
        hands.fill("OLD_DIR", cluster.data_dir(number).display());
        hands.run(remove_mark);
        cluster.start_server(number);
    }
    cluster.wait_until_ready(SETTLE).await;
    for job in ["/v1/jobs/before", "/v1/jobs/after"] {
        assert_eq!(caller.read(job, SETTLE).await.map(|answer| answer.status), Some(200), "{job}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn while_a_former_member_can_be_reached_nothing_is_recovered() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    // Only a log with something in it can be recovered; what was acknowledged is in the leader's.
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/j"), "job", &json!({})).await;
    let left = cluster.leader().await;
    cluster.kill(left);
    let into = cluster.folder().join("recovered");
    let recover = |although: &[&str]| recover_from(&[cluster.data_dir(left)], &into, although);
    let output = recover(&[]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("still answers at") && said.contains("--force-running"), "{said}");
    assert!(said.contains("all others that still run find it there and end for good"), "{said}");
    assert!(!into.exists(), "a refused recovery left a directory");
    let output = recover(&["--force-running"]);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn while_a_quorum_is_left_it_is_to_be_started_and_not_replaced() {
    let _turn = turn().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &[]).await;
    for number in 0..3 {
        cluster.kill(number);
    }
    let into = cluster.folder().join("recovered");
    let refused = |from: &[usize]| {
        let from: Vec<&Path> = from.iter().map(|number| cluster.data_dir(*number)).collect();
        let output = recover_from(&from, &into, &[]);
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let said = refused(&[0, 1]);
    assert!(said.contains("2 of 3 voters are left") && said.contains("--force-quorum"), "{said}");
    assert!(!into.exists(), "a refused recovery left a directory");
    std::fs::create_dir(&into).unwrap();
    std::fs::write(into.join("notes"), "").unwrap();
    assert!(refused(&[0]).contains("not an empty directory"), "a directory with files must not be taken");
}

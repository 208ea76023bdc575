//! `status`, `members`, `transfer-leadership`, `backup`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use super::answers::{cluster, member_changed, overview, readiness};
use super::run::{one, run, run_alone, several};
use crate::scripted_server::{Reply, ScriptedServer};

const MEMBERS: [&str; 3] = [
    "NODE  ROLE     STATE        API     PEER    APPLIED  LAG  STATE HASH",
    "1     voter    leader       a:7400  a:7401  40       0    0123456789ab at 17",
    "2     learner  unreachable  b:7400  b:7401  -        -    -",
];

async fn status_server(leader_id: Option<u64>, ready: bool) -> ScriptedServer {
    several(vec![
        ("GET /v1/cluster", Reply::ok(cluster(leader_id))),
        ("GET /v1/overview", Reply::ok(overview())),
        ("GET /readyz", Reply::Json(if ready { 200 } else { 503 }, readiness(ready))),
    ])
    .await
}

#[tokio::test]
async fn status_shows_the_cluster_at_a_glance_and_ends_with_0_when_it_serves() {
    let server = status_server(Some(1), true).await;
    let mut expected = vec![
        "cluster   6f1c2d52-7d64-4f0e-8000-000000000000",
        "leader    1 at a:7400",
        "term      3",
        "revision  17",
        "",
    ];
    expected.extend(MEMBERS);
    expected.extend([
        "",
        "TASK MANAGERS  ACTIVE  LOST  SLOTS  FREE  ALLOCATED  JOBS  PENDING",
        "4              3       1     12     9     3          1     2",
    ]);
    run(&server, &["status"]).await.assert_status(0).assert_out(&expected).assert_err(&[]);
    let shown = run(&server, &["status", "--output", "json"]).await;
    shown.assert_status(0);
    assert_eq!(
        shown.json(),
        json!({"ready": readiness(true), "cluster": cluster(Some(1)), "overview": overview()})
    );
}

#[tokio::test]
async fn status_ends_with_3_without_a_leader_or_when_the_server_is_not_ready() {
    let server = status_server(None, true).await;
    let run_without = run(&server, &["status"]).await;
    run_without.assert_status(3).assert_err(&["error: the cluster has no leader"]);
    assert!(run_without.out.contains("leader    none"), "what is known is shown all the same");
    let server = status_server(Some(1), false).await;
    run(&server, &["status"])
        .await
        .assert_status(3)
        .assert_err(&["error: node 1 is not ready", "  caused by: no contact with a quorum"]);
    let server = ScriptedServer::start(|_| Reply::problem(503, "no_leader", true)).await;
    run(&server, &["status", "--timeout", "300ms"]).await.assert_status(3);
}

#[tokio::test]
async fn without_a_leader_what_one_server_knows_is_shown_and_called_that() {
    let leaderless = || {
        ScriptedServer::start(|asked| match (asked.line().as_str(), asked.query.as_str()) {
            ("GET /readyz", _) => Reply::Json(503, readiness(false)),
            ("GET /v1/cluster", "consistency=stale") => Reply::ok(cluster(None)),
            ("GET /v1/overview", "consistency=stale") => Reply::ok(overview()),
            _ => Reply::no_leader_for(100),
        })
    };
    let status = run(&leaderless().await, &["status", "--timeout", "300ms"]).await;
    status.assert_status(3);
    assert!(status.out.contains("leader    none") && status.out.contains(MEMBERS[2]), "{}", status.out);
    assert!(status.err.starts_with("status: there is no leader to ask"), "{}", status.err);
    assert!(status.err.contains("(no_leader)"), "{}", status.err);
    let restarted = ScriptedServer::start(|asked| match (asked.line().as_str(), asked.query.as_str()) {
        ("GET /readyz", _) => Reply::Json(503, readiness(false)),
        ("GET /v1/cluster", "consistency=stale") => Reply::ok(cluster(None)),
        _ => Reply::no_leader_for(100),
    });
    let restarted = restarted.await;
    let dead = "127.0.0.1:1";
    let servers = format!("{dead},{}", restarted.address());
    let status = run_alone(&["status", "--timeout", "300ms", "--servers", &servers]).await;
    status.assert_status(3);
    assert!(
        status.out.contains(MEMBERS[2]),
        "a server that does not know the state knows the members: {status:?}"
    );
    let newcomer = ScriptedServer::start(|asked| match asked.line().as_str() {
        "GET /readyz" => Reply::Json(503, readiness(false)),
        "GET /v1/cluster" => {
            Reply::ok(json!({"cluster_id": null, "leader_id": null, "term": 0, "members": []}))
        }
        _ => Reply::no_leader_for(100),
    });
    let servers = format!("{},{}", newcomer.await.address(), restarted.address());
    let members = run_alone(&["members", "list", "--timeout", "300ms", "--servers", &servers]).await;
    assert!(members.out.contains(MEMBERS[2]), "who knows nothing yet is not the one to show: {members:?}");
    let members = run(&leaderless().await, &["members", "list", "--timeout", "300ms"]).await;
    members.assert_status(3);
    assert!(members.out.contains(MEMBERS[2]) && members.err.contains("(no_leader)"), "{members:?}");
}

#[tokio::test]
async fn status_local_asks_only_the_server_itself() {
    let server = one("GET /readyz", Reply::ok(readiness(true))).await;
    run(&server, &["status", "--local"]).await.assert_status(0).assert_out(&[
        "node      1",
        "ready     yes",
        "leader    1",
        "revision  17",
    ]);
    let server = one("GET /readyz", Reply::Json(503, readiness(false))).await;
    run(&server, &["status", "--local"]).await.assert_status(3);
    assert_eq!(server.asked().len(), 1);
}

#[tokio::test]
async fn status_local_asks_the_first_of_several_servers_each_time() {
    let first = one("GET /readyz", Reply::ok(readiness(true))).await;
    let second = one("GET /readyz", Reply::Json(503, readiness(false))).await;
    let third = one("GET /readyz", Reply::Json(503, readiness(false))).await;
    let servers = [&first, &second, &third].map(|server| server.address().to_string()).join(",");
    for _ in 0..6 {
        run_alone(&["status", "--local", "--servers", &servers]).await.assert_status(0);
    }
    assert_eq!(first.asked().len(), 6);
}

#[tokio::test]
async fn members_are_listed_with_how_far_they_are() {
    let server = one("GET /v1/cluster", Reply::ok(cluster(Some(1)))).await;
    run(&server, &["members", "list"]).await.assert_status(0).assert_out(&MEMBERS);
    assert_eq!(run(&server, &["members", "list", "--output", "json"]).await.json(), cluster(Some(1)));
}

#[tokio::test]
async fn without_a_leader_the_members_are_shown_as_soon_as_the_status() {
    let server = ScriptedServer::start(|asked| match asked.query.as_str() {
        "consistency=stale" => Reply::ok(cluster(None)),
        _ => Reply::no_leader_for(1_000),
    })
    .await;
    run(&server, &["members", "list"]).await.assert_status(3).assert_out(&MEMBERS);
    // One attempt a second for three seconds, and one stale read.
    assert!(server.asked().len() <= 4, "{:?}", server.asked());
}

#[tokio::test]
async fn members_are_added_and_promoted() {
    for (args, line, role, sentence, body) in [
        (
            vec!["add", "--api-addr", "d:7400", "--peer-addr", "d:7401"],
            "POST /v1/cluster/members",
            json!("learner"),
            "node 4 at d:7400 is a learner",
            json!({"api_addr": "d:7400", "peer_addr": "d:7401"}),
        ),
        (
            vec!["promote", "4"],
            "POST /v1/cluster/members/4/promote",
            json!("voter"),
            "node 4 at d:7400 is a voter",
            json!({}),
        ),
        (
            vec!["promote", "4", "--replace", "2"],
            "POST /v1/cluster/members/4/promote",
            json!("voter"),
            "node 4 at d:7400 is a voter",
            json!({"replace": 2}),
        ),
    ] {
        let server = one(line, Reply::ok(member_changed(role))).await;
        let args: Vec<&str> = std::iter::once("members").chain(args).collect();
        run(&server, &args).await.assert_status(0).assert_out(&[]).assert_err(&[sentence]);
        assert_eq!(server.asked()[0].body, body);
    }
}

#[tokio::test]
async fn a_member_that_is_removed_is_called_removed_also_where_the_answer_is_lost() {
    let removal = |reply| {
        several(vec![
            ("GET /v1/cluster", Reply::ok(cluster(Some(1)))),
            ("DELETE /v1/cluster/members/2", reply),
        ])
    };
    let answer = json!({"node_id": 2, "api_addr": "b:7400", "peer_addr": "b:7401", "role": null});
    let args = ["members", "remove", "2", "--yes"];
    // A retry gets this answer if the first answer was lost.
    let found_removed = Reply::problem(404, "unknown_member", false);
    for reply in [Reply::ok(answer.clone()), found_removed] {
        let server = removal(reply).await;
        let sentence = "node 2 at b:7400 is no member any more";
        run(&server, &args).await.assert_status(0).assert_out(&[]).assert_err(&[sentence]);
        let as_json = run(&server, &[&args[..], &["--output", "json"]].concat()).await;
        assert_eq!(as_json.assert_status(0).assert_err(&[]).json(), answer);
    }
    let server = removal(Reply::problem(409, "membership_conflict", false)).await;
    run(&server, &args).await.assert_status(1);
}

#[tokio::test]
async fn removing_a_node_that_is_no_member_has_nothing_to_do() {
    let server = one("GET /v1/cluster", Reply::ok(cluster(Some(1)))).await;
    let args = ["members", "remove", "4", "--yes"];
    let sentence = "node 4 is no member; there is nothing to do";
    run(&server, &args).await.assert_status(0).assert_out(&[]).assert_err(&[sentence]);
    let as_json = run(&server, &[&args[..], &["--output", "json"]].concat()).await;
    as_json.assert_status(0).assert_err(&[]);
    assert_eq!(as_json.json(), json!({"node_id": 4, "role": null}));
}

#[tokio::test]
async fn all_questions_of_status_together_have_four_seconds() {
    // Each request alone fits in the timeout, but together they exceed it.
    let slowly = |reply| Reply::After(Duration::from_millis(1_100), Box::new(reply));
    let is_first = AtomicBool::new(true);
    let server = ScriptedServer::start(move |asked| {
        slowly(match asked.line().as_str() {
            _ if is_first.swap(false, Ordering::Relaxed) => Reply::problem(503, "no_leader", true),
            "GET /v1/cluster" => Reply::ok(cluster(Some(1))),
            "GET /v1/overview" => Reply::ok(overview()),
            _ => Reply::Json(200, readiness(true)),
        })
    })
    .await;
    let began = Instant::now();
    run(&server, &["status"]).await.assert_status(3);
    // The rest is for the start of the program on a busy machine.
    assert!(began.elapsed() < Duration::from_millis(5_500), "{:?}", began.elapsed());
}

#[tokio::test]
async fn leadership_is_handed_to_whom_the_option_names() {
    let answer = Reply::ok(json!({"leader_id": 2, "api_addr": "b:7400"}));
    let server = one("POST /v1/cluster/transfer-leadership", answer).await;
    run(&server, &["transfer-leadership", "--to", "2"])
        .await
        .assert_status(0)
        .assert_err(&["node 2 at b:7400 leads"]);
    run(&server, &["transfer-leadership"]).await.assert_status(0);
    assert_eq!((&server.asked()[0].body, &server.asked()[1].body), (&json!({"to": 2}), &json!({})));
}

#[tokio::test]
async fn status_says_when_the_upgrade_can_be_finalized() {
    for (level, release, notice) in [
        (json!(8), json!("0.8.0"), "every member supports 8: run `slotkeeper finalize-upgrade`."),
        (json!(7), json!("0.7.0"), "feature level 7: member 2 runs 0.7.0."),
        (json!(null), json!(null), "feature level 7: member 2 does not answer."),
    ] {
        let mut upgraded = cluster(Some(1));
        upgraded["feature_level"] = json!(7);
        upgraded["members"][0]["feature_level_max"] = json!(8);
        upgraded["members"][1]["feature_level_max"] = level;
        upgraded["members"][1]["release"] = release;
        let server = several(vec![
            ("GET /v1/cluster", Reply::ok(upgraded)),
            ("GET /v1/overview", Reply::ok(overview())),
            ("GET /readyz", Reply::ok(readiness(true))),
        ])
        .await;
        let shown = run(&server, &["status"]).await;
        assert!(shown.assert_status(0).out.contains(notice), "{}", shown.out);
    }
}

#[tokio::test]
async fn finalize_upgrade_says_whether_the_level_rose() {
    for (previous, said) in [
        (7, "the upgrade is finalized: feature level 7 is now 8"),
        (8, "the cluster is at feature level 8; there is nothing to finalize"),
    ] {
        let answer = json!({"feature_level": 8, "previous_feature_level": previous});
        let server = one("POST /v1/cluster/finalize-upgrade", Reply::ok(answer)).await;
        run(&server, &["finalize-upgrade"]).await.assert_status(0).assert_err(&[said]);
    }
}

#[tokio::test]
async fn finalize_upgrade_fails_while_the_leader_is_not_upgraded() {
    let mut mixed = cluster(Some(1));
    mixed["feature_level"] = json!(7);
    mixed["members"][0]["feature_level_max"] = json!(7);
    mixed["members"][0]["release"] = json!("0.7.0");
    mixed["members"][1]["feature_level_max"] = json!(8);
    let unchanged = Reply::ok(json!({"feature_level": 7, "previous_feature_level": 7}));
    let answers =
        vec![("POST /v1/cluster/finalize-upgrade", unchanged), ("GET /v1/cluster", Reply::ok(mixed))];

    run(&several(answers).await, &["finalize-upgrade"]).await.assert_status(1).assert_err(&[
        "error: the cluster stays at feature level 7: member 1 runs 0.7.0; upgrade every server first",
    ]);
}

/// A new cluster records its store a moment after its first election, which can be during a backup.
#[tokio::test]
async fn a_backup_counts_if_the_cluster_records_its_store_meanwhile() {
    let server = ScriptedServer::start(|asked| match asked.line().as_str() {
        "GET /v1/backup" => Reply::Bytes(include_bytes!("../../golden/directories/bdb4f87.backup")),
        "POST /v1/backup/confirm" if asked.body["with_store"] == true => {
            Reply::ok(json!({"confirmed_at": "2027-01-01T00:00:00.000Z"}))
        }
        _ => Reply::problem(400, "invalid_request", false),
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");

    run(&server, &["backup", file.to_str().unwrap()]).await.assert_status(0).assert_err(&[]);
    assert_eq!(server.count("POST /v1/backup/confirm"), 1);
}

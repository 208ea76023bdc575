//! Tests of the search for the leader.

use slotkeeper_api::headers::{FORWARDED_BY, LEADER, NODE};
use slotkeeper_testkit::wait::{DEADLINE, eventually};

use super::*;
use crate::access::saved::SavedCluster;

/// Node 3 leads.
async fn server(node: u64) -> ScriptedServer {
    ScriptedServer::start(move |asked| {
        let mut headers = vec![(LEADER, "3".to_owned())];
        if node == 3 || asked.path == "/livez" {
            headers.push((NODE, node.to_string()));
        } else {
            headers.extend([(NODE, "3".to_owned()), (FORWARDED_BY, node.to_string())]);
        }
        let body = if asked.path.ends_with("/servers") { json!({"servers": []}) } else { job() };
        Reply::WithHeaders(200, body, headers)
    })
    .await
}

#[tokio::test]
async fn no_call_goes_to_a_leader_that_is_out_of_reach() {
    let follower = server(1).await;
    let leader = ScriptedServer::start(|_| Reply::Hang).await;
    let client = Client::new(ClientOptions::new([follower.url(), leader.url()]), deps()).unwrap();

    client.job("j").await.unwrap();
    eventually("a probe", async || leader.count("GET /livez") > 0).await;
    for _ in 0..5 {
        client.job("j").await.unwrap();
    }
    assert_eq!(leader.count("GET /v1/jobs/j"), 0);
}

#[tokio::test]
async fn a_silent_server_that_has_never_named_itself_is_left_once_another_one_leads() {
    let silent = ScriptedServer::start(|_| Reply::Hang).await;
    let follower = server(1).await;
    let leader = server(3).await;
    let mut options = ClientOptions::new([silent.url(), follower.url(), leader.url()]);
    // As with a heartbeat, no time is left after a try that times out.
    options.try_timeout = options.deadline;

    Client::new(options, deps()).unwrap().job("j").await.unwrap();
    assert_eq!(silent.count("GET /v1/jobs/j"), 1);
}

#[tokio::test]
async fn a_watch_takes_a_newer_list_from_a_follower_while_the_leader_is_out_of_reach() {
    let list = |revision: u64| {
        let endpoint = json!({"allocation_id": uuid::Uuid::nil(), "host": "h", "port": revision});
        json!({"items": [endpoint], "revision": revision})
    };
    let follower = async |revision| {
        ScriptedServer::start(move |asked| match asked.query.contains("consistency=stale") {
            true => Reply::ok(list(revision)),
            false => Reply::Hang,
        })
        .await
    };
    let leader = ScriptedServer::start(|_| Reply::Hang).await;
    let (behind, current) = (follower(4).await, follower(6).await);
    let client = client(&[&leader, &behind, &current]).with_limits(DEADLINE, DEADLINE);

    let known = serde_json::from_value(list(5)).unwrap();
    let changed = tokio::time::timeout(DEADLINE, client.changed_endpoints("j", &known)).await;
    assert_eq!(changed.unwrap().unwrap().revision.0, 6);
}

#[tokio::test]
async fn the_next_command_of_a_context_starts_at_the_leader() {
    let servers = [server(1).await, server(2).await, server(3).await];
    let folder = tempfile::tempdir().unwrap();
    let saved = SavedCluster(folder.path().to_owned());
    std::fs::write(saved.token_file(), "").unwrap();

    let first = client(&servers.each_ref());
    eventually("a call to the leader", async || {
        first.job("j").await.unwrap();
        servers[2].count("GET /v1/jobs/j") > 0
    })
    .await;
    saved.follow_once(&first).await.unwrap();

    let next = client(&servers.each_ref());
    saved.start_at_preferred(&next);
    assert_eq!(next.preferred_address(), servers[2].url());
}

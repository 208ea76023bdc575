//! The feature level of a new cluster, and a cordon that outlives its TaskManager and the leader.

use serde_json::{Value, json};

use crate::cluster::SETTLE;
use crate::drill::{Drill, cluster_document, must};
use crate::http::Caller;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_is_at_the_newest_level_and_keeps_a_cordon_across_a_failover() {
    let mut drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    let mut caller = Caller::new(&drill.cluster.api_addrs(), (leader + 1) % 3);
    let cluster = cluster_document(&mut caller).await;
    assert_eq!(cluster["feature_level"], 8);
    let members = cluster["members"].as_array().unwrap();
    let reported = members.iter().find(|member| member["state"] == "leader").unwrap();
    assert_eq!(
        (&reported["release"], &reported["feature_level_max"]),
        (&json!(env!("CARGO_PKG_VERSION")), &json!(8))
    );
    let finalized =
        must(&mut caller, ("POST", "/v1/cluster/finalize-upgrade"), "finalize", &Value::Null).await;
    assert_eq!(finalized.body, json!({"feature_level": 8, "previous_feature_level": 8}));

    let register = |session| json!({"task_manager_id": "repaired", "session_id": session, "address": "repaired:1", "slots": 1});
    let path = "/v1/task-managers/repaired";
    must(&mut caller, ("POST", "/v1/task-managers"), "first", &register("first")).await;
    must(&mut caller, ("POST", &format!("{path}/cordon")), "cordon", &Value::Null).await;
    must(&mut caller, ("DELETE", path), "leave", &Value::Null).await;
    drill.cluster.kill(leader);
    let kept = caller.read("/v1/cordons", SETTLE).await.unwrap().body;
    assert_eq!(
        (&kept["items"][0]["task_manager_id"], &kept["items"][0]["state"]),
        (&json!("repaired"), &json!("cordoned"))
    );
    must(&mut caller, ("POST", "/v1/task-managers"), "second", &register("second")).await;
    assert_eq!(caller.read(path, SETTLE).await.unwrap().body["state"], "cordoned");
}

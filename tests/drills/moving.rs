//! The steps of "Moving servers": one server, and then all at once.

use std::path::Path;

use serde_json::json;

use super::runbook::{Hands, steps};
use super::secured::{PROGRAM, host};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::{must, turn, wait_for_member};
use crate::http::Caller;

/// Starts the directory of server `number` on the ports from `port` on.
fn start_at(cluster: &mut Cluster, number: usize, port: u16, step: &str) -> String {
    let (mut hands, api) = (Hands::new(&[]), format!("{}:{port}", host(cluster, number)));
    let peer = |number| format!("{}:{}", host(cluster, number), port + 1);
    hands.fill("DATA_DIR", cluster.data_dir(number).display());
    hands.fill("NEW_API", &api);
    hands.fill("ALL_NEW_PEERS", [0, 1, 2].map(peer).join(","));
    hands.fill("NEW_PEER", peer(number));
    let server = hands.start(step, cluster.log_file(number));
    cluster.adopt(number, server);
    api
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_moves_and_then_all_do() {
    let steps = steps("Moving servers");
    let [one, all] = &steps[..] else { panic!("the runbook has other steps: {steps:?}") };
    let _turn = turn().await;
    let mut cluster = Cluster::start(Path::new(PROGRAM), 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let written = must(&mut caller, ("PUT", "/v1/jobs/before"), "before", &json!({})).await.body;

    cluster.kill(2);
    start_at(&mut cluster, 2, 7500, &one.replace(" --moved", ""));
    assert_eq!(cluster.wait_exit(2), Some(2));
    assert!(cluster.log(2).contains("--moved"));
    let moved = start_at(&mut cluster, 2, 7500, one);
    assert_eq!(wait_for_member(&mut caller, &moved, "voter").await, 3);
    // The quorum needs the moved server now.
    cluster.kill(0);
    must(&mut Caller::new(&[moved], 0), ("PUT", "/v1/jobs/between"), "between", &json!({})).await;

    (1..3).for_each(|number| cluster.kill(number));
    let moved: Vec<_> = (0..3).map(|number| start_at(&mut cluster, number, 7600, all)).collect();
    let mut caller = Caller::new(&moved, 0);
    for (api, id) in moved.iter().zip(1..) {
        assert_eq!(wait_for_member(&mut caller, api, "voter").await, id);
    }
    for api in &moved {
        must(&mut Caller::new(std::slice::from_ref(api), 0), ("PUT", "/v1/jobs/after"), "after", &json!({}))
            .await;
    }
    (0..3).for_each(|number| assert_eq!(cluster.terminate(number), Some(0)));
    for number in 0..3 {
        start_at(&mut cluster, number, 7600, &one.replace(" --moved", ""));
    }
    assert_eq!(caller.read("/v1/jobs/before", SETTLE).await.unwrap().body, written);
    assert_eq!(caller.read("/v1/jobs/between", SETTLE).await.unwrap().status, 200);
}

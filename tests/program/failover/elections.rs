//! An election and its records across the death of the cluster's leader, through the command line.

use std::path::Path;

use serde_json::{Value, json};
use slotkeeper_testkit::process::slotkeeper;

use crate::cluster::Cluster;
use crate::drill::turn;

/// The exit status and the JSON output of `slotkeeper elections WORDS`.
fn elections(cluster: &Cluster, words: &str) -> (i32, Value) {
    let output = slotkeeper(&[])
        .args([
            "--servers",
            &cluster.api_addrs().join(","),
            "--output",
            "json",
            "--timeout",
            "2m",
            "--yes",
            "elections",
        ])
        .args(words.split(' '))
        .output()
        .unwrap();
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holder_keeps_its_term_and_records_when_the_clusters_leader_dies() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_slotkeeper")), 3, &[]).await;
    let (status, won) = elections(&cluster, "campaign flink --candidate a --lease 10m");
    let term = &won["term"];
    assert_eq!((status, &won["leader"]), (0, &json!("a")));
    assert_eq!(
        elections(&cluster, &format!("records put flink address a:1 --term {term} --if-version 0")).0,
        0
    );

    let leader = cluster.leader().await;
    cluster.kill(leader);
    let (status, lost) = elections(&cluster, "campaign flink --candidate b");
    assert_eq!((status, &lost["leader"], &lost["term"]), (1, &json!("a"), term));
    assert_eq!(elections(&cluster, "campaign flink --candidate a --lease 10m").1["term"], *term);
    assert_eq!(elections(&cluster, "records get flink address").1["value"], "a:1");

    assert_eq!(elections(&cluster, &format!("resign flink --term {term}")).0, 0);
    assert_eq!(elections(&cluster, "campaign flink --candidate b --lease 100ms").0, 0);
    let (status, next) = elections(&cluster, "campaign flink --candidate c --lease 10m --wait 60s");
    assert_eq!((status, &elections(&cluster, "get flink").1["leader"]), (0, &json!("c")));
    assert_eq!(elections(&cluster, &format!("records delete flink address --term {term}")).0, 1);
    let listed = elections(&cluster, "records list flink --prefix add").1;
    assert_eq!(listed, json!([{"key": "address", "value": "a:1", "version": 1}]));
    assert_eq!(elections(&cluster, &format!("records delete flink address --term {}", next["term"])).0, 0);
    assert_eq!(elections(&cluster, "list").1[0]["name"], "flink");
    assert_eq!(elections(&cluster, "delete flink").0, 0);
    assert_eq!(elections(&cluster, "list").1, json!([]));
}

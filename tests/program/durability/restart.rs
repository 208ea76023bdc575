//! Tests of what a restarted server exposes before it has replayed its own log.

use serde_json::json;
use slotkeeper_testkit::program;
use slotkeeper_testkit::wait::Polling;

use crate::cluster::Cluster;
use crate::drill::{must, turn};
use crate::http::{Answer, Call, Caller};

async fn once(cluster: &Cluster, number: usize, path: &str) -> Option<Answer> {
    let caller = Caller::new(&cluster.api_addrs(), 0);
    let call = Call { method: "GET", path, key: None, body: None };
    caller.once(&cluster.servers[number].api_addr, &call).await
}

async fn until(cluster: &Cluster, number: usize, path: &str, status: u16) -> Answer {
    let mut polling = Polling::begin();
    loop {
        let answer = once(cluster, number, path).await;
        if let Some(answer) = answer.as_ref().filter(|answer| answer.status == status) {
            return answer.clone();
        }
        polling.pause(|| format!("the last answer was {answer:?}\n{}", cluster.all_logs())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_server_shows_nothing_older_than_what_it_had_shown() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(program::path(), 3, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let revision = must(&mut caller, ("PUT", "/v1/jobs/job"), "job", &json!({})).await.revision.unwrap();
    let stale = "/v1/jobs/job?consistency=stale";
    let shown = until(&cluster, 1, &format!("{stale}&min_revision={revision}"), 200).await;
    (0..3).for_each(|number| cluster.kill(number));

    cluster.start_server(1);
    // The stale cluster status is available as soon as the data directory is open.
    until(&cluster, 1, "/v1/cluster?consistency=stale", 200).await;
    let alone = once(&cluster, 1, stale).await.unwrap();
    // It can serve alone only if its last commit index had reached the disk.
    if alone.status == 200 {
        assert!(alone.revision >= shown.revision, "{:?} after {:?}", alone.revision, shown.revision);
        assert_eq!(alone.body, shown.body);
    } else {
        assert_eq!((alone.status, alone.code()), (503, "no_leader"), "{}", alone.body);
    }

    cluster.start_server(2);
    let again = until(&cluster, 1, stale, 200).await;
    assert!(again.revision >= shown.revision, "{:?} after {:?}", again.revision, shown.revision);
    assert_eq!(again.body, shown.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_not_see_whether_its_journal_lost_its_end_does_not_start() {
    let mut cluster = Cluster::start(program::path(), 1, &[]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/job"), "job", &json!({})).await;
    cluster.kill(0);
    let path = cluster.data_dir(0).join("journal-end");
    let content = std::fs::read(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    cluster.start_server(0);
    assert_eq!(cluster.wait_exit(0), Some(75), "{}", cluster.log(0));
    assert!(cluster.log(0).contains("the end of the journal is unknown"), "{}", cluster.log(0));

    std::fs::write(&path, content).unwrap();
    cluster.start_server(0);
    until(&cluster, 0, "/v1/jobs/job", 200).await;
}

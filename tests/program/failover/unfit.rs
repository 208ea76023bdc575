//! A leader that is alive but cannot serve, and the way of clients to the leader. A relay before each API
//! stands for a firewall, and a link to the store for a mount.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use rustix::process::Signal;
use serde_json::{Value, json};
use slotkeeper::api::jobs::PutJob;
use slotkeeper::client::{Client, ClientDeps, ClientOptions};
use slotkeeper_testkit::cluster::{Cluster, SETTLE, free_host};
use slotkeeper_testkit::drill::must;
use slotkeeper_testkit::http::{Call, Caller};
use slotkeeper_testkit::program;
use slotkeeper_testkit::wait::{eventually, until_some};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const TRANSFER: (&str, &str) = ("POST", "/v1/cluster/transfer-leadership");

/// Server `number` is node `number + 1`. The test itself bypasses the relays.
struct Site {
    cluster: Cluster,
    advertised: Vec<String>,
    relays: Vec<JoinHandle<()>>,
}

/// Aborting the task refuses new connections, and lets the established ones pass.
async fn relay(from: &str, to: String) -> JoinHandle<()> {
    let listener = TcpListener::bind(from).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            if let Ok(mut far) = TcpStream::connect(&to).await {
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            }
        }
    })
}

fn metrics(address: &str) -> String {
    crate::server::waiting::get(address, "/metrics").unwrap()
}

impl Site {
    async fn start() -> Self {
        let host = free_host();
        let advertised = (1..=3).map(|last| format!("{host}{last}:7400")).collect();
        let mut site = Self { cluster: Cluster::empty(program::path(), &[]), advertised, relays: Vec::new() };
        fs::create_dir(site.cluster.folder().join("store")).unwrap();

        let peers = site.cluster.initial_cluster(3);
        for number in 0..3 {
            let mount = site.mount(number).display().to_string();
            std::os::unix::fs::symlink("store", &mount).unwrap();
            let address = &site.advertised[number];
            site.cluster.add(&[
                "--initial-cluster",
                &peers,
                "--advertise-api-addr",
                address,
                "--store",
                &mount,
            ]);
            site.relays.push(relay(address, site.cluster.addresses(number).0).await);
        }
        site.cluster.wait_until_ready(SETTLE).await;
        site
    }

    fn mount(&self, number: usize) -> PathBuf {
        self.cluster.folder().join(format!("mount-{number}"))
    }

    fn caller(&self, number: usize) -> Caller {
        Caller::new(&[self.cluster.addresses(number).0], 0)
    }

    async fn get(&self, number: usize, path: &str) -> Value {
        let call = Call { method: "GET", path, key: None, body: None };
        let answer = self.caller(number).once(&self.cluster.addresses(number).0, &call).await;
        answer.map(|answer| answer.body).unwrap_or_default()
    }

    async fn leader_seen_by(&self, number: usize) -> usize {
        let id =
            until_some("a leader", async || self.get(number, "/readyz").await["leader_id"].as_u64()).await;
        id as usize - 1
    }

    async fn wait_for_handover(&self, unfit: usize, cause: &str) {
        let other = (unfit + 1) % 3;
        let name = format!("node {} at {} is unfit to lead: {cause}", unfit + 1, self.advertised[unfit]);
        eventually("a successor", async || self.leader_seen_by(other).await != unfit).await;
        eventually(&name, async || {
            self.get(other, "/v1/overview").await["alarms"].to_string().contains(&name)
        })
        .await;
        must(&mut self.caller(other), ("PUT", "/v1/jobs/after"), "after", &json!({})).await;
    }

    /// How many requests the servers have forwarded.
    fn forwarded(&self) -> u64 {
        let mut count = 0;
        for address in self.cluster.api_addrs() {
            let text = metrics(&address);
            let value = text.lines().find_map(|line| line.strip_prefix("slotkeeper_http_forwarded_total "));
            count += value.unwrap().parse::<u64>().unwrap();
        }
        count
    }
}

/// After cockroachdb/cockroach#84289.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_api_refuses_new_connections_hands_over_and_is_named_until_it_recovers() {
    let site = Site::start().await;
    let unfit = site.leader_seen_by(0).await;
    site.relays[unfit].abort();
    site.wait_for_handover(unfit, "a majority of the servers cannot reach its API port").await;

    // An operator may still name it, and it hands over again.
    must(&mut site.caller((unfit + 1) % 3), TRANSFER, "back", &json!({"to": unfit + 1})).await;
    site.wait_for_handover(unfit, "").await;

    relay(&site.advertised[unfit], site.cluster.addresses(unfit).0).await;
    eventually("no alarm", async || site.get(unfit, "/v1/overview").await["alarms"] == json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_its_mount_hands_over() {
    let site = Site::start().await;
    eventually("the store is recorded", async || site.get(0, "/v1/store").await["kind"] == "folder").await;
    let unfit = site.leader_seen_by(0).await;
    fs::remove_file(site.mount(unfit)).unwrap();

    site.wait_for_handover(unfit, "it cannot use the store").await;
    eventually("a store", async || site.get(unfit, "/v1/store").await["available"] == true).await;
}

/// After etcd-io/etcd#6114.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_cannot_reach_the_leader_is_not_ready_and_still_transfers_leadership() {
    let site = Site::start().await;
    site.relays.iter().for_each(JoinHandle::abort);

    let follower = until_some("a follower that is not ready", async || {
        let leader = site.leader_seen_by(0).await;
        let follower = (leader + 1) % 3;
        let readiness = site.get(follower, "/readyz").await;
        let alarms = site.get(leader, "/v1/overview").await["alarms"].to_string();
        let says_why = readiness["reasons"].to_string().contains("cannot reach the API of the leader");
        (readiness["ready"] == false && says_why && alarms.contains("leader_unreachable")).then_some(follower)
    })
    .await;

    let answer = must(&mut site.caller(follower), TRANSFER, "relayed", &json!({"to": follower + 1})).await;
    assert_eq!(answer.body["leader_id"], follower + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_moves_to_the_leader_and_leaves_it_when_it_freezes() {
    let site = Site::start().await;
    let follower = (site.leader_seen_by(0).await + 1) % 3;
    let mut options = ClientOptions::new(site.cluster.api_addrs());
    // An attempt that waits for its timeout fails the call.
    options.deadline = SETTLE;
    options.try_timeout = SETTLE;
    let client = Client::new(options, ClientDeps::new(Instant::now, move || follower as u64)).unwrap();

    eventually("a call without a hop", async || {
        let before = site.forwarded();
        client.settings().await.unwrap();
        site.forwarded() == before
    })
    .await;

    site.cluster.signal(site.leader_seen_by(0).await, Signal::STOP);
    client.put_job("after", &PutJob::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_age_of_a_backup_outlives_the_leader_that_gave_it() {
    let mut cluster = Cluster::start(program::path(), 3, &[]).await;
    let file = cluster.folder().join("backup").display().to_string();
    let ended =
        program::run(cluster.folder(), &["--servers", &cluster.api_addrs().join(","), "backup", &file]);
    assert_eq!(ended.status, Some(0), "{}", ended.said);
    assert!(!ended.said.contains("has not noted it"), "{}", ended.said);

    cluster.kill(cluster.leader().await);
    for address in cluster.api_addrs() {
        eventually("the age", async || metrics(&address).contains("\nslotkeeper_backup_age_seconds ")).await;
    }
}

//! Many callers of one `Client`, behind a proxy that counts their connections.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use slotkeeper::api::allocations::SlotRequest;
use slotkeeper::api::jobs::PutJob;
use slotkeeper::client::{Client, ClientDeps, ClientOptions};
use slotkeeper_http::HttpOptions;
use slotkeeper_testkit::tap::Tap;
use slotkeeper_testkit::wait::{DEADLINE, eventually};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::cluster::Cluster;

const PATIENCE: Duration = Duration::from_secs(60);

/// One token for each connection. Cancelling it leaves the connection open and silent.
type Opened = Arc<Mutex<Vec<CancellationToken>>>;

async fn behind_proxy(server: SocketAddr) -> (Client, Opened) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = ClientOptions::new([listener.local_addr().unwrap().to_string()]);
    options.connect_timeout = PATIENCE;
    let client = Client::new(options, ClientDeps::new(Instant::now, rand::random)).unwrap();

    let opened = Opened::default();
    let noted = Arc::clone(&opened);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let silence = CancellationToken::new();
            noted.lock().unwrap().push(silence.clone());
            tokio::spawn(async move {
                let mut far = TcpStream::connect(server).await.unwrap();
                let copying = tokio::io::copy_bidirectional(&mut near, &mut far);
                if silence.run_until_cancelled(copying).await.is_none() {
                    std::future::pending::<()>().await;
                }
            });
        }
    });
    (client.with_limits(PATIENCE, PATIENCE), opened)
}

async fn write_at_once(client: &Client, callers: usize) {
    let put = PutJob::default();
    try_join_all((0..callers).map(|_| client.put_job("j", &put))).await.unwrap();
}

#[tokio::test]
async fn many_callers_open_few_connections() {
    let cluster = Cluster::single().await;
    let (client, opened) = behind_proxy(cluster.address(0)).await;

    write_at_once(&client, 256).await;
    let count = opened.lock().unwrap().len();
    assert!(count <= 16, "{count} connections");
}

#[tokio::test]
async fn retries_leave_a_shared_connection_to_a_follower_that_has_become_silent() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let (client, opened) = behind_proxy(cluster.address(1)).await;
    write_at_once(&client, 24).await;

    opened.lock().unwrap().iter().for_each(CancellationToken::cancel);
    write_at_once(&client.with_limits(PATIENCE, Duration::from_secs(1)), 24).await;
}

/// No attempt times out within a test.
async fn tapped(cluster: &Cluster, server: usize) -> (Client, Arc<Tap>) {
    cluster.api(0).register("tm", 100).await;
    cluster.api(0).job("j").await;
    let tap = Arc::new(Tap::default());
    let options = ClientOptions::new([tap.before(cluster.address(server).to_string()).await]);
    let client = Client::new(options, ClientDeps::new(Instant::now, rand::random)).unwrap();
    (client.with_limits(DEADLINE * 10, DEADLINE * 10), tap)
}

/// Checks that each caller gets its own answer, and that no slot is left.
async fn allocate_and_release(client: &Client) {
    let callers = (0..24).map(async |caller| {
        let slots = caller % 3 + 1;
        let granted = client.request_slots("j", &SlotRequest::new(slots)).await.unwrap().allocations;
        assert_eq!(granted.len(), slots as usize);
        for slot in granted {
            client.release_one("j", &slot.allocation_id.to_string()).await.unwrap();
        }
    });
    tokio::time::timeout(DEADLINE, futures::future::join_all(callers)).await.unwrap();
    assert_eq!(client.job("j").await.unwrap().slots_allocated, 0);
}

#[tokio::test]
async fn a_pipeline_that_breaks_or_stalls_repeats_no_effect_and_blocks_no_caller() {
    let cluster = Cluster::single().await;
    let (client, tap) = tapped(&cluster, 0).await;

    for fault in [&tap.breaks, &tap.stalls] {
        fault.store(true, Ordering::SeqCst);
        eventually("the fault has hit a pipeline", async || {
            allocate_and_release(&client).await;
            !fault.load(Ordering::SeqCst)
        })
        .await;
    }
}

#[tokio::test]
async fn only_a_leader_gets_pipelined_requests() {
    let cluster = Cluster::start(2, HttpOptions::default()).await;
    let (client, tap) = tapped(&cluster, 1).await;
    allocate_and_release(&client).await;
    assert_eq!(tap.pipelined.load(Ordering::SeqCst), 0);

    cluster.elect(Some(1)).await;
    eventually("the client pipelines", async || {
        allocate_and_release(&client).await;
        tap.pipelined.load(Ordering::SeqCst) > 0
    })
    .await;

    cluster.elect(Some(0)).await;
    allocate_and_release(&client).await;
}

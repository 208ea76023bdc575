//! Tests that reading the cluster status does not block other requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};

use futures::future::join_all;
use serde_json::json;
use slotkeeper_http::HttpOptions;
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::wait::{DEADLINE, eventually};

use super::cluster::Cluster;

const TASK_MANAGERS: usize = 400;
/// The number of reading clients, and of writing clients. Each sends one request at a time.
const CLIENTS: usize = 4;
const BEATING: usize = 100;

/// Each request locks the state, the leases or both. The timeout runs outside the runtime, whose threads may
/// all deadlock.
#[test]
fn lists_heartbeats_and_rounds_never_wait_for_each_other_for_ever() {
    let (answered, answers) = mpsc::channel();
    let clients = std::thread::spawn(move || {
        tokio::runtime::Runtime::new().unwrap().block_on(look_beat_and_write(answered));
    });

    // The deadline holds for each answer, because a busy machine is slow without any deadlock.
    let end = std::iter::repeat_with(|| answers.recv_timeout(DEADLINE)).find_map(Result::err);
    assert_eq!(end, Some(RecvTimeoutError::Disconnected), "they wait for each other");
    clients.join().unwrap();
}

async fn look_beat_and_write(answered: mpsc::Sender<()>) {
    // All clients share one thread, so on a busy machine one may connect long before it sends its request.
    let options = HttpOptions { header_timeout: DEADLINE, body_timeout: DEADLINE, ..HttpOptions::default() };
    let cluster = Cluster::start(1, options).await;
    let api = cluster.api(0);
    // A busy machine must not lose the TaskManagers.
    api.patch("/v1/settings", json!({"heartbeat_timeout": "5m"})).await.expect(200);
    let (mut epochs, is_over) = (Vec::new(), AtomicBool::new(false));
    for number in 0..TASK_MANAGERS {
        epochs.push(api.register(&format!("tm-{number}"), 1).await);
    }
    let first_session = cluster.replica(0).read().session();

    let lists = join_all((0..CLIENTS).map(async |_| {
        while !is_over.load(Ordering::Relaxed) {
            let list = api.get("/v1/task-managers?limit=1000").await.expect(200).json();
            assert_eq!(list["items"].as_array().map(Vec::len), Some(TASK_MANAGERS));
        }
    }));
    let heartbeats = join_all((0..BEATING).map(async |client| {
        for request in 0..by_tier(4, 40) {
            let number = (client + request * BEATING) % TASK_MANAGERS;
            let beat = json!({"epoch": epochs[number], "generation": 0});
            let answer = api.post(&format!("/v1/task-managers/tm-{number}/heartbeat"), beat).await;
            // A leader that gets no processor for a while ends its session, and refuses what was waiting.
            if answer.status == 503 {
                let is_restarted = async || cluster.replica(0).read().session() != first_session;
                eventually("a new session explains the refusal", is_restarted).await;
            } else {
                answer.expect(200);
            }
            answered.send(()).unwrap();
        }
    }));
    let rounds = join_all((0..CLIENTS).map(async |client| {
        for priority in 0.. {
            if is_over.load(Ordering::Relaxed) {
                break;
            }
            api.put(&format!("/v1/jobs/job-{client}"), json!({"priority": priority % 9})).await;
        }
    }));
    let beating = async {
        heartbeats.await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(lists, beating, rounds);
}

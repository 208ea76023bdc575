//! The provider `process`, with real processes.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};

use futures::future::join_all;
use serde_json::json;
use slotkeeper::provider::{InstanceState, WorkerSpec};

use super::bench::{Bench, assert_mentions, until};

fn bench() -> Bench {
    Bench::new(
        "process",
        |folder, script| json!({"command": ["sh", script], "work_dir": folder.join("state")}),
    )
}

super::contract::suite!((bench(), ()));

/// A worker that first runs `commands`.
fn worker_with(bench: &Bench, commands: &str) -> WorkerSpec {
    let mut worker = bench.worker(1);
    worker.env.insert("BEFORE".to_owned(), commands.to_owned());
    worker
}

fn process_state(pid: &str) -> Option<char> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

/// The test runs itself as the server, which starts workers until it is killed.
#[tokio::test]
async fn a_server_killed_while_it_starts_workers_leaves_one_process_for_each_id() {
    const WORKERS: usize = 8;
    let start_all = async |bench: &Bench| {
        let (provider, workers) = (bench.provider(), Vec::from_iter((0..WORKERS).map(|n| bench.worker(n))));
        let starts = workers.iter().map(|worker| provider.start(&bench.cluster, worker));
        join_all(starts).await.into_iter().for_each(Result::unwrap);
    };
    if let Ok(text) = std::env::var("SLOTKEEPER_KILLED_SERVER") {
        let mut bench = bench();
        (bench.keys, bench.cluster) = serde_json::from_str(&text).unwrap();
        fs::remove_dir_all(bench.path("")).unwrap();
        return start_all(&bench).await;
    }
    for files_before_kill in (1..=2 * WORKERS).step_by(2) {
        let mut bench = bench();
        bench.keys["env"] = json!({"BEFORE": "TEXT=${SLOTKEEPER_KILLED_SERVER:-no variable of the server}"});
        let mut server = Command::new(std::env::current_exe().unwrap())
            .arg("a_server_killed_while_it_starts_workers")
            .env("SLOTKEEPER_KILLED_SERVER", json!([bench.keys, bench.cluster]).to_string())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let files = || fs::read_dir(bench.path("state").join(&bench.cluster)).map_or(0, Iterator::count);
        while files() < files_before_kill && server.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(files() >= files_before_kill);

        start_all(&bench).await;
        let events = async || Vec::from_iter((0..WORKERS).map(|n| bench.events(&bench.worker(n))));
        until(&events, |all| all.iter().all(|events| !events.is_empty())).await;
        assert_eq!(Vec::from_iter(bench.list().await.into_values()), vec![InstanceState::Alive; WORKERS]);
        bench.stop_all().await;
        assert_eq!(events().await, [["started with no variable of the server", "stopped"]; WORKERS]);
        assert_eq!(files(), 0);
    }
}

#[tokio::test]
async fn a_worker_has_an_address_and_a_work_directory_that_stop_removes() {
    let mut bench = bench();
    let worker = worker_with(&bench, r#"TEXT="$SLOTKEEPER_ADDRESS $SLOTKEEPER_WORK_DIR""#);
    let work = bench.path("state").join(&bench.cluster).join(&worker.worker_id).join("work");
    assert_eq!(bench.run(&worker).await, format!("started with 127.0.0.1 {}", work.display()));
    fs::write(work.join("file"), "").unwrap();
    bench.stop_all().await;
    assert!(!work.exists());

    fs::remove_file(bench.path(&worker.worker_id)).unwrap();
    bench.keys["env"] = json!({"SLOTKEEPER_ADDRESS": "worker.example"});
    assert_mentions(bench.run(&worker).await, &["with worker.example "]);
    bench.stop_all().await;
}

#[tokio::test]
async fn stop_kills_a_worker_and_its_child_that_ignore_sigterm_and_leaves_no_zombie() {
    let bench = bench();
    let event = bench.run(&worker_with(&bench, r#"trap '' TERM; sleep 120 & TEXT="$$ $!""#)).await;
    let pids: Vec<_> = event.split(' ').skip(2).collect();
    assert!(pids.iter().all(|pid| process_state(pid).is_some()));
    bench.stop_all().await;
    until(async || process_state(pids[0]), Option::is_none).await;
    // Process 1 reaps this one.
    until(async || process_state(pids[1]), |state| matches!(state, None | Some('Z'))).await;
}

#[tokio::test]
async fn a_process_that_has_the_id_of_an_ended_worker_is_not_signalled() {
    let bench = bench();
    let worker = worker_with(&bench, "TEXT=$$");
    let event = bench.run(&worker).await;
    let folder = bench.path("state").join(&bench.cluster);
    let record = fs::read_to_string(folder.join(format!("{}.process", worker.worker_id))).unwrap();
    let (boot, stat) = record.split_once('\n').unwrap();
    // Records of two earlier workers with the same process id: one started earlier, one before a restart.
    let mut fields: Vec<_> = stat.rsplit(' ').collect();
    let start_time = fields.len() - 22;
    fields[start_time] = "1";
    fields.reverse();
    fs::write(folder.join("earlier.process"), format!("{boot}\n{}", fields.join(" "))).unwrap();
    fs::write(folder.join("rebooted.process"), format!("another boot\n{stat}")).unwrap();

    for (id, cause) in [("earlier", "the process has ended"), ("rebooted", "the machine has restarted")] {
        assert_eq!(bench.list().await[id], InstanceState::Failed(cause.to_owned()));
        bench.provider().stop(&bench.cluster, id).await.unwrap();
    }
    assert_eq!(bench.list().await, BTreeMap::from([(worker.worker_id.clone(), InstanceState::Alive)]));
    assert_eq!(bench.events(&worker), [event]);
    bench.stop_all().await;
}

#[tokio::test]
async fn the_cause_has_the_signal_and_only_the_end_of_a_long_stderr() {
    let bench = bench();
    let worker = worker_with(&bench, "seq 10000 >&2; kill -9 $$");
    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    let cause = bench.failure(&worker).await;
    assert_mentions(&cause, &["SIGKILL", "9999 10000"]);
    assert!(cause.len() < 1000);
}

#[tokio::test]
async fn a_missing_program_fails_the_start_and_leaves_nothing() {
    let mut bench = bench();
    bench.keys["command"] = json!([bench.path("missing")]);
    let error = bench.provider().start(&bench.cluster, &bench.worker(1)).await.unwrap_err();
    assert_mentions(error, &["missing cannot be started", "No such file"]);
    assert_eq!(fs::read_dir(bench.path("state").join(&bench.cluster)).unwrap().count(), 0);
}

#[tokio::test]
async fn other_users_pass_through_the_folders_and_read_no_file() {
    let bench = bench();
    let worker = bench.worker(0);
    bench.provider().start(&bench.cluster, &worker).await.unwrap();

    let folder = bench.path("state").join(&bench.cluster).join(&worker.worker_id);
    let paths =
        [folder.join(".."), folder.join("work"), folder.join("stderr"), folder.with_extension("process")];
    let of_others = paths.map(|path| std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o007);
    bench.provider().stop(&bench.cluster, &worker.worker_id).await.unwrap();
    assert_eq!(of_others, [1, 1, 0, 0]);
}

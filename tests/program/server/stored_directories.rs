//! Golden data directories: what a release stored opens whole, with its idempotency keys and fencing tokens.
//!
//! `tests/golden/directories/store` writes the archives and a backup, once for each release. The files
//! `hashes*.txt` have the chain hash and the state hash of each, and both again after a raise to level 7.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use slotkeeper_raft::replica::{Replica, seal};
use slotkeeper_raft::{RandomSource, read_directory};
use slotkeeper_state::FeatureLevel;
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::support::{hashes, raise_record};
use slotkeeper_testkit::wait::{DEADLINE, until};

use super::waiting::{free_addresses, get};

/// Members that describe the moment or the answering build, not the stored state.
const NOT_STORED: [&str; 4] = ["last_heartbeat_ago_ms", "resource_seconds", "defaults", "ranges"];
/// Up to release 0.7, a launch repeated these variables of its `task`, which is compared.
const REPEATED_FROM_TASK: [&str; 3] =
    ["SLOTKEEPER_ATTEMPT", "SLOTKEEPER_TASK_COUNT", "SLOTKEEPER_TASK_INDEX"];
/// The addresses that the stored server advertised.
const NAMES: [&str; 4] =
    ["--advertise-api-addr", "stored.invalid:1", "--advertise-peer-addr", "stored.invalid:2"];
const UNKNOWN_ALLOCATION: &str = r#"{"allocation_ids": ["00000000-0000-0000-0000-000000000001"]}"#;

/// A write that the release answered.
#[derive(Deserialize)]
struct StoredWrite {
    key: String,
    method: String,
    path: String,
    body: String,
    answer: Value,
}

/// A server of this build on an unpacked archive.
struct Stored {
    running: Running,
    api: String,
    peer: String,
    folder: tempfile::TempDir,
}

fn golden(name: &str) -> String {
    format!("{}/tests/golden/directories/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn unpacked(name: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let unzipped = flate2::read::GzDecoder::new(File::open(golden(&format!("{name}.tar.gz"))).unwrap());
    tar::Archive::new(unzipped).unpack(folder.path()).unwrap();
    folder
}

/// An outage postpones time limits and a batch's retention, but no token's end.
fn deadlines(path: &str) -> &'static [&'static str] {
    if path.ends_with("/batch") { &["expires_at"] } else { &["revoke_at"] }
}

impl Stored {
    fn open(name: &str) -> Self {
        let folder = unpacked(name);
        let [api, peer] = free_addresses();
        Self { running: start(&folder.path().join("data"), &api, &peer), api, peer, folder }
    }

    fn kill_and_restart(self) -> Self {
        drop(self.running);
        Self { running: start(&self.folder.path().join("data"), &self.api, &self.peer), ..self }
    }

    fn file<T: DeserializeOwned>(&self, name: &str) -> T {
        serde_json::from_reader(File::open(self.folder.path().join(name)).unwrap()).unwrap()
    }

    /// The head and the body of an answer, which must be a success.
    fn ask(&self, method: &str, path: &str, headers: &str, body: &str) -> (String, Value) {
        let mut stream = TcpStream::connect(&self.api).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 20"), "{method} {path}: {answer}");
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_owned(), serde_json::from_str(body).unwrap())
    }

    fn read(&self, path: &str) -> Value {
        self.ask("GET", path, "", "").1
    }

    fn await_snapshot(&self) {
        let snapshots = || self.running.said().matches("snapshot saved").count();
        let before = snapshots();
        until("the server saves a snapshot", || {
            // A record that changes nothing.
            self.ask("POST", "/v1/jobs/asks/release", "", UNKNOWN_ALLOCATION);
            snapshots() > before
        });
    }

    fn assert_state_is_whole(&self) {
        for (path, mut stored) in self.file::<Map<String, Value>>("reads.json") {
            // A restart adds records to the log.
            stored.as_object_mut().unwrap().remove("revision");
            // Release 0.7 served the client secret of single sign-on.
            if let Some(secret) = stored.pointer_mut("/settings/client_secret") {
                *secret = "<hidden>".into();
            }
            let mut answer = self.read(&path);
            // Until release 0.6, the free slots included those that no request can get.
            if path == "/v1/overview" && stored.get("slots_unavailable").is_none() {
                count_unavailable_slots_as_free(&mut answer);
            }
            // Until release 0.7, those of each TaskManager did.
            if path == "/v1/task-managers" && stored["items"][0].get("slots_unavailable").is_none() {
                answer["items"].as_array_mut().unwrap().iter_mut().for_each(count_unavailable_slots_as_free);
            }
            assert!(has_all(&answer, &stored, deadlines(&path)), "{path}:\n{answer}\nin place of\n{stored}");
        }
    }

    fn assert_keys_replay(&self) {
        for StoredWrite { key, method, path, body, answer: stored } in self.file::<Vec<_>>("writes.json") {
            let (head, answer) = self.ask(&method, &path, &format!("idempotency-key: {key}\r\n"), &body);
            assert!(head.contains("slotkeeper-replayed: true"), "the write `{key}` ran again: {head}");
            assert!(has_all(&answer, &stored, deadlines(&path)), "{key}:\n{answer}\nin place of\n{stored}");
        }
    }

    /// The highest fencing token that the release gave out.
    fn stored_token(&self) -> u64 {
        let writes: Vec<StoredWrite> = self.file("writes.json");
        writes.iter().find(|write| write.key == "highest-token").map(|write| token(&write.answer)).unwrap()
    }

    /// Allocates one slot and returns its fencing token.
    fn allocate(&self) -> u64 {
        token(&self.ask("POST", "/v1/jobs/asks/allocations", "", r#"{"slots": 1}"#).1)
    }
}

fn count_unavailable_slots_as_free(counts: &mut Value) {
    let count = |member: &str| counts[member].as_u64().unwrap();
    counts["slots_free"] = (count("slots_free") + count("slots_unavailable")).into();
}

fn token(granted: &Value) -> u64 {
    granted["allocations"][0]["fencing_token"].as_u64().unwrap()
}

fn start(data_dir: &Path, api: &str, peer: &str) -> Running {
    // The stored pools name this provider.
    let (config, workers) = (data_dir.with_file_name("server.toml"), data_dir.with_file_name("workers"));
    let store = data_dir.with_file_name("store");
    let store = if store.exists() { format!("store = {store:?}\n") } else { String::new() };
    std::fs::write(&config, format!("{store}[providers.local]\nkind = 'process'\nwork_dir = {workers:?}"))
        .unwrap();
    let (data_dir, config) = (data_dir.to_str().unwrap(), config.to_str().unwrap());
    let own = ["server", "--data-dir", data_dir, "--api-addr", api, "--peer-addr", peer, "--config", config];
    let running = Running::start(
        &[own.as_slice(), &NAMES, &["--free-space-floor", "1MiB", "--snapshot-interval", "100"]].concat(),
    );
    until("the server is ready", || {
        get(api, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
    });
    running
}

/// Whether `answer` holds everything in `stored`; a later build may add members. The dates in
/// `deadlines` may be later, but never earlier.
fn has_all(answer: &Value, stored: &Value, deadlines: &[&str]) -> bool {
    match (answer, stored) {
        (Value::Object(answer), Value::Object(stored)) => stored.iter().all(|(name, stored)| {
            let is_postponed = |found: &Value| {
                deadlines.contains(&name.as_str()) && stored.is_string() && found.as_str() > stored.as_str()
            };
            NOT_STORED.contains(&name.as_str())
                || (REPEATED_FROM_TASK.contains(&name.as_str()) && !answer.contains_key(name))
                || answer
                    .get(name)
                    .is_some_and(|found| has_all(found, stored, deadlines) || is_postponed(found))
        }),
        (Value::Array(answer), Value::Array(stored)) => {
            answer.len() == stored.len()
                && answer.iter().zip(stored).all(|(found, stored)| has_all(found, stored, deadlines))
        }
        // The archives went through jq, which writes 1.0 as 1.
        (Value::Number(answer), Value::Number(stored)) if answer.is_f64() => {
            answer.as_f64() == stored.as_f64()
        }
        // Releases before 0.6 put these words before the cause of `never_fits`.
        (Value::String(answer), Value::String(stored)) if stored.starts_with("even on the empty fleet: ") => {
            stored.split_once(" are free; ").is_some_and(|(_, cause)| cause == answer)
        }
        (answer, stored) => answer == stored,
    }
}

/// Checks a state against the hashes that a release has computed, before and after a raise to level 7.
fn assert_has_pinned_hashes(name: &str, replica: &Replica) {
    let files = ["hashes.txt", "hashes-8.txt"];
    let pinned = files.map(|file| std::fs::read_to_string(golden(file)).unwrap()).concat();
    let line = pinned.lines().find_map(|line| line.strip_prefix(&format!("{name} "))).unwrap();

    let mut state = replica.read().clone();
    let stored = hashes(&state);
    state.apply(&raise_record(&state, FeatureLevel::SEVEN));
    assert_eq!(
        format!("{stored} {}", hashes(&state)),
        line,
        "{name}: replicas of two releases would diverge"
    );
}

fn stored_replica(folder: &Path) -> Replica {
    let random: RandomSource = Arc::new(rand::random);
    read_directory(&folder.join("data"), &random).unwrap().2
}

fn opens_whole_and_goes_on(name: &str) {
    let stored = stored_replica(unpacked(name).path());
    assert_has_pinned_hashes(name, &stored);
    let first_level = stored.read().feature_level().max(FeatureLevel::OLDEST_SERVED);

    let assert_whole = |server: &Stored, level: FeatureLevel| {
        assert_eq!(server.read("/v1/cluster")["feature_level"], level.0, "{name}");
        server.assert_state_is_whole();
        server.assert_keys_replay();
        server.assert_state_is_whole();
        let said = server.running.said();
        assert!(!said.contains("store_cleanup_failed") && !said.contains("store_unavailable"), "{said}");
    };
    let server = Stored::open(name);
    assert_whole(&server, first_level);

    let (_, finalized) = server.ask("POST", "/v1/cluster/finalize-upgrade", "", "");
    let levels = json!({"feature_level": FeatureLevel::NEWEST.0, "previous_feature_level": first_level.0});
    assert_eq!(finalized, levels);

    // First from the release's snapshot and the log, then from a snapshot of the new level.
    let server = server.kill_and_restart();
    assert_whole(&server, FeatureLevel::NEWEST);
    server.await_snapshot();
    let server = server.kill_and_restart();
    assert_whole(&server, FeatureLevel::NEWEST);

    let first = server.allocate();
    assert!(first > server.stored_token(), "fencing token {first} was given out before");
    let allocations = server.read("/v1/allocations");
    let server = server.kill_and_restart();
    let restarted = server.read("/v1/allocations");
    assert!(has_all(&restarted, &allocations, deadlines("/v1/allocations")), "{restarted}\n{allocations}");
    assert!(server.allocate() > first);
}

#[test]
fn the_directories_of_level_1_open_whole_and_go_on() {
    opens_whole_and_goes_on("bdb4f87-killed");
    opens_whole_and_goes_on("bdb4f87-stopped");
}

#[test]
fn the_directories_of_level_2_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.2.0-killed");
    opens_whole_and_goes_on("0.2.0-stopped");
}

#[test]
fn the_directories_of_level_3_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.3.0-killed");
    opens_whole_and_goes_on("0.3.0-stopped");
}

#[test]
fn the_directories_of_level_4_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.4.0-killed");
    opens_whole_and_goes_on("0.4.0-stopped");
}

#[test]
fn the_directories_of_level_5_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.5.0-killed");
    opens_whole_and_goes_on("0.5.0-stopped");
}

#[test]
fn the_directories_of_level_6_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.6.0-killed");
    opens_whole_and_goes_on("0.6.0-stopped");
}

#[test]
fn the_directories_of_level_7_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.7.0-killed");
    opens_whole_and_goes_on("0.7.0-stopped");
}

#[test]
fn the_directories_of_level_8_open_whole_and_go_on() {
    opens_whole_and_goes_on("0.8.0-killed");
    opens_whole_and_goes_on("0.8.0-stopped");
}

#[test]
fn the_backup_of_each_release_is_restored_with_its_work_on_hold_and_finalized() {
    for release in ["bdb4f87", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"] {
        let (name, backup) = (format!("{release}.backup"), Replica::new());
        backup.install(&std::fs::read(golden(&name)).unwrap()).unwrap();
        assert_has_pinned_hashes(&name, &backup);

        let folder = tempfile::tempdir().unwrap();
        let addresses = ["--api-addr", NAMES[1], "--peer-addr", NAMES[3]];
        let mut restore =
            slotkeeper(&[&["restore", &golden(&name), "--data-dir", "data"], &addresses[..]].concat());
        let output = restore.current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{release}: {output:?}");
        let said = String::from_utf8(output.stderr).unwrap();
        let has_batches = backup.read().feature_level() >= FeatureLevel::THREE;
        assert_eq!(
            said.contains("is on hold") && !said.contains("batches: 0"),
            has_batches,
            "{release}: {said}"
        );

        let restored = stored_replica(folder.path());
        let record = raise_record(&restored.read(), FeatureLevel::NEWEST);
        restored.apply(&seal(&record)).unwrap();
        let finalized = Replica::new();
        finalized.install(&restored.snapshot().encode().unwrap()).unwrap();

        let (before, after) = (backup.read(), finalized.read());
        assert_eq!((after.feature_level(), after.violations()), (FeatureLevel::NEWEST, vec![]), "{release}");
        assert!(after.counters().fencing_token > before.counters().fencing_token);
        for (id, job) in before.jobs() {
            let found = after.jobs().get(id).unwrap();
            assert_eq!((&found.owner, &found.name, &found.images), (&job.owner, &job.name, &job.images));
        }
    }
}

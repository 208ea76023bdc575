//! The generated seeds of the fuzz targets: one line of hexadecimal each, in `chaos/fuzz/seeds/TARGET.txt`.
//!
//! They come from the golden bytes and from random runs. `tests/regenerate` rewrites
//! them, so that a new command is among them once the generator knows it.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use slotkeeper::api::allocations::{Release, SlotRequest};
use slotkeeper::api::batches::BatchRequest;
use slotkeeper::api::cluster::{AddMember, PromoteMember, TransferLeadership};
use slotkeeper::api::defrag::{DefragRequest, Moves};
use slotkeeper::api::elections::{Campaign, PutRecord, Resign};
use slotkeeper::api::jobs::{JobHeartbeat, PatchJob, PutJob};
use slotkeeper::api::plan::DryRun;
use slotkeeper::api::pools::{Notice, PoolSpec};
use slotkeeper::api::queues::{ChangeQueues, PatchQueue, QueueSpec};
use slotkeeper::api::requirements::Declaration;
use slotkeeper::api::settings::SettingsChange;
use slotkeeper::api::task_managers::{Drain, Heartbeat, RegisterTaskManager, StatusReport, StuckSlots};
use slotkeeper::api::tokens::{Bootstrap, CreateToken};
use slotkeeper::api::usage::UsageReport;
use slotkeeper_raft::replica::{RECORD_FORMAT, Replica, STATE_FORMAT, open, seal};
use slotkeeper_state::codec;
use slotkeeper_state::{FeatureLevel, Record, State};

use super::stored::played;
use slotkeeper_raft::replica::{record_format, state_format};

const TARGETS: [&str; 6] =
    ["decode_command", "decode_snapshot", "decode_tip", "http_json", "raft_rpc", "apply"];
/// What all seeds together may take in the tree.
const SEEDS_BYTES_MAX: u64 = 300 << 10;

#[test]
fn the_stored_seeds_are_what_their_targets_read() {
    if std::env::var("SLOTKEEPER_REGENERATE").is_ok_and(|value| value == "1") {
        write_all();
    }
    let stored = TARGETS.iter().map(|target| std::fs::metadata(path(target)).unwrap().len());
    assert!(stored.sum::<u64>() <= SEEDS_BYTES_MAX, "the seeds are too large for the tree");
    assert!(TARGETS.iter().all(|target| read(target).len() >= 4), "a target has hardly any seeds");
    for content in read("decode_command") {
        assert!(levels().any(|level| open(&codec::seal_bytes(record_format(level), &content)).is_ok()));
    }
    for content in read("decode_snapshot") {
        let install = |level| Replica::new().install(&codec::seal_bytes(state_format(level), &content));
        assert!(levels().any(|level| install(level).is_ok()));
    }
    assert_eq!(read("decode_tip"), [tips(), frames()].concat());
    assert_eq!(read("http_json"), bodies());
    assert_eq!(read("raft_rpc"), messages(&golden_records()));
    for row in read("apply") {
        let records = records(&row);
        let mut state = State::new();
        let changes: usize = records.iter().map(|record| state.apply(record).events.len()).sum();
        assert!(records.len() > 3 && changes > 10, "{} records change {changes} things", records.len());
    }
}

fn path(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("chaos/fuzz/seeds/{target}.txt"))
}

fn read(target: &str) -> Vec<Vec<u8>> {
    std::fs::read_to_string(path(target)).unwrap().lines().map(bytes).collect()
}

/// The records of a seed of the target `apply`.
fn records(mut row: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    while let Some((length, rest)) = row.split_first_chunk::<2>() {
        let (content, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)));
        let decode = |level| codec::at_level(level, || codec::decode(content, content.len())).ok();
        records.push(levels().find_map(decode).unwrap());
        row = rest;
    }
    records
}

fn write_all() {
    let logs: Vec<Vec<Record>> = (0..8).map(|seed| played(seed, 30).log).collect();
    let golden = golden_records();
    let contents: Vec<Vec<u8>> = logs.iter().flatten().step_by(5).map(content).collect();
    write("decode_command", golden.iter().cloned().chain(contents));
    write("decode_snapshot", logs.iter().map(|log| snapshot(&log[..log.len().min(6)])));
    write("decode_tip", [tips(), frames()].concat());
    write("http_json", bodies());
    write("raft_rpc", messages(&golden));
    write("apply", logs.iter().map(|log| row(log.iter().map(content))).chain([row(golden.into_iter())]));
}

fn content(record: &Record) -> Vec<u8> {
    codec::open_known(RECORD_FORMAT, &seal(record)).unwrap().1.to_vec()
}

/// The targets try their input at each of these.
fn levels() -> impl Iterator<Item = FeatureLevel> {
    (1..=FeatureLevel::NEWEST.0).map(FeatureLevel)
}

/// The records of `tests/golden/log-1.txt`: one of each kind of command.
fn golden_records() -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/log-1.txt");
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().filter_map(|line| line.strip_prefix("record ")).map(bytes).collect()
}

/// Records as the target `apply` takes them.
fn row(records: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let length = |record: &Vec<u8>| u16::try_from(record.len()).unwrap();
    records.flat_map(|record| [&length(&record).to_le_bytes()[..], &record].concat()).collect()
}

fn snapshot(log: &[Record]) -> Vec<u8> {
    let replica = Replica::new();
    for record in log {
        replica.apply(&seal(record)).unwrap();
    }
    let sealed = replica.snapshot().encode().unwrap();
    codec::open_known(STATE_FORMAT, &sealed).unwrap().1.to_vec()
}

/// Frames as `crates/raft-log/src/log/wal/mod.rs` lays them out: with a hint, a vote and an entry, and with two entries alone.
fn frames() -> Vec<Vec<u8>> {
    let whole = [&[7, 3, 1, 1][..], b"c", &[1, 2], b"vo", &[1, 9, 2, 2], b"xy"].concat();
    vec![whole, vec![7, 4, 0, 0, 2, 10, 2, 0, 11, 2, 1, b'z']]
}

/// Slots as `crates/raft-log/src/log/wal/checkpoint.rs` lays them out: empty, with a vote, with entries, with a purged log.
fn tips() -> Vec<Vec<u8>> {
    let id = |last: u8| [&[16][..], &[0; 15], &[last]].concat();
    let head = [&[9][..], &id(1), &[2], &id(3), &[10]].concat();
    let position = |index: u8| [&[1, index, 6][..], &[7; 16]].concat();
    let vote = [&[1][..], &[8; 16]].concat();
    let none = vec![0];
    let states = [
        [none.clone(), none.clone(), none.clone()],
        [vote.clone(), none.clone(), none.clone()],
        [vote.clone(), position(5), none],
        [vote, position(250), position(200)],
    ];
    let slot = |state: [Vec<u8>; 3]| {
        let fields = [&head[..], &[4], &state.concat()].concat();
        let length = u16::try_from(fields.len()).unwrap();
        [&length.to_le_bytes()[..], &fields].concat()
    };
    states.into_iter().map(slot).collect()
}

/// Bodies with many fields, behind the number of their request in `chaos/fuzz/targets/http_json.rs`.
fn bodies() -> Vec<Vec<u8>> {
    let rules = r#""profile":{"cpu_cores":1.5,"task_heap_memory":"1GiB","extended_resources":{"gpu":1}},
        "constraints":[{"label":"zone","op":"in","values":["a","b"]},{"spread_by":"rack","max_per":1}],
        "prefer":{"labels":{"disk":"ssd"}},"strategy":"any_fit""#;
    let line = format!(r#"{{"name":"workers","min":1,"desired":2,{rules}}}"#);
    let id = r#""00000000-0000-0000-0000-000000000001""#;
    let failed = format!(r#"{{"allocation_id":{id},"reason":"no disk"}}"#);
    [
        body::<SlotRequest>(0, r#"{"slots":1}"#),
        body::<SlotRequest>(0, &format!(r#"{{"slots":2,"mode":"best_effort","wait":"5s",{rules}}}"#)),
        body::<Release>(1, &format!(r#"{{"allocation_ids":[{id}]}}"#)),
        body::<AddMember>(2, r#"{"api_addr":"10.0.0.4:7400","peer_addr":"10.0.0.4:7401"}"#),
        body::<TransferLeadership>(3, r#"{"to":2}"#),
        body::<JobHeartbeat>(4, r#"{"job_master_id":"jm-1"}"#),
        body::<PutJob>(5, r#"{"queue":"default","priority":10,"job_master_id":"jm-1","lease":"30s"}"#),
        body::<DryRun>(6, &format!(r#"{{"job_id":"wordcount","slots":2,{rules}}}"#)),
        body::<QueueSpec>(7, r#"{"maximum":{"slots":100,"cpu_cores":64},"state":"running"}"#),
        body::<Declaration>(8, &format!(r#"{{"version":1,"requirements":[{line}]}}"#)),
        body::<SettingsChange>(9, r#"{"strategy":"least_utilization","heartbeat_timeout":"10s"}"#),
        body::<StatusReport>(10, &format!(r#"{{"epoch":7,"allocation_ids":[{id}],"failed":[{failed}]}}"#)),
        body::<Drain>(11, r#"{"deadline":"10m"}"#),
        body::<Heartbeat>(12, &format!(r#"{{"epoch":7,"generation":12,"held":[{id}]}}"#)),
        body::<SlotRequest>(0, r#"{"slots":1,"launch":{"launcher":"a","args":["1"],"env":{"A":"b"}},"exclusive":true,"max_duration":"1h"}"#),
        body::<SettingsChange>(9, r#"{"preemption":"on","preemption_grace":"0s","strategy_parameters":{"a":"b"}}"#),
        body::<StatusReport>(10, &format!(r#"{{"epoch":7,"exited":[{{"allocation_id":{id},"exit":{{"code":1}}}}]}}"#)),
        body::<PatchJob>(13, r#"{"queue":"a","priority":1,"job_master_id":null,"lease":"30s"}"#),
        body::<PatchQueue>(14, r#"{"parent":null,"weight":2,"guaranteed":{"slots":1},"ordering":"fair"}"#),
        body::<ChangeQueues>(15, r#"{"put":{"a":{"parent":"b","pending_max":1}},"delete":["c"],"force":true}"#),
        body::<StuckSlots>(16, &format!(r#"{{"epoch":7,"slots":[{{"allocation_id":{id},"slot_index":0,"profile":{{}},"detail":"busy"}}]}}"#)),
        body::<BatchRequest>(17, r#"{"launch":{"launcher":"a"},"tasks":4,"parallel":2,"gang":true,"constraints":["zone in (a,b)"],"devices":{"gpu":0.5}}"#),
        body::<Bootstrap>(18, r#"{"token":"sk_0123456789abcdef0123456789abcdef"}"#),
        body::<CreateToken>(19, r#"{"name":"a","role":"tenant","queues":["a"],"ttl":"1d","rate_limit":5}"#),
        body::<Campaign>(20, r#"{"candidate":"jm-1","lease":"5s","wait":"30s","queue":"a"}"#),
        body::<PutRecord>(21, r#"{"term":7,"value":"a","if_version":0}"#),
        body::<Resign>(22, r#"{"term":7}"#),
        body::<DefragRequest>(23, r#"{"job_id":"a","free_max":2,"moves_max":3,"time_limit":"1s"}"#),
        body::<Moves>(24, &format!(r#"{{"moves":[{{"allocation_id":{id},"to":"a"}}],"grants":[{{"requirement":"w","to":"b"}}]}}"#)),
        body::<DryRun>(6, r#"{"job_id":"a","slots":2,"exclusive":true,"devices":{"gpu":2}}"#),
        body::<Notice>(26, r#"{"deadline":"2min"}"#),
        body::<PromoteMember>(27, r#"{"replace":2}"#),
        body::<UsageReport>(28, &format!(r#"{{"epoch":7,"slots":[{{"allocation_id":{id},"measured_ms":1,"cpu_ms":2,"memory_bytes":3,"memory_peak_bytes":4}}]}}"#)),
        body::<PoolSpec>(25, r#"{"provider":"a","template":{"slots":4},"max":9,"cost_per_hour":0.5,"thresholds":{"steps":[],"wait_max":"1m"}}"#),
        body::<RegisterTaskManager>(
            255,
            r#"{"task_manager_id":"tm","session_id":"s","address":"a:1","slots":4,
            "total_profile":{"cpu_cores":4},"labels":{"zone":"a"}}"#,
        ),
    ]
    .into()
}

fn body<T: DeserializeOwned>(which: u8, json: &str) -> Vec<u8> {
    let read = serde_json::from_str::<T>(json);
    assert!(read.is_ok(), "{json}: {:?}", read.err());
    [&[which], json.as_bytes()].concat()
}

/// Requests and answers as `crates/raft/src/rpc/messages.rs` lays them out, with the golden records as entries.
fn messages(records: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let id = [&[16_u8][..], &[0; 16]].concat();
    let head = [&id[..], &[1], &id, &[2], &id].concat();
    let request = |body: &[u8]| [&head[..], body].concat();
    let entry = |index: u8, record: &Vec<u8>| {
        let length = u8::try_from(record.len()).ok().filter(|length| *length <= 250)?;
        Some([&[5, index, 1, length][..], record].concat())
    };
    let entries: Vec<Vec<u8>> =
        (1..).zip(records).filter_map(|(index, record)| entry(index, record)).take(8).collect();
    let count = u8::try_from(entries.len()).unwrap();
    let append = [&[0, 5, 1, 1, 1, 1, 4, 9, count][..], &entries.concat(), &[1, 4, 9]].concat();
    let address = [&[9][..], b"[::]:7400", &[9], b"[::]:7401", &id].concat();
    let member = [&[1][..], &address].concat();
    let snapshot = [&[4, 5, 1, 1, 1, 1, 4, 9, 1, 4, 2, 1, 1, 1, 1][..], &member, &[1, b's', 100]].concat();
    let adopt = [&[8][..], &id, &[7, 1], &member, &[1]].concat();
    let mut seeds: Vec<Vec<u8>> =
        [&[7][..], &[2, 5, 1, 1, 0, 1, 4, 9, 0], &[1, 5, 1, 1, 0, 0, 0], &[9], &[10], &[6, 7]]
            .into_iter()
            .chain([&append[..], &[0, 5, 1, 1, 1, 1, 4, 9, 0, 0], &snapshot, &[5, 3, 1, 2, 3], &adopt])
            .map(request)
            .collect();
    let answers: [&[u8]; 7] =
        [&[0, 0, 1, 4, 9], &[0, 1, 4, 9], &[0, 2, 5, 1, 1, 0], &[2, 0], &[3, 5, 1, 1, 0], &[5], &[7, 7]];
    seeds.extend(answers.map(<[u8]>::to_vec));
    let hello = [&[4][..], &address, &[2], &id, &[1]].concat();
    let report = [&[6, 5, 6, 7][..], &[9; 32], &[1], &[8; 32]].concat();
    seeds.extend([hello, report]);

    seeds.extend(STORE_OPERATIONS.map(|operation| request(&[&[19][..], &id, &[5], operation].concat())));
    seeds.extend(STORE_REPLIES.map(|reply| [&[15][..], reply].concat()));
    seeds
}

const STORE_OPERATIONS: [&[u8]; 8] = [
    &[1],
    &[2, 1, b'k'],
    &[3, 1, 1, b'k'],
    &[4, 0, 1, b'k', 9],
    &[5, 1, b'k', 2, 1, 2, 7],
    &[6, 1, b'k', 0, 7],
    &[8, 3, 1, 1, b'k'],
    &[9, 3],
];
const STORE_REPLIES: [&[u8]; 6] = [
    &[0, 0, 1, 1, 1, b's', 0],
    &[0, 1, 2, 9, 1, 1, b'k'],
    &[0, 0, 3, 1, 2, 1, 2, 7],
    &[0, 0, 5, 2, 0, 1, 4],
    &[0, 0, 6, 1, 1, b'k', 2, 7],
    &[1, 4, 1, b'e'],
];

fn bytes(hexadecimal: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&hexadecimal[at..at + 2], 16).unwrap();
    (0..hexadecimal.len()).step_by(2).map(digits).collect()
}

fn write(target: &str, seeds: impl IntoIterator<Item = Vec<u8>>) {
    let mut text = String::new();
    for seed in seeds {
        for byte in seed {
            write!(text, "{byte:02x}").unwrap();
        }
        text.push('\n');
    }
    std::fs::write(path(target), text).unwrap();
}

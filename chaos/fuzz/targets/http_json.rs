//! Fuzzes JSON request bodies. Each is rejected with the faulty field or survives a round trip.
//!
//! The first byte selects the request type.
#![no_main]

use std::fmt::Debug;

use serde::Serialize;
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
use slotkeeper_http::read_body;

/// One reader for each request that has a body. The target `protocols` has the others.
const READERS: [fn(&[u8]); 29] = [
    reads::<SlotRequest>,
    reads::<Release>,
    reads::<AddMember>,
    reads::<TransferLeadership>,
    reads::<JobHeartbeat>,
    reads::<PutJob>,
    reads::<DryRun>,
    reads::<QueueSpec>,
    reads::<Declaration>,
    reads::<SettingsChange>,
    reads::<StatusReport>,
    reads::<Drain>,
    reads::<Heartbeat>,
    reads::<PatchJob>,
    reads::<PatchQueue>,
    reads::<ChangeQueues>,
    reads::<StuckSlots>,
    reads::<BatchRequest>,
    reads::<Bootstrap>,
    reads::<CreateToken>,
    reads::<Campaign>,
    reads::<PutRecord>,
    reads::<Resign>,
    reads::<DefragRequest>,
    reads::<Moves>,
    reads_pool,
    reads::<Notice>,
    reads::<PromoteMember>,
    reads::<UsageReport>,
];

/// A pool's cost is a float, which may change in its last bit on the way through text.
fn reads_pool(body: &[u8]) {
    fuzz_parsers::is_body::<PoolSpec>(body);
}

fn reads<T: DeserializeOwned + Serialize + PartialEq + Debug>(body: &[u8]) {
    let Some(request) = read_body::<T>(body) else { return };
    let written = serde_json::to_vec(&request).expect("a request has a JSON form");
    assert_eq!(
        read_body::<T>(&written),
        Some(request),
        "a request reads otherwise after it was written again"
    );
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((which, body)) = input.split_first() else { return };
    match READERS.get(usize::from(*which)) {
        Some(reader) => reader(body),
        None => reads::<RegisterTaskManager>(body),
    }
});

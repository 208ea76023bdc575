//! Drill harness: three real servers under the verifying workload, and the final check.
//!
//! The test injects the fault. The check covers the whole history and every process started, and a run with
//! too little evidence fails. At most two clusters run at once per test program. A failure prints its seed
//! and the command that repeats it.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, SETTLE};
use crate::counts::{by_tier, is_thorough};
use crate::http::{Answer, Caller};
use crate::repeat::Repeat;
use crate::wait::Polling;
use crate::{processes, verdict, workload};

/// The documented exit status of a server whose disk fails.
const STORAGE_ERROR_STATUS: i32 = 74;
/// Allows two clusters at a time. These tests mostly wait, but three clusters would overload two cores.
static TURNS: Semaphore = Semaphore::const_new(2);

/// Waits for a permit to run a cluster. Hold it until the cluster has stopped.
pub async fn turn() -> SemaphorePermit<'static> {
    // The usual soft limit of 1,024 open files is too low for the connections of a thousand TaskManagers.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("a process may raise its soft limit");
    TURNS.acquire().await.expect("nobody closes it")
}

/// A cluster under load.
pub struct Drill {
    pub cluster: Cluster,
    workload: JoinHandle<Result<usize, String>>,
    stop: Arc<AtomicBool>,
    is_throttled: Arc<AtomicBool>,
    /// The history file.
    pub report: PathBuf,
    /// Prints the workload's seed on failure.
    _repeat: Repeat,
    _turn: SemaphorePermit<'static>,
}

impl Drill {
    /// Starts three servers and the workload, and waits until something has been acknowledged.
    pub async fn begin(extra: &[&str]) -> Self {
        Self::begin_with(extra, None).await
    }

    pub async fn begin_with(extra: &[&str], lose_one_after: Option<Duration>) -> Self {
        Self::begin_prepared(extra, lose_one_after, |_| ()).await.0
    }

    /// Like `begin_with`, but calls `prepare` before the first server starts, for example to set up disks.
    pub async fn begin_prepared<T>(
        extra: &[&str],
        lose_one_after: Option<Duration>,
        prepare: impl FnOnce(&Cluster) -> T,
    ) -> (Self, T) {
        let turn = turn().await;
        let repeat = Repeat::new();
        let mut cluster = Cluster::empty(crate::program::path(), extra);
        let prepared = prepare(&cluster);
        cluster.found(3).await;
        let report = cluster.folder().join("history.jsonl");
        let stop = Arc::new(AtomicBool::new(false));
        let is_throttled = Arc::new(AtomicBool::new(false));
        let plan = workload::Plan {
            servers: cluster.api_addrs(),
            stop: stop.clone(),
            is_throttled: is_throttled.clone(),
            clients: 6,
            task_managers: 6,
            lose_one_after,
            report: report.clone(),
            seed: repeat.seed,
        };
        let workload = tokio::spawn(workload::run(plan));
        let drill = Self { cluster, workload, stop, is_throttled, report, _repeat: repeat, _turn: turn };
        drill.wait_for_acknowledgements(by_tier(25, 50)).await;
        (drill, prepared)
    }

    /// Waits until the clients have clearly been served again.
    pub async fn wait_for_progress(&self) {
        self.wait_for_acknowledgements(by_tier(25, 100)).await;
    }

    /// Awaits something that takes long at any load, such as a lease. A quick run throttles the clients meanwhile.
    pub async fn at_low_load(&self, waiting: impl Future<Output = ()>) {
        self.is_throttled.store(!is_thorough(), Ordering::SeqCst);
        waiting.await;
        self.is_throttled.store(false, Ordering::SeqCst);
    }

    /// Waits for `more` further acknowledged operations.
    pub async fn wait_for_acknowledgements(&self, more: usize) {
        // Only what is added is read, and not parsed: the last line may be half written.
        let (mut history, mut seen) = (None, 0);
        let mut lines = || {
            history = history.take().or_else(|| File::open(&self.report).ok());
            let added = history.iter().flat_map(|history| BufReader::new(history).bytes());
            seen += added.filter(|byte| *byte.as_ref().expect("the history can be read") == b'\n').count();
            seen
        };
        let least = lines() + more;
        let mut polling = Polling::begin();
        while lines() < least {
            assert!(!self.workload.is_finished(), "the workload ended early\n{}", self.cluster.all_logs());
            polling.pause(|| format!("nothing is acknowledged\n{}", self.cluster.all_logs())).await;
        }
    }

    /// Waits until the cluster is whole and serves, ends the workload and asserts a clean verdict.
    pub async fn end(self) -> Cluster {
        self.cluster.wait_until_ready(SETTLE).await;
        self.wait_for_progress().await;
        let Self { mut cluster, workload, stop, report, _repeat, _turn, .. } = self;
        stop.store(true, Ordering::SeqCst);
        let live = workload.await.expect("the workload does not panic");
        let live = live.unwrap_or_else(|why| panic!("the run is invalid: {why}\n{}", cluster.all_logs()));
        let verdict = verdict::judge(&cluster.api_addrs(), &report).await;
        let verdict = verdict.unwrap_or_else(|why| panic!("no verdict: {why}\n{}", cluster.all_logs()));
        println!("{:?}", verdict.counts);
        let violations = [verdict.violations, processes::violations(&mut cluster)].concat();
        assert!(violations.is_empty() && live == 0, "{violations:#?}\n{}", cluster.all_logs());
        cluster
    }
}

/// Waits until the log of server `number` has these words.
pub async fn wait_until_said(cluster: &Cluster, number: usize, words: &str) {
    let mut polling = Polling::begin();
    while !cluster.log(number).contains(words) {
        polling.pause(|| format!("server {number} does not say `{words}`\n{}", cluster.all_logs())).await;
    }
}

/// A write that must succeed.
pub async fn must(caller: &mut Caller, call: (&str, &str), key: &str, body: &Value) -> Answer {
    let answer = caller.write(call, key, body, SETTLE).await;
    let answer = answer.unwrap_or_else(|| panic!("{call:?} has no answer"));
    assert!(answer.is_done(), "{call:?}: {} {}", answer.status, answer.body);
    answer
}

/// The `/v1/cluster` document as one server sees it.
pub async fn cluster_document(caller: &mut Caller) -> Value {
    caller.read("/v1/cluster", SETTLE).await.map_or(json!(null), |answer| answer.body)
}

/// The term of the leader.
pub async fn term(caller: &mut Caller) -> u64 {
    cluster_document(caller).await["term"].as_u64().expect("the cluster says its term")
}

/// The id and role of the member at `api_addr`.
pub fn member(document: &Value, api_addr: &str) -> Option<(u64, String)> {
    let members = document["members"].as_array()?;
    let member = members.iter().find(|member| member["api_addr"] == api_addr)?;
    Some((member["node_id"].as_u64()?, member["role"].as_str()?.to_owned()))
}

/// Waits until the server at `api_addr` has this role; gives its id.
pub async fn wait_for_member(caller: &mut Caller, api_addr: &str, role: &str) -> u64 {
    let mut polling = Polling::begin();
    loop {
        let document = cluster_document(caller).await;
        if let Some((id, _)) = member(&document, api_addr).filter(|(_, found)| found == role) {
            return id;
        }
        polling.pause(|| format!("`{api_addr}` does not become a {role}: {document}")).await;
    }
}

/// How many TaskManagers the cluster has declared lost.
pub async fn lost_task_managers(cluster: &Cluster) -> usize {
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let answer = caller.read("/v1/task-managers?state=lost", SETTLE).await.expect("the cluster answers");
    answer.body["items"].as_array().map_or(0, Vec::len)
}

/// Waits for a server to exit with the storage error status. Returns the end of its log.
pub fn ends_for_its_disk(drill: &mut Drill, victim: usize) -> String {
    let status = drill.cluster.wait_exit(victim);
    let said = drill.cluster.log_tail(victim);
    assert_eq!(status, Some(STORAGE_ERROR_STATUS), "{said}");
    said
}

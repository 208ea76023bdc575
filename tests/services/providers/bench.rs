//! A provider's keys, two marks, and a folder in which workers write what happens to them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use slotkeeper::provider::{InstanceState, Kinds, Provider, WorkerSpec};
use slotkeeper_testkit::wait::Polling;
use tempfile::TempDir;

/// Stands in for the agent. It ends by itself, so that a failed test leaves nothing for long.
const WORKER: &str = r#"
events="${0%/*}/$SLOTKEEPER_ID"
sleep 120 &
trap 'echo stopped >>"$events"; exit' TERM
eval "$BEFORE"
printf %s "$SLOTKEEPER_TLS_CA_PEM$SLOTKEEPER_TOKEN" >"$events.credentials"
echo "started with $TEXT" >>"$events"
[ -z "$FAIL" ] || { echo "$FAIL" >&2; exit 3; }
wait
"#;

pub struct Bench {
    kind: &'static str,
    pub keys: Value,
    pub cluster: String,
    pub other_cluster: String,
    /// Parts of the cause of the contract's failed worker.
    pub failure_words: &'static [&'static str],
    folder: TempDir,
}

impl Bench {
    /// `keys` gets the folder and the path of the worker's script.
    pub fn new(kind: &'static str, keys: impl FnOnce(&Path, &Path) -> Value) -> Self {
        let folder = TempDir::new().unwrap();
        let script = folder.path().join("worker.sh");
        fs::write(&script, WORKER).unwrap();
        let mark = || uuid::Uuid::new_v4().to_string();
        Self {
            kind,
            keys: keys(folder.path(), &script),
            cluster: mark(),
            other_cluster: mark(),
            failure_words: &["exit code 3", "the disk is full"],
            folder,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A new object each time, as another leader has.
    pub fn provider(&self) -> Arc<dyn Provider> {
        Kinds::default().create(self.kind, toml::Table::try_from(&self.keys).unwrap()).unwrap()
    }

    pub fn worker(&self, number: usize) -> WorkerSpec {
        let mut worker =
            WorkerSpec::new(format!("worker-{}-{number}", &self.cluster[..8]), "Pool / with ünïcode");
        worker.env.insert("SLOTKEEPER_ID".to_owned(), worker.worker_id.clone());
        worker.env.insert("TEXT".to_owned(), r#"{"a":{"b":1}} {{c}} <CPS> 'd e' \z"#.to_owned());
        worker
    }

    pub fn events(&self, worker: &WorkerSpec) -> Vec<String> {
        fs::read_to_string(self.path(&worker.worker_id))
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Starts the worker and waits for its first event.
    pub async fn run(&self, worker: &WorkerSpec) -> String {
        self.provider().start(&self.cluster, worker).await.unwrap();
        until(async || self.events(worker), |events| !events.is_empty()).await.remove(0)
    }

    pub async fn list(&self) -> BTreeMap<String, InstanceState> {
        self.provider().list(&self.cluster).await.unwrap()
    }

    /// The list once no worker is terminating. Kubernetes lists a stopped pod until it has ended.
    pub async fn settled_list(&self) -> BTreeMap<String, InstanceState> {
        let terminating = InstanceState::Blocked("it is terminating".to_owned());
        until(async || self.list().await, |listed| listed.values().all(|state| *state != terminating)).await
    }

    /// Waits until the worker is listed as failed, and returns the cause.
    pub async fn failure(&self, worker: &WorkerSpec) -> String {
        let cause = async || match self.list().await.remove(&worker.worker_id) {
            Some(InstanceState::Failed(cause)) => Ok(cause),
            other => Err(other),
        };
        until(cause, Result::is_ok).await.unwrap()
    }

    pub async fn stop_all(&self) {
        let provider = self.provider();
        for id in self.list().await.keys() {
            provider.stop(&self.cluster, id).await.unwrap();
        }
        assert_eq!(self.settled_list().await, BTreeMap::new());
    }
}

pub async fn until<T: Debug>(read: impl AsyncFn() -> T, holds: impl Fn(&T) -> bool) -> T {
    let mut polling = Polling::within(Duration::from_secs(90));
    loop {
        let value = read().await;
        if holds(&value) {
            return value;
        }
        polling.pause(|| format!("the condition never held; the last value is {value:?}")).await;
    }
}

#[track_caller]
pub fn assert_mentions(text: impl ToString, parts: &[&str]) {
    let text = text.to_string();
    assert!(parts.iter().all(|part| text.contains(part)), "{text:?} lacks one of {parts:?}");
}

//! The files of the history: gzipped JSON Lines, with one job a line (`docs/operating/store.md`).
//!
//! People and their tools read the named members. The servers read `record` alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use slotkeeper_api::cluster::store::ContentId;
use slotkeeper_api::render::{self, DATES};
use slotkeeper_api::workload::attempts::Attempt;
use slotkeeper_api::workload::listings::ListedBatch;
use slotkeeper_state::codec;
use slotkeeper_state::history::{PackedJob, Record, SegmentFile};
use slotkeeper_state::{FeatureLevel, FilesId, JobId, State};

use super::{OpenStore, ServiceError, StoreService, unavailable};

const FOLDER: &str = "history";
const SUFFIX: &str = ".jsonl.gz";

/// The jobs of one file.
pub type Records = BTreeMap<JobId, Record>;

/// A job, and those of its variables and input files that no earlier line has.
type Encoded = (JobId, Arc<PackedJob>, Vec<(FilesId, Bytes)>);

#[derive(Serialize)]
struct Line {
    #[serde(flatten)]
    batch: ListedBatch,
    attempts: Vec<Attempt>,
    record: String,
    /// The feature level of the encoding of `record`, unless that is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    record_level: Option<FeatureLevel>,
}

#[derive(Deserialize)]
struct RecordOfLine<'a> {
    record: &'a str,
    #[serde(default)]
    record_level: FeatureLevel,
}

/// Blocks.
fn encode(mut state: State, records: &[Record]) -> io::Result<Vec<u8>> {
    let mut file = BufWriter::new(GzEncoder::new(Vec::new(), Compression::new(3)));
    let mut written = BTreeSet::new();
    for record in records {
        let shared = record
            .shared()
            .filter(|(hash, _)| written.insert(*hash))
            .map(|(hash, bytes)| (hash, bytes.clone()));
        let encoded: Encoded = (record.id.clone(), Arc::clone(&record.job), shared.collect());

        state.show_record(record, false);
        let batch = render::batches::listed(&state, &record.id, 0).ok_or(io::ErrorKind::InvalidData)?;
        let own = state.attempts_of(&record.id).ok_or(io::ErrorKind::InvalidData)?;
        let attempts =
            own.records.values().filter_map(|attempt| render::attempts::ended(own, attempt)).collect();

        let record_level = (!record.job.summary.further_dirs.is_empty()).then_some(FeatureLevel::SIX);
        let bytes = codec::at_level(record_level.unwrap_or_default(), || codec::encode(&encoded));
        let record = STANDARD.encode(bytes.map_err(io::Error::other)?);
        serde_json::to_writer(&mut file, &Line { batch, attempts, record, record_level })?;
        file.write_all(b"\n")?;
    }
    file.into_inner()?.finish()
}

/// Also returns the memory that the jobs take. Blocks.
fn decode(file: &[u8]) -> Option<(Records, u64)> {
    let mut records = Records::new();
    let mut shared = BTreeMap::new();
    let mut bytes = 0;
    for line in BufReader::new(GzDecoder::new(file)).lines() {
        let line = line.ok()?;
        let RecordOfLine { record, record_level } = serde_json::from_str(&line).ok()?;
        let encoded = STANDARD.decode(record).ok()?;
        let (id, job, own): Encoded =
            codec::at_level(record_level, || codec::decode(&encoded, encoded.len())).ok()?;
        bytes += job.bytes() + own.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>();
        shared.extend(own);
        records.insert(id.clone(), Record::with_shared(id, job, |hash| shared.get(hash).cloned())?);
    }
    Some((records, bytes))
}

/// The number and the cluster in a key.
fn origin_of(key: &str) -> Option<(u64, &str)> {
    let mut parts = key.strip_prefix(FOLDER)?.strip_prefix('/')?.strip_suffix(SUFFIX)?.split('_');
    Some((parts.next()?.parse().ok()?, parts.next()?))
}

fn cluster_of(state: &State) -> String {
    state.cluster().map(|id| id.to_string()).unwrap_or_default()
}

impl StoreService {
    /// `None` if the file is missing or damaged. Any server may read, because a file never changes.
    pub async fn read_segment(&self, key: &str) -> Result<Option<Arc<Records>>, ServiceError> {
        match self.segments.get(key) {
            Some(records) if !self.is_lost(key) => Ok(Some(records)),
            _ => self.read_segment_uncached(key).await,
        }
    }

    pub(super) async fn read_segment_uncached(
        &self,
        key: &str,
    ) -> Result<Option<Arc<Records>>, ServiceError> {
        let file = self.look_up(key).await?.into_bytes();
        let decoding = tokio::task::spawn_blocking(move || decode(&file?));
        let decoded = decoding.await.map_err(|error| unavailable(&error.to_string()))?;

        self.set_lost(key, decoded.is_none());
        Ok(decoded.map(|(records, bytes)| self.segments.insert(key.to_owned(), Arc::new(records), bytes)))
    }
}

impl OpenStore {
    /// The history counts against no size, because a full store must not fill the servers' memory.
    pub async fn write_segment(
        &self,
        state: State,
        records: Vec<Record>,
    ) -> Result<SegmentFile, ServiceError> {
        self.host.read_barrier().await?;
        if state.store().record().is_none() {
            self.check_holds_history(&state).await?;
        }

        let number = state.history().next_segment;
        let cluster = cluster_of(&state);
        let dirs = records
            .iter()
            .flat_map(|record| super::upkeep::dirs_of_packed(&record.job.summary, self.retention_ms()));
        let mut dirs: Vec<_> = dirs.filter(|(_, until)| *until > state.now()).collect();
        // The latest end of each folder wins.
        dirs.sort();

        let encoding = tokio::task::spawn_blocking(move || {
            DATES.sync_scope(state.dates().clone(), || encode(state, &records))
        });
        let file = encoding
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| unavailable(&error.to_string()))?;
        let key = format!("{FOLDER}/{number:010}_{cluster}_{}{SUFFIX}", ContentId::of(&file));
        self.service.note_write(self.service.store()?.put(&key, file.into()).await)?;
        Ok(SegmentFile { number, key: key.into(), dirs: dirs.into_iter().collect() })
    }

    /// Refuses a store without an id that has none of the files. A server that starts without its mount makes
    /// an empty store, which the mount would hide again.
    async fn check_holds_history(&self, state: &State) -> Result<(), ServiceError> {
        let mut lacks_jobs = false;
        for segment in state.history().segments.values().rev() {
            let key = &segment.file.key;
            if !self.service.is_lost(key) && self.size_of(key).await?.is_some() {
                return Ok(());
            }
            self.service.set_lost(key, true);
            lacks_jobs |= segment.counts.total() > 0;
        }
        if lacks_jobs { Err(unavailable("it has no file of the history")) } else { Ok(()) }
    }

    /// Looks for lost files. Removes expired ones, and those whose leader has ended before it could enter
    /// them. No clock decides.
    pub(super) async fn sweep_segments(&self) -> Result<(), ServiceError> {
        let keys =
            self.service.store()?.list(FOLDER, BTreeSet::new(), |all, found| all.extend([found.key])).await?;

        let state = self.host.replica().read().without_indexes();
        let files: Vec<_> = state.history().segments.values().map(|segment| &segment.file).collect();
        let needed: BTreeSet<&str> = files.iter().map(|file| &*file.key).collect();
        self.look_for_lost_files(&needed, &keys).await?;
        if self.service.has_other_cluster(self.host.as_ref()) {
            return Ok(());
        }

        let next = state.history().next_segment;
        let oldest = files.iter().map(|file| file.number).min().unwrap_or(next);
        let own = cluster_of(&state);
        // The cluster that this one was restored from may have written jobs that the backup lacks.
        let is_past = |(number, cluster)| number < if cluster == own { next } else { oldest };
        let unneeded: Vec<_> = keys
            .iter()
            .filter(|key| !needed.contains(key.as_str()) && origin_of(key).is_some_and(is_past))
            .cloned()
            .collect();
        self.remove(&unneeded).await
    }
}

//! The compact form of an ended batch. Unpacking gives the same job again, so no answer changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, at_level, level_6, level_8};
use crate::formats::StoredJob;
use crate::limits::to_u64;
use crate::{
    BatchJob, FeatureLevel, FilesId, InputFile, Job, JobAttempts, JobId, KnownEnd, Launch, LogicalTime, Name,
    QueueName, Revision, State,
};

/// The structures, names and map entries of one job.
const OVERHEAD_BYTES: usize = 560;

/// What lists, rights and the store's clean-up need without unpacking.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub queue: QueueName,
    pub owner: Option<Name>,
    pub name: Option<Arc<str>>,
    pub created_at: LogicalTime,
    pub earlier_tokens: u64,
    pub ended_at: LogicalTime,
    pub end: KnownEnd,
    /// The variable that names its folder and its results.
    pub files: Option<Arc<str>>,
    /// As `BatchJob::further_dirs`.
    #[serde(with = "level_6")]
    pub further_dirs: Box<[Arc<str>]>,
    /// Whether it is a skipped stage.
    #[serde(with = "level_8")]
    pub is_skipped: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PackedJob {
    pub summary: Summary,
    /// Tells it from the same job after a retry.
    pub packed_in: Revision,
    /// Of the encoded parts.
    level: FeatureLevel,
    /// The `Job`, and the number of its attempts.
    core: Bytes,
    /// Empty if they are dropped.
    pub(crate) attempts: Bytes,
    variables: FilesId,
    pub(crate) inputs: Option<FilesId>,
}

impl PackedJob {
    pub fn bytes(&self) -> u64 {
        let texts: usize = [&self.summary.name, &self.summary.files]
            .into_iter()
            .flatten()
            .chain(&self.summary.further_dirs)
            .map(|text| text.len())
            .sum();
        to_u64(OVERHEAD_BYTES + texts + self.core.len() + self.attempts.len())
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> T {
        at_level(self.level, || codec::decode(bytes, bytes.len()))
            .expect("a checksum covers what `pack` has encoded")
    }
}

/// A packed job with all that it shares with others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub id: JobId,
    pub job: Arc<PackedJob>,
    variables: Bytes,
    inputs: Option<Bytes>,
}

/// The entries of a job in the working state, without its uploads.
pub(crate) struct Unpacked {
    pub(crate) job: Job,
    pub(crate) attempts: JobAttempts,
}

fn encode(level: FeatureLevel, value: &impl Serialize) -> Bytes {
    // A copy has no spare capacity.
    Bytes::copy_from_slice(&at_level(level, || codec::encode(value)).expect("a state holds its own values"))
}

fn hash_of(bytes: &Bytes) -> FilesId {
    FilesId(blake3::hash(bytes).into())
}

fn variables_of(batch: &mut BatchJob) -> Option<&mut BTreeMap<String, String>> {
    let work = Arc::make_mut(Arc::make_mut(&mut batch.spec).requirement.work.as_mut()?);
    Some(&mut work.launch.as_mut()?.env)
}

impl Record {
    /// A list shows the tasks of a batch only if it has at most so many.
    pub const LISTED_TASKS_MAX: u32 = 100;

    pub(crate) fn pack(state: &State, id: &JobId, packed_in: Revision) -> Option<Self> {
        let level = state.feature_level();
        let original = state.jobs.get(id)?;
        let mut job = Job { uploads: BTreeMap::new(), ..Job::clone(original) };
        let batch = Arc::make_mut(job.batch.as_mut()?);
        job.requirements.get_mut(&batch.spec.requirement.name)?.requirement.work = None;

        let inputs = match batch.spec.requirement.work.as_ref().and_then(|work| work.files) {
            Some(files) if batch.may_run_again() => {
                state.input_files(original, files).map(|files| encode(level, &files))
            }
            _ => None,
        };
        let further_dirs = batch.further_dirs().map(Arc::from).collect();
        let variables = variables_of(batch).map(std::mem::take).unwrap_or_default();
        let summary = Summary {
            queue: job.queue.clone(),
            owner: job.owner.clone(),
            name: job.name.clone(),
            created_at: job.created_at,
            earlier_tokens: job.earlier_tokens.map_or(0, |token| token.0),
            ended_at: batch.ended_at?,
            end: batch.end_for_dependents(),
            files: variables.get(Launch::FILES).map(|text| text.as_str().into()),
            further_dirs,
            is_skipped: batch.stage_status().is_skipped,
        };

        let variables = encode(level, &variables);
        let attempts = state.attempts_of(id);
        let count = attempts.map_or(0, |own| own.dropped + to_u64(own.records.len()));
        let packed = PackedJob {
            summary,
            packed_in,
            level,
            core: encode(level, &(StoredJob(job), count)),
            attempts: attempts.map(|own| encode(level, own)).unwrap_or_default(),
            variables: hash_of(&variables),
            inputs: inputs.as_ref().map(hash_of),
        };
        Some(Self { id: id.clone(), job: Arc::new(packed), variables, inputs })
    }

    /// `is_brief` leaves out what no list shows: the variables, and the attempts of a large batch.
    pub(crate) fn unpack(&self, is_brief: bool) -> Unpacked {
        let packed = &self.job;
        let (StoredJob(mut job), count): (StoredJob, u64) = packed.decode(&packed.core);
        let batch = Arc::make_mut(job.batch.as_mut().expect("only a batch is packed"));
        if !is_brief && let Some(variables) = variables_of(batch) {
            *variables = packed.decode(&self.variables);
        }
        if let Some(line) = job.requirements.get_mut(&batch.spec.requirement.name) {
            line.requirement.work.clone_from(&batch.spec.requirement.work);
        }

        let mut attempts = JobAttempts::default();
        if packed.attempts.is_empty() || (is_brief && batch.spec.tasks > Self::LISTED_TASKS_MAX) {
            attempts.dropped = count;
        } else {
            attempts = packed.decode(&packed.attempts);
        }
        Unpacked { job, attempts }
    }

    pub(crate) fn input_files(&self) -> Option<Arc<[InputFile]>> {
        self.inputs.as_ref().map(|bytes| self.job.decode(bytes))
    }

    pub(crate) fn without_bulk(self) -> Self {
        let job = PackedJob { attempts: Bytes::new(), inputs: None, ..Arc::unwrap_or_clone(self.job) };
        Self { job: Arc::new(job), inputs: None, ..self }
    }

    /// Its variables and input files, by their hashes.
    pub fn shared(&self) -> impl Iterator<Item = (FilesId, &Bytes)> {
        [(self.job.variables, &self.variables)].into_iter().chain(self.job.inputs.zip(self.inputs.as_ref()))
    }

    pub fn with_shared(
        id: JobId,
        job: Arc<PackedJob>,
        find: impl Fn(&FilesId) -> Option<Bytes>,
    ) -> Option<Self> {
        let inputs = match &job.inputs {
            Some(hash) => Some(find(hash)?),
            None => None,
        };
        Some(Self { id, variables: find(&job.variables)?, inputs, job })
    }
}

impl State {
    /// Adds a job of the history to a copy that is only read. See `Record::unpack` for `is_brief`.
    pub fn show_record(&mut self, record: &Record, is_brief: bool) {
        let Unpacked { job, attempts } = record.unpack(is_brief);
        self.jobs.insert(record.id.clone(), Arc::new(job));
        self.attempts.by_job.insert(record.id.clone(), Arc::new(attempts));
    }
}

//! The parameter `fields` of `GET /v1/batches`, which selects the members of each item.

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

use super::ListedBatch;

/// A member of a listed batch that a request can select.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BatchField {
    Name,
    Owner,
    Priority,
    Parallel,
    Gang,
    Array,
    Dependencies,
    Args,
    CpuMillis,
    MemoryBytes,
    MaxDuration,
    SubmittedAt,
    EndedAt,
    Tasks,
    Slurm,
}

impl BatchField {
    const ALL: [Self; 15] = [
        Self::Name,
        Self::Owner,
        Self::Priority,
        Self::Parallel,
        Self::Gang,
        Self::Array,
        Self::Dependencies,
        Self::Args,
        Self::CpuMillis,
        Self::MemoryBytes,
        Self::MaxDuration,
        Self::SubmittedAt,
        Self::EndedAt,
        Self::Tasks,
        Self::Slurm,
    ];

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::Owner => "owner",
            Self::Priority => "priority",
            Self::Parallel => "parallel",
            Self::Gang => "gang",
            Self::Array => "array",
            Self::Dependencies => "dependencies",
            Self::Args => "args",
            Self::CpuMillis => "cpu_millis",
            Self::MemoryBytes => "memory_bytes",
            Self::MaxDuration => "max_duration",
            Self::SubmittedAt => "submitted_at",
            Self::EndedAt => "ended_at",
            Self::Tasks => "tasks",
            Self::Slurm => "slurm",
        }
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|field| field.as_str() == text);
        known.ok_or_else(|| format!("it is one of {}", Self::ALL.map(Self::as_str).join(", ")))
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A set of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchFields(u32);

impl BatchFields {
    /// Those that a request without `fields` gets.
    pub const USUAL: Self = Self(!BatchField::Slurm.bit());

    pub fn has(self, field: BatchField) -> bool {
        self.0 & field.bit() != 0
    }

    pub fn iter(self) -> impl Iterator<Item = BatchField> {
        BatchField::ALL.into_iter().filter(move |field| self.has(*field))
    }

    /// The query parameters that select them.
    pub fn parameters(self) -> Vec<(&'static str, String)> {
        self.iter().map(|field| ("fields", field.as_str().to_owned())).collect()
    }
}

impl FromIterator<BatchField> for BatchFields {
    fn from_iter<I: IntoIterator<Item = BatchField>>(fields: I) -> Self {
        Self(fields.into_iter().fold(0, |bits, field| bits | field.bit()))
    }
}

/// Serializes `batch` with the members that a request has selected.
#[derive(Debug)]
pub struct SelectedBatch {
    pub batch: ListedBatch,
    /// `None` if the request has no `fields`.
    pub fields: Option<BatchFields>,
}

impl Serialize for SelectedBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use BatchField as Field;

        let batch = &self.batch;
        let Some(fields) = self.fields else { return batch.serialize(serializer) };
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("job_id", &batch.job_id)?;
        map.serialize_entry("queue", &batch.queue)?;
        map.serialize_entry("progress", &batch.progress)?;

        for field in fields.iter() {
            let name = field.as_str();
            match field {
                Field::Name if batch.name.is_some() => map.serialize_entry(name, &batch.name)?,
                Field::Owner if batch.owner.is_some() => map.serialize_entry(name, &batch.owner)?,
                Field::Priority if batch.priority != 0 => map.serialize_entry(name, &batch.priority)?,
                Field::Parallel if batch.parallel != 0 => map.serialize_entry(name, &batch.parallel)?,
                Field::Gang if batch.gang => map.serialize_entry(name, &batch.gang)?,
                Field::Array if batch.array.is_some() => map.serialize_entry(name, &batch.array)?,
                Field::Dependencies if !batch.dependencies.is_empty() => {
                    map.serialize_entry(name, &batch.dependencies)?;
                }
                Field::Args if !batch.args.is_empty() => map.serialize_entry(name, &batch.args)?,
                Field::CpuMillis if batch.cpu_millis != 0 => map.serialize_entry(name, &batch.cpu_millis)?,
                Field::MemoryBytes if batch.memory_bytes != 0 => {
                    map.serialize_entry(name, &batch.memory_bytes)?;
                }
                Field::MaxDuration if batch.max_duration.is_some() => {
                    map.serialize_entry(name, &batch.max_duration)?;
                }
                Field::SubmittedAt => map.serialize_entry(name, &batch.submitted_at)?,
                Field::EndedAt if batch.ended_at.is_some() => map.serialize_entry(name, &batch.ended_at)?,
                Field::Tasks if !batch.tasks.is_empty() => map.serialize_entry(name, &batch.tasks)?,
                Field::Slurm if batch.slurm.is_some() => map.serialize_entry(name, &batch.slurm)?,
                // A reader takes a missing member for null, empty, false or 0.
                _ => {}
            }
        }
        map.end()
    }
}

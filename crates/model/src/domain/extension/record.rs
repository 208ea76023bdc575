//! Log records that hold released and extended commands.
//!
//! Without an extended command, each type here has the bytes and the hash of its released twin at every
//! level: `LogRecord` of `Record`, `Round` of `Batch`, `Step` of `KeyedCommand`, `Operation` of `Command`.

use std::fmt;

use serde::de::value::{EnumAccessDeserializer, U32Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::command::ExtendedCommand;
use crate::codec::{FeatureLevel, level_2, level_4};
use crate::domain::{
    Batch, Command, KeyedCommand, LogicalTime, Record, RequestKey, Revision, RoundAfter, SessionNumber,
    SessionStart,
};

/// One entry of the log; see [`Record`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LogRecord {
    /// As [`Record::Begin`].
    Begin(SessionStart),
    /// As [`Record::Round`].
    Round(Round),
    /// As [`Record::RoundAfter`].
    RoundAfter(Revision, Round),
    /// As [`Record::Found`].
    Found(#[serde(with = "level_2::variant")] FeatureLevel, SessionStart),
}

/// The steps of one round; see [`Batch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// The session that decided them.
    pub session: SessionNumber,
    /// When the leader decided.
    pub at: LogicalTime,
    /// What was decided.
    pub steps: Vec<Step>,
}

/// An operation and the key under which its answer is remembered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The client's key, if it gave one.
    pub key: Option<RequestKey>,
    /// What to do.
    pub operation: Operation,
}

/// A command of any level.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most steps are released commands, and need no allocation")]
pub enum Operation {
    /// A command of levels 1 to 3.
    Released(Command),
    /// A later one.
    Extended(Box<ExtendedCommand>),
}

impl LogRecord {
    /// Its round, unless it begins a session.
    pub fn round(&self) -> Option<&Round> {
        match self {
            Self::Round(round) | Self::RoundAfter(_, round) => Some(round),
            Self::Begin(_) | Self::Found(..) => None,
        }
    }

    /// `None` if it holds an extended command.
    pub fn into_released(self) -> Option<Record> {
        Some(match self {
            Self::Begin(start) => Record::Begin(start),
            Self::Round(round) => Record::Round(round.into_released()?),
            Self::RoundAfter(after, round) => {
                Record::RoundAfter(RoundAfter { after, batch: round.into_released()? })
            }
            Self::Found(level, start) => Record::Found { level, start },
        })
    }
}

impl Round {
    fn into_released(self) -> Option<Batch> {
        let released = |Step { key, operation }| match operation {
            Operation::Released(command) => Some(KeyedCommand { key, command }),
            Operation::Extended(_) => None,
        };
        let commands = self.steps.into_iter().map(released).collect::<Option<_>>()?;
        Some(Batch { session: self.session, at: self.at, commands })
    }
}

impl Operation {
    /// The released command that it is or extends.
    pub fn released(&self) -> Option<&Command> {
        match self {
            Self::Released(command) => Some(command),
            Self::Extended(command) => command.released(),
        }
    }

    /// See [`Command::is_release`].
    pub fn is_release(&self) -> bool {
        self.released().is_some_and(Command::is_release)
    }
}

impl From<Record> for LogRecord {
    fn from(record: Record) -> Self {
        match record {
            Record::Begin(start) => Self::Begin(start),
            Record::Round(batch) => Self::Round(batch.into()),
            Record::RoundAfter(RoundAfter { after, batch }) => Self::RoundAfter(after, batch.into()),
            Record::Found { level, start } => Self::Found(level, start),
        }
    }
}

impl From<Batch> for Round {
    fn from(Batch { session, at, commands }: Batch) -> Self {
        Self { session, at, steps: commands.into_iter().map(Step::from).collect() }
    }
}

impl From<KeyedCommand> for Step {
    fn from(KeyedCommand { key, command }: KeyedCommand) -> Self {
        Self { key, operation: Operation::Released(command) }
    }
}

impl From<ExtendedCommand> for Operation {
    fn from(command: ExtendedCommand) -> Self {
        Self::Extended(Box::new(command))
    }
}

/// An extended command is encoded as this variant of `Command`, which has fewer.
const EXTENDED_INDEX: u32 = 64;

impl Serialize for Operation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Released(command) => command.serialize(serializer),
            Self::Extended(command) => {
                level_4::note_needed();
                serializer.serialize_newtype_variant("Command", EXTENDED_INDEX, "Extended", command)
            }
        }
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Command", &[], OperationVisitor)
    }
}

struct OperationVisitor;

impl<'de> Visitor<'de> for OperationVisitor {
    type Value = Operation;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Operation, A::Error> {
        let (index, content) = access.variant()?;
        if index == EXTENDED_INDEX && level_4::is_in_use() {
            return content.newtype_variant().map(Operation::Extended);
        }
        Command::deserialize(EnumAccessDeserializer::new(ReadVariant { index, content }))
            .map(Operation::Released)
    }
}

/// A variant whose index has been read.
struct ReadVariant<V> {
    index: u32,
    content: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for ReadVariant<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.index))?, self.content))
    }
}

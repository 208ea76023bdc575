//! The encoding of a remembered answer, which keeps the level at which it was given.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{FeatureLevel, at_level};
use crate::idempotency::Remembered;
use crate::{Rejection, Reply};

/// A stored answer. It names its own level, because the answers of level 1 stay in the table, as bytes, after
/// an upgrade. The first two variants are those of `Result`.
#[derive(Serialize, Deserialize)]
enum StoredResult<'a> {
    Ok(Cow<'a, Reply>),
    Err(Cow<'a, Rejection>),
    Level2(AtLevel<'a, 2>),
    Level3(AtLevel<'a, 3>),
    Level4(AtLevel<'a, 4>),
    Level5(AtLevel<'a, 5>),
    Level6(AtLevel<'a, 6>),
    Level7(AtLevel<'a, 7>),
    Level8(AtLevel<'a, 8>),
}

/// An answer that is encoded at `LEVEL`, whichever level is in use.
struct AtLevel<'a, const LEVEL: u16>(Cow<'a, Result<Reply, Rejection>>);

impl<const LEVEL: u16> Serialize for AtLevel<'_, LEVEL> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        at_level(FeatureLevel(LEVEL), || self.0.serialize(serializer))
    }
}

impl<'de, const LEVEL: u16> Deserialize<'de> for AtLevel<'_, LEVEL> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        at_level(FeatureLevel(LEVEL), || Cow::deserialize(deserializer)).map(Self)
    }
}

impl Serialize for Remembered {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let result = match (self.level, &*self.result) {
            (FeatureLevel::ONE, Ok(reply)) => StoredResult::Ok(Cow::Borrowed(reply)),
            (FeatureLevel::ONE, Err(rejection)) => StoredResult::Err(Cow::Borrowed(rejection)),
            (FeatureLevel::TWO, result) => StoredResult::Level2(AtLevel(Cow::Borrowed(result))),
            (FeatureLevel::THREE, result) => StoredResult::Level3(AtLevel(Cow::Borrowed(result))),
            (FeatureLevel::FOUR, result) => StoredResult::Level4(AtLevel(Cow::Borrowed(result))),
            (FeatureLevel::FIVE, result) => StoredResult::Level5(AtLevel(Cow::Borrowed(result))),
            (FeatureLevel::SIX, result) => StoredResult::Level6(AtLevel(Cow::Borrowed(result))),
            (FeatureLevel::SEVEN, result) => StoredResult::Level7(AtLevel(Cow::Borrowed(result))),
            (_, result) => StoredResult::Level8(AtLevel(Cow::Borrowed(result))),
        };
        at_level(FeatureLevel::ONE, || (&self.request, self.at, self.revision, result).serialize(serializer))
    }
}

impl<'de> Deserialize<'de> for Remembered {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (request, at, revision, result) =
            at_level(FeatureLevel::ONE, || Deserialize::deserialize(deserializer))?;
        let (level, result) = match result {
            StoredResult::Ok(reply) => (FeatureLevel::ONE, Ok(reply.into_owned())),
            StoredResult::Err(rejection) => (FeatureLevel::ONE, Err(rejection.into_owned())),
            StoredResult::Level2(result) => (FeatureLevel::TWO, result.0.into_owned()),
            StoredResult::Level3(result) => (FeatureLevel::THREE, result.0.into_owned()),
            StoredResult::Level4(result) => (FeatureLevel::FOUR, result.0.into_owned()),
            StoredResult::Level5(result) => (FeatureLevel::FIVE, result.0.into_owned()),
            StoredResult::Level6(result) => (FeatureLevel::SIX, result.0.into_owned()),
            StoredResult::Level7(result) => (FeatureLevel::SEVEN, result.0.into_owned()),
            StoredResult::Level8(result) => (FeatureLevel::EIGHT, result.0.into_owned()),
        };
        Ok(Self { request, at, revision, result: Arc::new(result), level })
    }
}

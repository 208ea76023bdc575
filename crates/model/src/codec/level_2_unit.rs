//! Marks a variant without fields that level 2 added: `#[serde(with = "crate::codec::level_2_unit")]` on the
//! variant.

use serde::{Deserializer, Serializer};

use super::level_2::variant;

/// As [`variant::serialize`].
///
/// # Errors
/// Errors of `serializer`.
pub fn serialize<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
    variant::serialize(&(), serializer)
}

/// As [`variant::deserialize`].
///
/// # Errors
/// Errors of `deserializer`; also at level 1.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    variant::deserialize(deserializer)
}

//! Versioned fields: one Rust type with an encoding for each feature level.
//!
//! The encoding is positional, so a reader must know which fields are there. serde passes no context to a
//! field; the level is therefore a thread-local value that [`at_level`] sets for the length of one
//! synchronous call. Outside such a call the level is 1.
//!
//! - A field marked `#[serde(with = "level_2")]` takes no bytes below level 2 and is read as its default.
//! - A variant marked `#[serde(with = "level_2::variant")]` does not exist below level 2.
//! - `level_3` and the later modules mark fields and variants in the same way.
//! - Encoding refuses a value that its level can not hold. It never drops a field silently.

use std::cell::Cell;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::CodecError;

/// The set of stored formats and replicated behaviour that every member of a cluster supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The level of the first release.
    pub const ONE: Self = Self(1);
    /// The level of release 0.2.
    pub const TWO: Self = Self(2);
    /// The level of release 0.3.
    pub const THREE: Self = Self(3);
    /// The level of release 0.4.
    pub const FOUR: Self = Self(4);
    /// The level of release 0.5.
    pub const FIVE: Self = Self(5);
    /// The level of release 0.6.
    pub const SIX: Self = Self(6);
    /// The level of release 0.7.
    pub const SEVEN: Self = Self(7);
    /// The level of release 0.8.
    pub const EIGHT: Self = Self(8);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self::EIGHT;
    /// A leader raises a lower level to this one before it serves.
    pub const OLDEST_SERVED: Self = Self::SEVEN;
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::ONE
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

thread_local! {
    /// The level in use.
    static LEVEL: Cell<FeatureLevel> = const { Cell::new(FeatureLevel::ONE) };
    /// The highest level that a serialized value has needed since [`needed_by`] began.
    static NEEDED: Cell<FeatureLevel> = const { Cell::new(FeatureLevel::ONE) };
}

/// Restores a thread-local value, also during a panic.
struct Restore(&'static std::thread::LocalKey<Cell<FeatureLevel>>, FeatureLevel);

impl Drop for Restore {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

/// Runs `work`, which encodes, decodes or hashes values, at `level`.
pub fn at_level<T>(level: FeatureLevel, work: impl FnOnce() -> T) -> T {
    let _restore = Restore(&LEVEL, LEVEL.replace(level));
    work()
}

/// Runs `work` and also returns the lowest level that holds every value that it serialized.
pub fn needed_by<T>(work: impl FnOnce() -> T) -> (T, FeatureLevel) {
    let outer = NEEDED.replace(FeatureLevel::ONE);
    let result = work();
    let needed = NEEDED.get();
    NEEDED.set(outer.max(needed));
    (result, needed)
}

/// Runs `encode`, and refuses its result if the level in use does not hold the value.
pub(super) fn checked<T>(encode: impl FnOnce() -> T) -> Result<T, CodecError> {
    match needed_by(encode) {
        (_, needed) if needed > LEVEL.get() => {
            Err(CodecError::Unencodable { reason: format!("the value needs feature level {needed}") })
        }
        (encoded, _) => Ok(encoded),
    }
}

/// The serde attributes that mark the fields and variants of one level.
macro_rules! attributes {
    ($level:expr) => {
        use serde::{Deserialize, Deserializer, Serialize, Serializer};

        use super::{FeatureLevel, LEVEL, NEEDED};

        /// Whether the level in use holds values of this level.
        pub fn is_in_use() -> bool {
            LEVEL.get() >= $level
        }

        /// Notes that the value being serialized needs this level.
        pub fn note_needed() {
            NEEDED.set(NEEDED.get().max($level));
        }

        /// Writes the field, unless the level in use is lower and the field has its default.
        ///
        /// # Errors
        /// Errors of `serializer`.
        pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
        where
            T: Serialize + Default + PartialEq,
            S: Serializer,
        {
            if *value != T::default() {
                note_needed();
            } else if LEVEL.get() < $level {
                return serializer.serialize_unit();
            }
            value.serialize(serializer)
        }

        /// Reads the field, or gives its default at a lower level.
        ///
        /// # Errors
        /// Errors of `deserializer`.
        pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
        where
            T: Deserialize<'de> + Default,
            D: Deserializer<'de>,
        {
            if LEVEL.get() < $level {
                <()>::deserialize(deserializer).map(|()| T::default())
            } else {
                T::deserialize(deserializer)
            }
        }

        /// A borrowed field, for code that serializes a struct field by field.
        #[derive(Debug)]
        pub struct Field<'a, T>(pub &'a T);

        impl<T: Serialize + Default + PartialEq> Serialize for Field<'_, T> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serialize(self.0, serializer)
            }
        }

        /// Marks a variant without fields that this level added. The attribute goes on the variant.
        pub mod unit {
            pub use super::variant::deserialize;

            /// Notes that the value needs this level.
            pub fn serialize<S: serde::Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
                super::variant::serialize(&(), serializer)
            }
        }

        /// Marks a variant that this level added. The attribute goes on the variant's first field.
        pub mod variant {
            use serde::de::Error as _;
            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            use super::{FeatureLevel, LEVEL, note_needed};

            /// Writes the field, and notes that the value needs this level.
            ///
            /// # Errors
            /// Errors of `serializer`.
            pub fn serialize<T: Serialize, S: Serializer>(
                value: &T,
                serializer: S,
            ) -> Result<S::Ok, S::Error> {
                note_needed();
                value.serialize(serializer)
            }

            /// Reads the field.
            ///
            /// # Errors
            /// Errors of `deserializer`; also at a lower level.
            pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
                deserializer: D,
            ) -> Result<T, D::Error> {
                if LEVEL.get() < $level {
                    let (needed, found) = ($level, LEVEL.get());
                    let problem = format!("a variant of feature level {needed} in data of level {found}");
                    return Err(D::Error::custom(problem));
                }
                T::deserialize(deserializer)
            }
        }
    };
}

/// Marks a field that level 2 added. The default of its type must mean "as at level 1".
pub mod level_2 {
    attributes!(FeatureLevel::TWO);
}

/// Marks a field that level 3 added. The default of its type must mean "as at level 2".
pub mod level_3 {
    attributes!(FeatureLevel::THREE);
}

/// Marks a field that level 4 added. The default of its type must mean "as at level 3".
pub mod level_4 {
    attributes!(FeatureLevel::FOUR);
}

/// Marks a field that level 5 added. The default of its type must mean "as at level 4".
pub mod level_5 {
    attributes!(FeatureLevel::FIVE);
}

/// Marks a field that level 6 added. The default of its type must mean "as at level 5".
pub mod level_6 {
    attributes!(FeatureLevel::SIX);
}

/// Marks a field that level 7 added. The default of its type must mean "as at level 6".
pub mod level_7 {
    attributes!(FeatureLevel::SEVEN);
}

/// Marks a field that level 8 added. The default of its type must mean "as at level 7".
pub mod level_8 {
    attributes!(FeatureLevel::EIGHT);
}

/// Marks a field that the levels below 8 store in another place, to which `formats` moves it. Below
/// level 8 it takes no bytes here, even if it is set.
pub mod moved_in_8 {
    use serde::{Serialize, Serializer};

    pub use super::level_8::deserialize;

    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if super::level_8::is_in_use() { value.serialize(serializer) } else { serializer.serialize_unit() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        name: String,
        jobs: u64,
    }

    /// `Released` with one more field, in the middle.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Grown {
        name: String,
        #[serde(with = "level_2")]
        weight: Option<u32>,
        jobs: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Old(u8),
        New(#[serde(with = "level_2::variant")] u8),
    }

    fn grown(weight: Option<u32>) -> Grown {
        Grown { name: "batch".to_owned(), weight, jobs: 7 }
    }

    #[test]
    fn a_new_field_leaves_the_bytes_of_level_1_unchanged() {
        let released = encode(&Released { name: "batch".to_owned(), jobs: 7 }).unwrap();
        assert_eq!(encode(&grown(None)).unwrap(), released);
        assert_eq!(decode(&released, released.len()), Ok(grown(None)));
    }

    #[test]
    fn level_2_holds_a_new_field_whether_it_is_set_or_not() {
        for (weight, needed) in [(None, FeatureLevel::ONE), (Some(3), FeatureLevel::TWO)] {
            at_level(FeatureLevel::TWO, || {
                let (bytes, found) = needed_by(|| encode(&grown(weight)).unwrap());
                assert_eq!((decode(&bytes, bytes.len()), found), (Ok(grown(weight)), needed));
            });
        }
    }

    #[test]
    fn level_1_refuses_a_field_that_is_set_and_a_new_variant() {
        assert!(matches!(encode(&grown(Some(3))), Err(CodecError::Unencodable { .. })));
        assert!(matches!(encode(&Kind::New(1)), Err(CodecError::Unencodable { .. })));
        let bytes = at_level(FeatureLevel::TWO, || encode(&Kind::New(1))).unwrap();
        assert!(matches!(decode::<Kind>(&bytes, bytes.len()), Err(CodecError::Malformed { .. })));
        assert!(encode(&Kind::Old(1)).is_ok(), "a refusal does not affect the next value");
    }

    #[test]
    fn the_level_is_restored_after_a_panic() {
        assert!(
            std::panic::catch_unwind(|| at_level(FeatureLevel::TWO, || panic!("in a serializer"))).is_err()
        );
        assert_eq!(LEVEL.get(), FeatureLevel::ONE);
    }
}

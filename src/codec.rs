//! Binary serialization with fixed options, and a versioned, checksummed envelope.

pub use slotkeeper_model::codec::{
    CodecError, ENVELOPE_BYTES, FeatureLevel, Format, LARGEST_DECODABLE_BYTES, Pieces, at_level,
    check_version, compress, decode, decode_yielding, decompress, encode, encode_onto, encoded_bytes,
    needed_by, open, open_bytes, open_known, seal, seal_bytes, seal_into, sealed_bytes,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_model::codec::decode_resting;

/// Marks a field that level 2 added.
pub mod level_2 {
    pub use slotkeeper_model::codec::level_2::{Field, deserialize, is_in_use, note_needed, serialize};

    /// Marks a variant that level 2 added.
    pub mod variant {
        pub use slotkeeper_model::codec::level_2::variant::{deserialize, serialize};
    }
}

/// Marks a variant without fields that level 2 added: `#[serde(with = "crate::codec::level_2_unit")]` on the
/// variant.
pub mod level_2_unit {
    pub use slotkeeper_model::codec::level_2_unit::{deserialize, serialize};
}

//! Binary serialization with fixed options, and a versioned, checksummed envelope.
//!
//! `encode` and `decode` (`plain`) convert values to and from bytes. `seal` and `open` (`envelope`) add kind,
//! version, length and checksum, so a reader can say why it rejects bytes. `pieces` streams an envelope, and
//! `compression` shrinks data in memory. No other module uses the encoding and compression crates.
//!
//! - The options never change within a release line.
//! - Decoding rejects trailing bytes, allocates at most a small multiple of its input, and never panics.
//! - Each `Format` is declared by the module that owns the type, not here.
//! - The encoding is positional. Enum variants may only be appended, and encoded types cannot use the serde
//!   attributes `flatten`, `untagged`, `tag` or `skip*`.

mod compression;
mod envelope;
mod error;
mod level;
mod pieces;
mod plain;

pub use compression::{compress, decompress};
pub use envelope::{
    ENVELOPE_BYTES, Format, check_version, open, open_bytes, open_known, seal, seal_bytes, sealed_bytes,
};
pub use error::CodecError;
pub use level::{FeatureLevel, at_level, level_2, needed_by};
pub use level::{level_3, level_4, level_5, level_6, level_7, level_8, moved_in_8};
pub use pieces::{Pieces, seal_into};
pub use plain::{LARGEST_DECODABLE_BYTES, decode, decode_yielding, encode, encode_onto, encoded_bytes};

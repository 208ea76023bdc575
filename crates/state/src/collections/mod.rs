//! Deterministic collections for the replicated state. Most are copy-on-write, so a snapshot is a cheap
//! clone.
//!
//! `cow_map` underlies `cow_set` and `cow_queue`. `packed_queue` stores encoded values, `digest_index` finds
//! them by hash, and `lookup_cache` speeds up repeated searches.

#![deny(
    clippy::float_arithmetic,
    clippy::as_conversions,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::iter_over_hash_type,
    missing_docs
)]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod cow_map;
pub(crate) mod cow_queue;
pub(crate) mod cow_set;
pub(crate) mod digest_index;
pub mod lookup_cache;
pub(crate) mod packed_queue;

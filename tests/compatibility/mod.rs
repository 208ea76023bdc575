//! Compatibility with other releases: the answers of a later server.
//!
//! `tests/compatibility/run` tests against the programs of the last release, which it builds from the git
//! history.

#[allow(deprecated, reason = "released programs use the old calls")]
mod later_answers;

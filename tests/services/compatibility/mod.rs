//! Compatibility with other releases: the answers of a later server.
//!
//! `tests/release/upgrade` tests against the programs of the last release, which it builds from the git
//! history.

mod later_answers;

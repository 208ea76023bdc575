//! Compatibility with other releases: the public paths of the first release, and the answers of a later server.
//!
//! `tests/compatibility/run` tests against the programs of the first release, which it builds from the git history.

mod later_answers;
mod public_paths;
#[path = "../../src/client/tests/scripted_server.rs"]
mod scripted_server;

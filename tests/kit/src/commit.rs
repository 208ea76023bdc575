//! The commit that a failure names, so that it can be repeated elsewhere.

use std::process::Command;

/// Its short name, with `-dirty` where files differ from it, or `unknown` outside of a repository.
pub fn commit() -> String {
    let said = Command::new("git").args(["describe", "--always", "--dirty", "--exclude=*"]).output();
    let said = said.ok().filter(|output| output.status.success());
    said.map_or("unknown".to_owned(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

//! The README's example. It needs `curl`, which plain `cargo test` may not assume.

use crate::tutorial::{follow, page, steps_of};

#[test]
fn an_allocation_by_curl_outlives_a_killed_leader() {
    let readme = page("README.md");
    assert!(steps_of(&readme).iter().any(|(command, _)| *command == "slotkeeper dev kill leader"));
    follow(&readme, &[]);
}

//! The README's examples. The first needs `curl`, which plain `cargo test` may not assume.

use crate::tutorial::{follow, page, steps_of};

#[test]
fn an_allocation_and_a_job_each_outlive_a_killed_leader() {
    let readme = page("README.md");
    let kills = steps_of(&readme).into_iter().filter(|(command, _)| *command == "slotkeeper dev kill leader");
    assert_eq!(kills.count(), 2);

    follow(&readme, &["--allow-commands"]);
}

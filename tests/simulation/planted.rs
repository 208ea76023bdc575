//! Deliberate bugs in the harness's own layers, which prove that the checks detect them.
//!
//! `SLOTKEEPER_PLANTED` selects one; the shipped program has no such switch. Bugs in the program itself are
//! patches in `chaos/planted/`.

use std::cell::OnceCell;

/// The bugs that the harness implements. All others are patches to the product.
const OF_THE_HARNESS: [&str; 6] = [
    "acknowledgement-before-sync",
    "purge-before-snapshot",
    "read-without-barrier",
    "truncate-leaves-a-hole",
    "vote-not-synced",
    "wiped-node",
];

thread_local! {
    static PLANTED: OnceCell<String> = const { OnceCell::new() };
}

/// Refuses a name that plants nothing here: a run without the bug would look like one that does not find it.
/// `chaos/planted-bugs` sets `SLOTKEEPER_PATCHED` in the copy that has the patches.
pub fn check() {
    let name = std::env::var("SLOTKEEPER_PLANTED").unwrap_or_default();
    let is_here = name.is_empty() || OF_THE_HARNESS.contains(&name.as_str());
    assert!(
        is_here || std::env::var_os("SLOTKEEPER_PATCHED").is_some(),
        "no bug `{name}` can be switched on here; `chaos/planted-bugs --list` names all, `chaos/planted-bugs NAME` plants one"
    );
}

/// Whether this bug is planted in this run.
pub fn is(name: &str) -> bool {
    PLANTED.with(|planted| {
        planted.get_or_init(|| std::env::var("SLOTKEEPER_PLANTED").unwrap_or_default()) == name
    })
}

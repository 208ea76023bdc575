//! Tests of the checks that end each drill.

use slotkeeper_testkit::history::{Happening, Line};
use slotkeeper_testkit::processes::{data_directories, data_max_bytes, documented_statuses, panic_in};
use slotkeeper_testkit::verdict::{REMEMBERED_MIN, first_remembered};

#[test]
fn a_panic_counts_unless_the_process_was_ending() {
    let ending = "thread 'a' panicked at b\na panic while the process ends place=b";
    assert_eq!(panic_in(ending), None);
    assert!(panic_in(&format!("{ending}\nthread 'c' panicked at d")).is_some());
    assert!(panic_in("ERROR a panic in the handling of a request; please report it").is_some());
    assert_eq!(documented_statuses(), [0, 2, 3, 74, 75, 76, 77]);
}

#[test]
fn the_data_of_every_server_is_measured_also_of_one_that_took_the_place_of_another() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["data-0", "new-data-3", "hooks"] {
        std::fs::create_dir(folder.path().join(name)).unwrap();
    }
    std::fs::write(folder.path().join("data-of-a-run.json"), "{}").unwrap();
    let mut measured = data_directories(folder.path());
    measured.sort();
    assert_eq!(measured, [folder.path().join("data-0"), folder.path().join("new-data-3")]);
}

#[test]
fn a_server_may_have_more_on_disk_the_more_is_alive() {
    let folder = tempfile::tempdir().unwrap();
    let least = data_max_bytes(folder.path());
    assert!((64 << 20..=70 << 20).contains(&least), "{least}");
    std::fs::create_dir(folder.path().join("snapshots")).unwrap();
    std::fs::File::create(folder.path().join("snapshots/snap-1-2-0")).unwrap().set_len(20 << 20).unwrap();
    assert_eq!(data_max_bytes(folder.path()), 264 << 20);
}

#[test]
fn a_grant_may_be_forgotten_only_after_as_many_releases_as_the_service_remembers() {
    let line = |what| Line { began_ms: 0, ended_ms: 0, tries: 1, revision: Some(1), what };
    let granted = || line(Happening::Granted { job: "a".to_owned(), slots: Vec::new() });
    let release = |number: usize| line(Happening::Released { job: "a".to_owned(), id: number.to_string() });
    let mut lines = vec![granted(), granted()];
    lines.extend((1..REMEMBERED_MIN).map(release));
    assert_eq!(first_remembered(&lines), 0, "one release is missing");
    lines.push(release(REMEMBERED_MIN));
    assert_eq!(first_remembered(&lines), 2, "both grants are before all of the releases");
    lines.extend([granted(), release(REMEMBERED_MIN + 1)]);
    assert_eq!(first_remembered(&lines), 3);
}

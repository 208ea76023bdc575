//! The ApplicationMaster on a real YARN, called as a webhook. `tests/run system/yarn contract` starts both.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use crate::providers::bench::Bench;

/// All tests share one ApplicationMaster. Its workers find their test's script by the start of their id.
fn bench() -> (Bench, ()) {
    let shared = std::env::var("TEST_YARN_FOLDER").expect("start these tests with tests/run system/yarn");
    let shared = PathBuf::from(shared);
    let keys = serde_json::from_slice(&fs::read(shared.join("keys.json")).unwrap()).unwrap();
    let bench = Bench::new("webhook", |_, _| keys);

    // Containers run as another user.
    fs::set_permissions(bench.path(""), Permissions::from_mode(0o777)).unwrap();
    symlink(bench.path(""), shared.join(format!("worker-{}", &bench.cluster[..8]))).unwrap();
    (bench, ())
}

crate::providers::contract::suite!(bench());

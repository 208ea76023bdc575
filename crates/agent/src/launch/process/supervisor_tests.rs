//! A supervisor through its protocol.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use uuid::Uuid;

use super::protocol::{self, End, Hello, Notice, Open, Reader, Request, VERSION, boot_clock};
use crate::launch::Supervisor;

const PATIENCE: Duration = Duration::from_secs(120);

fn start(number: u128, dir_chunks: &[&Path]) -> Request {
    let plan = json!({
        "id": Uuid::from_u128(number), "allocation": {}, "program": "/bin/sleep", "args": ["300"], "env": {},
        "dir_chunks": dir_chunks, "profile": {}, "stop_grace": PATIENCE, "keep_for": Duration::ZERO,
        "output_file_bytes": 100, "output_files_kept": 1,
    });
    Request::Start(serde_json::from_str(&plan.to_string()).unwrap())
}

#[test]
fn an_unpacking_that_hangs_delays_no_start_signal_or_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let chunk = dir.path().join("chunk");
    assert!(Command::new("mkfifo").arg(&chunk).status().unwrap().success());
    let (agent, theirs) = UnixStream::pair().unwrap();
    agent.set_read_timeout(Some(PATIENCE)).unwrap();
    std::thread::spawn(move || Supervisor::default().serve(&theirs, true));

    let open = Open {
        version: VERSION,
        work_dir: dir.path().to_owned(),
        isolate: false,
        runtimes: Vec::new(),
        stops_with_agent: false,
        reads_journals: true,
    };
    protocol::write(&agent, &open).unwrap();
    let mut notices = Reader::new(&agent).unwrap();
    notices.expect::<Hello>().unwrap();
    protocol::write(&agent, &start(1, &[&chunk])).unwrap();
    // This returns once the supervisor reads the chunk, which then never ends.
    let _writer = std::fs::File::create(&chunk).unwrap();

    let mut ask = |request: Request| {
        protocol::write(&agent, &request).unwrap();
        notices.next::<Notice>().unwrap()
    };
    assert!(matches!(ask(start(2, &[])), Notice::Started { .. }));
    assert!(matches!(ask(start(3, &[])), Notice::Started { .. }));
    let signalled = ask(Request::Signal { id: Uuid::from_u128(2), name: "TERM".to_owned() });
    assert!(matches!(signalled, Notice::Ended { end: End::Exited(exit), .. } if exit.signal == Some(15)));
    assert!(matches!(ask(Request::Lease(boot_clock())), Notice::Ended { end: End::Expired, .. }));
}

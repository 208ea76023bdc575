//! A command or route that destroys never widens an empty or unknown filter.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::launch_site::Site;

const COMMANDS: &[&str] = &[
    "jobs cancel",
    "jobs cancel ''",
    "jobs cancel job --task ''",
    "jobs cancel job --task 9",
    "jobs cancel --queue ''",
    "jobs cancel --queue absent",
    "jobs cancel --name ''",
    "jobs cancel --owner ''",
    "jobs cancel --state ''",
    "jobs cancel --mine",
    "jobs delete",
    "jobs delete --since ''",
    "jobs delete --before ''",
    "jobs retry job --task ''",
    "jobs signal job TERM --task ''",
    "release job",
    "release job ''",
    "task-managers drain ''",
    "tokens revoke ''",
    "invitations revoke ''",
    "users disable ''",
];

/// Each with its body and its status.
const REQUESTS: &[(&str, &str, u16)] = &[
    ("DELETE /v1/jobs/", "", 404),
    ("DELETE /v1/jobs/job?task=1", "", 400),
    ("DELETE /v1/jobs/job?job_master_id=", "", 400),
    ("DELETE /v1/jobs/job/allocations/", "", 404),
    ("DELETE /v1/jobs/job/batch?task=1", "", 400),
    ("DELETE /v1/jobs/job/batch/tasks/", "", 404),
    ("POST /v1/jobs/job/batch/retry?task=1", "{}", 400),
    ("POST /v1/jobs/job/release", "{}", 400),
    ("POST /v1/jobs/job/signal", r#"{"signal": "TERM", "tasks": []}"#, 400),
    ("DELETE /v1/jobs/job/batch", r#"{"task": 1}"#, 400),
    ("DELETE /v1/jobs/job", r#"{"job_master_id": "other"}"#, 400),
    ("DELETE /v1/elections/e", r#"{"term": 1}"#, 400),
    ("DELETE /v1/elections/e/records/r?term=1", r#"{"if_version": 1}"#, 400),
    ("DELETE /v1/task-managers/w", r#"{"epoch": 1}"#, 400),
];

#[test]
fn an_empty_or_unknown_filter_is_refused_and_ends_nothing() {
    let site = Site::new("slots = 2\nisolation = 'off'");
    let _agent = site.agent(&[]);
    site.submit("job", "--hold --tasks 2", "true");

    for command in COMMANDS {
        site.refuses(&format!("sk --yes {command}"), "error");
    }
    for (line, body, status) in REQUESTS {
        let mut stream = TcpStream::connect(&site.server).unwrap();
        let head = format!("{line} HTTP/1.1\r\nhost: {}\r\nconnection: close", site.server);
        let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).unwrap();

        let mut start = [0; 12];
        stream.read_exact(&mut start).unwrap();
        assert_eq!(String::from_utf8_lossy(&start), format!("HTTP/1.1 {status}"), "{line} {body}");
    }

    assert_eq!(site.ask(&["jobs", "list"])[0]["batch"]["waiting"], 2);
}

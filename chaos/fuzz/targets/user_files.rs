//! Fuzzes the files that users write, and the simulator's traces. A refusal names the file or one of its
//! lines, and an accepted trace has only consistent jobs.
//!
//! The first byte selects the parser.
#![no_main]

use std::path::Path;

use fuzz_parsers::{self as fuzzing, ReadError};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzzing::run(input, is_accepted);
});

fn is_accepted(parser: u8, bytes: &[u8]) -> bool {
    let in_file = |name: &str, is_valid: fn(&Path) -> bool| {
        fuzzing::in_empty_directory(|dir| {
            let path = dir.join(name);
            std::fs::write(&path, bytes).expect("the directory is writable");
            is_valid(&path)
        })
    };
    match parser {
        b'a' => in_file("agent.toml", fuzzing::is_agent_file),
        b'b' => in_file("batch.yaml", fuzzing::is_batch_file),
        b'f' => in_file("flink.yaml", fuzzing::is_flink_file),
        b'n' => std::str::from_utf8(bytes).is_ok_and(is_node_list),
        b'p' => in_file("pool.yaml", fuzzing::is_pool_file),
        b'q' => in_file("queues.yaml", fuzzing::is_queue_file),
        b'Q' => in_file("queues.toml", fuzzing::is_queue_file),
        b'r' => in_file("requirements.yaml", fuzzing::is_requirements_file),
        b't' => std::str::from_utf8(bytes).is_ok_and(is_trace),
        _ => false,
    }
}

fn is_trace(text: &str) -> bool {
    let shapes = accepted(text, fuzzing::read_shapes(text));
    let Some(trace) = accepted(text, fuzzing::read_trace(text)) else { return false };
    assert_eq!(shapes.map(|shapes| shapes.jobs.len()), Some(trace.jobs.len()));
    for job in &trace.jobs {
        assert!(job.desired >= job.min.max(1), "{job:?}");
        assert!(job.submit_ms.checked_add(job.run_ms).is_some(), "{job:?}");
    }
    true
}

fn is_node_list(text: &str) -> bool {
    let Some(groups) = accepted(text, fuzzing::read_nodes(text)) else { return false };
    assert!(!groups.is_empty() && groups.iter().all(|group| group.count > 0), "{groups:?}");
    true
}

fn accepted<T>(text: &str, read: Result<T, ReadError>) -> Option<T> {
    if let Err(ReadError::Line { line, problem }) = &read {
        let lines = text.split('\n').count() as u64;
        assert!((1..=lines).contains(line), "line {line} of {lines}: {problem}");
    }
    read.ok()
}

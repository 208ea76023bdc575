//! Fuzzes what Slurm's commands read: directives, options, formats, and lists of indexes and machines. Each is
//! rejected or becomes a request or a line, and a printed list or value reads as the same one.
//!
//! The first byte selects the parser.
#![no_main]

use fuzz_parsers as fuzzing;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzzing::run(input, is_accepted);
});

fn is_accepted(parser: u8, bytes: &[u8]) -> bool {
    let as_text = |is_valid: fn(&str) -> bool| std::str::from_utf8(bytes).is_ok_and(is_valid);
    match parser {
        b'a' => as_text(fuzzing::is_sacct_line),
        b'b' => fuzzing::is_batch_script(bytes),
        b'h' => as_text(fuzzing::is_host_list),
        b'i' => as_text(fuzzing::is_index_list),
        b'm' => fuzzing::is_node_message(bytes),
        b'q' => as_text(fuzzing::is_squeue_line),
        b'r' => as_text(fuzzing::is_srun_line),
        b'v' => as_text(fuzzing::is_slurm_value),
        _ => false,
    }
}

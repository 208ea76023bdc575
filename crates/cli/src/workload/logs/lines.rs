//! Cuts the output of one stream into lines, so that those of several streams do not mix.

use std::time::{Duration, Instant};

use slotkeeper_api::workload::output::last_states;

/// A line that is held back for its end is printed when it has this length.
const LINE_BYTES_MAX: usize = 64 << 10;
/// A progress bar ends no line, so its new states are printed as one line at this interval.
pub(super) const BAR_INTERVAL: Duration = Duration::from_secs(1);

/// The output that is read and not printed yet.
#[derive(Default)]
pub(super) struct Held {
    bytes: Vec<u8>,
    /// Whether the unfinished line has had a carriage return.
    has_bar: bool,
    bar_shown_at: Option<Instant>,
}

impl Held {
    pub(super) fn push(&mut self, data: &[u8]) {
        let unfinished = after_last_line(data);
        self.has_bar = (self.has_bar && unfinished == 0) || data[unfinished..].contains(&b'\r');
        self.bytes.extend_from_slice(data);
    }

    pub(super) fn keep_last_states(&mut self) {
        self.bytes = last_states(&self.bytes);
    }

    pub(super) fn has_bar(&self) -> bool {
        self.has_bar
    }

    pub(super) fn is_bar_due(&self) -> bool {
        self.has_bar && self.bar_shown_at.is_none_or(|at| at.elapsed() >= BAR_INTERVAL)
    }

    pub(super) fn take_all(&mut self) -> Vec<u8> {
        if std::mem::take(&mut self.has_bar) {
            self.bar_shown_at = Some(Instant::now());
        }
        std::mem::take(&mut self.bytes)
    }

    pub(super) fn take_lines(&mut self) -> Vec<u8> {
        let unfinished = after_last_line(&self.bytes);
        if self.bytes.len() - unfinished >= LINE_BYTES_MAX {
            return self.take_all();
        }
        let rest = self.bytes.split_off(unfinished);
        std::mem::replace(&mut self.bytes, rest)
    }
}

fn after_last_line(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1)
}

/// Splits printed output into lines without their line feeds.
#[derive(Default)]
pub(super) struct Splitter {
    /// Whether the last line was printed before its end, which then must not give an empty line.
    is_line_open: bool,
}

impl Splitter {
    pub(super) fn split<'a>(&mut self, bytes: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let skips_end = self.is_line_open && (bytes.starts_with(b"\n") || bytes.starts_with(b"\r\n"));
        self.is_line_open = bytes.last().map_or(self.is_line_open, |last| *last != b'\n');
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').skip(usize::from(skips_end));
        lines.map(|line| line.strip_suffix(b"\n").unwrap_or(line))
    }
}

/// `line` with a line feed. Each state of a progress bar overwrites the prefix, so each gets its own.
pub(super) fn prefixed(prefix: &str, line: &[u8]) -> Vec<u8> {
    let start = line.iter().position(|byte| *byte != b'\r').unwrap_or(0);
    let mut text = prefix.as_bytes().to_vec();
    for (number, state) in line[start..].split_inclusive(|byte| *byte == b'\r').enumerate() {
        if number > 0 && state != b"\r" {
            text.extend_from_slice(prefix.as_bytes());
        }
        text.extend_from_slice(state);
    }
    text.push(b'\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_due_at_once_and_an_ordinary_line_waits_for_its_end() {
        let mut held = Held::default();
        held.push(b"one\r\ntw");
        assert!(!held.is_bar_due());
        assert_eq!(held.take_lines(), b"one\r\n");
        held.push(b"o\n\r1/3");
        assert!(held.is_bar_due());
        assert_eq!(held.take_all(), b"two\n\r1/3");
        assert!(!held.has_bar());
    }

    #[test]
    fn the_end_of_a_printed_bar_gives_no_empty_line() {
        let mut splitter = Splitter::default();
        let parts: [&[u8]; 4] = [b"\r1/2\r2/2", b"", b"\n\nnext\r\n", b"\r\n"];
        let lines = parts.into_iter().flat_map(|part| splitter.split(part));
        let text: Vec<u8> = lines.flat_map(|line| prefixed("[0] ", line)).collect();
        assert_eq!(text, b"[0] 1/2\r[0] 2/2\n[0] \n[0] next\r\n[0] \r\n");
    }
}

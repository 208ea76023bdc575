//! The last bytes of a stream, kept for error reports.

use std::sync::{Arc, Mutex};

use slotkeeper_base::sync::locked;

/// The end of what a process has written. Clones share the bytes.
#[derive(Debug, Clone)]
pub(crate) struct Tail {
    bytes: Arc<Mutex<Vec<u8>>>,
    bytes_max: usize,
}

impl Tail {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: Arc::default(), bytes_max }
    }

    pub(crate) fn push(&self, chunk: &[u8]) {
        let mut bytes = locked(&self.bytes);
        bytes.extend_from_slice(chunk);
        // The states of a progress bar would displace the lines that explain a failure.
        if bytes.contains(&b'\r') {
            *bytes = slotkeeper_api::workload::output::last_states(&bytes);
        }
        let excess = bytes.len().saturating_sub(self.bytes_max);
        bytes.drain(..excess);
    }

    /// Valid UTF-8 of at most `bytes_max` bytes.
    pub(crate) fn text(&self) -> String {
        let bytes = locked(&self.bytes);
        // The cut may have split a character.
        let split = bytes.iter().take(3).take_while(|byte| **byte & 0xC0 == 0x80).count();
        let text = String::from_utf8_lossy(&bytes[split..]);
        // A replacement character is longer than the byte that it replaces.
        let start = text.ceil_char_boundary(text.len().saturating_sub(self.bytes_max));
        text[start..].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_the_end_of_the_stream_and_never_longer_than_the_limit() {
        let tail = Tail::new(7);
        tail.push(b"first ");
        tail.push(b"second");
        assert_eq!(tail.text(), " second");
        tail.push("äöüß".as_bytes());
        assert_eq!(tail.text(), "öüß");
        tail.push(&[0xFF; 7]);
        assert_eq!(tail.text(), "\u{FFFD}\u{FFFD}");
    }
}

//! Conventions of terminals and shells.

/// Text for one line of a terminal: `?` for a control character, and `-` for no text.
pub fn printable(text: &str) -> String {
    if text.is_empty() {
        return "-".to_owned();
    }
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// The status that a shell gives a process that ended with `code` or by `signal`.
pub fn status_of_process(code: Option<i32>, signal: Option<i32>) -> u8 {
    let status = code.or(signal.map(|signal| signal.saturating_add(128)));
    status.and_then(|status| u8::try_from(status).ok()).unwrap_or(1)
}

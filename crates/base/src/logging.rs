//! The macros of `tracing`, with the targets that users know.
//!
//! Log filters and collectors name `slotkeeper::leader`, but the module's own path is
//! `slotkeeper_raft::leader`. These macros drop the suffix of the crate, so the targets also hold in a
//! program with its own subscriber.

pub use crate::{
    log_debug as debug, log_error as error, log_info as info, log_info_span as info_span, log_warn as warn,
};

const PROGRAM: &str = "slotkeeper";

/// The part of a module's path after the name of its crate.
const fn below_crate(path: &str) -> &[u8] {
    let mut rest = path.as_bytes();
    while let [first, later @ ..] = rest
        && *first != b':'
    {
        rest = later;
    }
    rest
}

pub const fn target_length(path: &str) -> usize {
    PROGRAM.len() + below_crate(path).len()
}

pub const fn target_bytes<const LENGTH: usize>(path: &str) -> [u8; LENGTH] {
    let mut target = [0; LENGTH];
    let (program, rest) = target.split_at_mut(PROGRAM.len());
    program.copy_from_slice(PROGRAM.as_bytes());
    rest.copy_from_slice(below_crate(path));
    target
}

/// The target of the calling module. `tracing` needs a constant.
#[macro_export]
macro_rules! log_target {
    () => {{
        const LENGTH: usize = $crate::logging::target_length(module_path!());
        const BYTES: [u8; LENGTH] = $crate::logging::target_bytes(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => panic!("the path of a module is text"),
        };
        TARGET
    }};
}

#[macro_export]
macro_rules! log_debug {
    ($($rest:tt)*) => { ::tracing::debug!(target: $crate::log_target!(), $($rest)*) };
}

#[macro_export]
macro_rules! log_info {
    ($($rest:tt)*) => { ::tracing::info!(target: $crate::log_target!(), $($rest)*) };
}

#[macro_export]
macro_rules! log_warn {
    ($($rest:tt)*) => { ::tracing::warn!(target: $crate::log_target!(), $($rest)*) };
}

#[macro_export]
macro_rules! log_error {
    ($($rest:tt)*) => { ::tracing::error!(target: $crate::log_target!(), $($rest)*) };
}

#[macro_export]
macro_rules! log_info_span {
    ($($rest:tt)*) => { ::tracing::info_span!(target: $crate::log_target!(), $($rest)*) };
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_target_has_the_name_of_the_program_and_not_of_the_crate() {
        assert_eq!(crate::log_target!(), "slotkeeper::logging::tests");
    }
}

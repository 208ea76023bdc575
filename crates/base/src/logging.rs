//! The macros of `tracing`, with the targets that users know.
//!
//! Log filters and collectors name `slotkeeper::leader`, but the crate's own path is `slotkeeper_leader`.
//! These macros replace the first underscore, so the targets also hold in a program with its own subscriber.

pub use crate::{
    log_debug as debug, log_error as error, log_info as info, log_info_span as info_span, log_warn as warn,
};

const CRATE_PREFIX: &str = "slotkeeper_";
const TARGET_PREFIX: &str = "slotkeeper::";

pub const fn target_length(path: &str) -> usize {
    path.len() - CRATE_PREFIX.len() + TARGET_PREFIX.len()
}

pub const fn target_bytes<const LENGTH: usize>(path: &str) -> [u8; LENGTH] {
    let mut target = [0; LENGTH];
    let (prefix, rest) = target.split_at_mut(TARGET_PREFIX.len());
    prefix.copy_from_slice(TARGET_PREFIX.as_bytes());
    rest.copy_from_slice(path.as_bytes().split_at(CRATE_PREFIX.len()).1);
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
    fn a_target_names_the_crate_as_a_module_of_the_program() {
        assert_eq!(crate::log_target!(), "slotkeeper::base::logging::tests");
    }
}

//! The command-line interface, also for a program with its own strategies or providers.

pub use slotkeeper_cli::cli::{main, main_with};

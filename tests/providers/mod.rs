//! The providers that need no outside system. `real/` has the others, and both run the suite in `contract.rs`.

mod bench;
mod contract;
mod keys;
mod process;
mod webhook;
mod yarn;
mod yarn_double;

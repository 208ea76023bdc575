//! The providers that need no outside system. `real/` has the others, and both run the suite in
//! `contract.rs`.

mod bench;
mod contract;
mod docker;
mod keys;
mod kubernetes;
mod process;
mod webhook;
mod yarn;
mod yarn_double;

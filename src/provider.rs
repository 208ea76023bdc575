//! Providers: start, stop and list the workers of pools on an outside system.

pub use slotkeeper_provider::provider::{Factory, InstanceState, Kinds, Provider, ProviderError, WorkerSpec};

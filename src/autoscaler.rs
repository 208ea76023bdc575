//! Autoscaling: which workers to start and stop, and which provider calls to make.

pub use slotkeeper_model::autoscaler::{Action, Call, CallResult, Observed, Reconciler, Scaler};

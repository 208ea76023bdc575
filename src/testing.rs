//! Internal items that this package's own tests need. Any release may change or remove them.

pub use crate::domain::testing::*;

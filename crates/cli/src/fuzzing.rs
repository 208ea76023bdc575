//! The parsers of option values and of users' files, for `chaos/fuzz/`.

use std::path::Path;

use serde::de::DeserializeOwned;
use slotkeeper_api::capacity::pools::PoolSpec;
use slotkeeper_api::framework::requirements::RequirementSpec;
use slotkeeper_server::text_file;

use crate::agent::file;
use crate::capacity::queues::file::QueueFile;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flink;
use crate::output::amounts;
pub use crate::slurm::fuzzing::*;
use crate::values;
use crate::values::document::{self, Printed};
use crate::workload::batch;

/// A profile or a ceiling. The form that tables print must give the same amounts.
pub fn is_amounts(text: &str) -> bool {
    let (profile, ceiling) = (values::profile(text), values::ceiling(text));
    // JSON can name an extended resource `cpu`, which the short form cannot.
    if !text.trim().starts_with('{') {
        if let Ok(read) = &profile {
            assert_eq!(values::profile(&amounts::amounts(read)), profile);
        }
        if let Ok(read) = &ceiling {
            assert_eq!(values::ceiling(&amounts::limits(read)), ceiling);
        }
    }
    profile.is_ok() || ceiling.is_ok()
}

pub fn is_placement_option(text: &str) -> bool {
    values::labels(text).is_ok() | values::conditions(text).is_ok() | values::spread(text).is_ok()
}

pub fn is_agent_file(path: &Path) -> bool {
    text_file::read(path).is_ok_and(|text| file::is_valid(&text))
}

pub fn is_batch_file(path: &Path) -> bool {
    is_accepted(path, batch::file_failure(path))
}

pub fn is_flink_file(path: &Path) -> bool {
    is_accepted(path, flink::file_failure(path))
}

pub fn is_queue_file(path: &Path) -> bool {
    is_document::<QueueFile>(path)
}

pub fn is_pool_file(path: &Path) -> bool {
    is_document::<Printed<PoolSpec>>(path)
}

pub fn is_requirements_file(path: &Path) -> bool {
    is_document::<Vec<Printed<RequirementSpec>>>(path)
}

fn is_document<T: DeserializeOwned>(path: &Path) -> bool {
    is_accepted(path, document::read::<T>(path).err())
}

/// A refusal must be a usage error that names the file and cannot control a terminal.
fn is_accepted(path: &Path, failure: Option<Failure>) -> bool {
    let Some(Failure { exit, message, .. }) = failure else { return true };
    assert_eq!(exit, Exit::Usage);
    assert!(message.contains(&path.display().to_string()), "{message:?}");
    assert!(!message.contains(char::is_control), "{message:?}");
    false
}

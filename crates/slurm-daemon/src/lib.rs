//! What runs in the slots of a job that Slurm's commands have submitted.
//!
//! - The servers know nothing of Slurm: the steps of a job are scheduled inside its slots.
//!
//! `node` is the first process of each slot. It runs the script and schedules its steps. The commands reach
//! it through `link`, with the messages of `protocol`. `description` is what `sbatch` tells it.
//!
//! This crate may use `agent`, `api`, `base` and `client`. It is internal, so any release may change it.

pub mod accounting;
pub mod description;
pub mod hostlist;
pub mod limits;
pub mod link;
pub mod node;
pub mod protocol;
pub mod text;
pub mod threads;

use std::io;
use std::path::{Path, PathBuf};

use slotkeeper_client::{Client, ClientError};

pub const COMMANDS: [&str; 8] =
    ["sbatch", "srun", "salloc", "squeue", "scancel", "sacct", "scontrol", "sinfo"];

/// The process that runs a node, or opens a link to one.
pub trait Host: Clone + 'static {
    /// The client of the cluster. Most steps never need it.
    fn client(&self) -> Result<&Client, SlurmError>;
    /// Tells the user of a problem that may pass.
    fn warn(text: &str);
}

/// Why a node or a link has failed.
#[derive(Debug, thiserror::Error)]
pub enum SlurmError {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The host's own error when it has no client.
    #[error(transparent)]
    Host(Box<dyn std::error::Error>),
}

fn refused(message: impl Into<String>) -> SlurmError {
    SlurmError::Refused(message.into())
}

/// The program that has only Slurm's commands, and so starts sooner. It is optional, and is installed beside
/// `slotkeeper`.
const SMALL_PROGRAM: &str = "slotkeeper-slurm";

/// The path of `slotkeeper`, which the workers have too.
fn whole_program() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    Ok(if own.ends_with(SMALL_PROGRAM) { own.with_file_name("slotkeeper") } else { own })
}

/// Replaces only links to a `slotkeeper`, so that it never removes a real Slurm.
pub fn link_commands(folder: &Path) -> io::Result<()> {
    let whole = whole_program()?;
    let small = whole.with_file_name(SMALL_PROGRAM);
    let program = if whole.ends_with("slotkeeper") && small.is_file() { &small } else { &whole };

    std::fs::create_dir_all(folder)?;
    let names = [whole.file_name(), small.file_name()];
    let is_ours = |link: &Path| link.read_link().is_ok_and(|target| names.contains(&target.file_name()));
    let links = COMMANDS.map(|name| folder.join(name));
    if let Some(other) = links.iter().find(|link| link.symlink_metadata().is_ok() && !is_ours(link)) {
        return Err(io::Error::other(format!("`{}` is another program", other.display())));
    }
    for link in links {
        if is_ours(&link) {
            std::fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(program, link)?;
    }
    Ok(())
}

/// An empty variable counts as unset.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The folder of the `node` of this slot.
pub fn node_folder() -> Option<PathBuf> {
    Some(Path::new(&variable("SLOTKEEPER_SCRATCH_DIR")?).join("slurm"))
}

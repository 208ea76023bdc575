//! Why a process could not be started. Its owner reads the text as the cause of the failed start.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(in crate::launch) enum SpawnError {
    #[error("`{0}` cannot be created: {1}")]
    Directory(PathBuf, io::Error),
    #[error("the file `{0}` cannot be created: {1}")]
    File(PathBuf, io::Error),
    #[error("its input cannot be unpacked: {0}")]
    Input(io::Error),
    #[error("the job's folder cannot be unpacked: {0}")]
    Folder(io::Error),
    #[error("the files cannot be given to user {0}: {1}")]
    Owner(u32, io::Error),
    #[error("the uploaded files cannot be listed: {0}")]
    UploadList(io::Error),
    #[error("its start cannot be recorded: {0}")]
    Record(io::Error),
    #[error("its environment cannot be opened: {0}")]
    Environment(io::Error),
    #[error("the cgroup cannot be created: {0}")]
    Cgroup(io::Error),
    #[error("`pids_max` needs cgroups with the pids controller")]
    NoPidsController,
    #[error("the container cannot be set up: {0}")]
    Container(io::Error),
    #[error("the container cannot be set up: the slot has too little memory")]
    ContainerMemory,
    #[error("`{option}`: `{path}`{}: {error}", if *is_in_container { " in the container" } else { "" })]
    JobPath { option: &'static str, path: PathBuf, is_in_container: bool, error: io::Error },
    #[error("no pipe or log for the process: {0}")]
    Streams(io::Error),
    /// Each hint starts with a semicolon.
    #[error("`{program}` did not start: {error}{hints}")]
    Program { program: PathBuf, error: io::Error, hints: String },
    #[error("the process cannot be supervised: {0}")]
    Supervision(io::Error),
}

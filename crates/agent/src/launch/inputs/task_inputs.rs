//! Fetches the row and the secrets of a task, and the results of the jobs in its `input_from`.
//!
//! The results of one job become a tar file in the cache, which the supervisor unpacks for each task.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launch_terms::MISSING_INPUT;
use slotkeeper_api::workload::task_inputs::{FilePiece, INPUTS_FOLDER, TaskResults};
use slotkeeper_client::ClientError;
use tar::{EntryType, Header};

use super::dir_cache::Fetched;
use crate::launch::Launches;
use crate::launch::plan::token::until_answered;
use crate::launch::process::protocol::{InputArchive, Plan};
use crate::work::Work;

const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    #[error("{MISSING_INPUT}{0}")]
    Lost(String),
    #[error("its input cannot be fetched: {0}")]
    Refused(ClientError),
    #[error("its input cannot be written: {0}")]
    Io(#[from] io::Error),
}

impl From<ClientError> for InputError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(problem) if problem.code == ProblemCode::OutputRemoved => {
                Self::Lost(problem.detail)
            }
            other => Self::Refused(other),
        }
    }
}

/// The cache keeps the archives while this lives.
#[derive(Default)]
pub(crate) struct TaskInputs {
    row: BTreeMap<String, String>,
    pub(crate) secrets: BTreeMap<String, String>,
    /// Each with its folder in the working directory.
    archives: Vec<(PathBuf, Fetched)>,
}

impl TaskInputs {
    pub(crate) fn add_to(&self, plan: &mut Plan) {
        plan.env.extend(self.row.clone());
        for (folder, fetched) in &self.archives {
            // A local copy of these results must not mix with the real ones.
            plan.files.retain(|file| !file.path.starts_with(Path::new("work").join(folder)));
            plan.inputs.push(InputArchive { folder: folder.clone(), chunks: fetched.paths() });
            let warnings = plan.warning.take().into_iter().chain(fetched.warning());
            plan.warning = warnings.reduce(|first, second| format!("{first}; {second}"));
        }
    }
}

impl Launches {
    /// Waits through an outage of the servers or the store.
    pub(crate) async fn task_inputs(&self, work: &Work, launch: &Launch) -> Result<TaskInputs, InputError> {
        let allocation = &work.allocation_id.to_string();
        let mut inputs = TaskInputs::default();
        if launch.terms().has_table() {
            inputs.row = until_answered(|| self.client.row_of(&self.task_manager_id, allocation)).await?.env;
        }

        if launch.terms().has_secrets() {
            inputs.secrets =
                until_answered(|| self.client.secrets_of(&self.task_manager_id, allocation)).await?.env;
        }

        // After a retry, a failed job has more results, so no other task may reuse such an archive.
        let version = launch.terms().shared_input_version().unwrap_or(allocation);
        for source in launch.terms().input_sources() {
            let folder = Path::new(INPUTS_FOLDER).join(launch.terms().input_folder(source.job.as_str()));
            let name = format!("{source} {} {version}", folder.display());
            let write = |file| {
                self.fetch_results(allocation, source.job.as_str(), Archive::new(file, folder.clone()))
            };
            let fetched = self.dir_cache.get_or_write(&name, write).await?;
            inputs.archives.push((folder, fetched));
        }
        Ok(inputs)
    }

    /// Returns a warning if optional results are missing.
    async fn fetch_results(
        &self,
        allocation: &str,
        job: &str,
        mut archive: Archive,
    ) -> Result<Option<String>, InputError> {
        let mut cursor = None;
        loop {
            let fetch = || self.client.results_for(&self.task_manager_id, allocation, job, cursor.as_deref());
            let page = until_answered(fetch).await?;
            cursor = page.next_cursor;
            archive.rows += &page.rows;

            let writing = tokio::task::spawn_blocking(move || archive.append(page.tasks).map(|()| archive));
            archive = writing.await.map_err(io::Error::from)??;
            if cursor.is_none() {
                return Ok(archive.finish()?);
            }
        }
    }
}

/// The results of one job, as a tar stream in which each directory comes before its entries.
struct Archive {
    builder: tar::Builder<BufWriter<File>>,
    folder: PathBuf,
    directories: BTreeSet<PathBuf>,
    problems: BTreeMap<u32, String>,
    /// The content of the file `JOB.rows`.
    rows: String,
}

impl Archive {
    fn new(file: File, folder: PathBuf) -> Self {
        let builder = tar::Builder::new(BufWriter::new(file));
        Self {
            builder,
            folder,
            directories: BTreeSet::from([PathBuf::new()]),
            problems: BTreeMap::new(),
            rows: String::new(),
        }
    }

    /// Blocks.
    fn append(&mut self, tasks: Vec<TaskResults>) -> io::Result<()> {
        for TaskResults { task, problem, pieces } in tasks {
            let folder = self.folder.join(task.to_string());
            self.problems.extend(problem.map(|problem| (task, problem)));
            self.append_directory(&folder)?;
            pieces.iter().try_for_each(|piece| self.append_piece(&folder.join(&piece.path), piece))?;
        }
        Ok(())
    }

    fn append_piece(&mut self, path: &Path, piece: &FilePiece) -> io::Result<()> {
        if piece.offset == 0 {
            path.parent().map_or(Ok(()), |parent| self.append_directory(parent))?;
            self.append_header(path, EntryType::Regular, piece.size, piece.executable)?;
        }

        let stream = self.builder.get_mut();
        stream.write_all(&piece.content)?;
        if piece.offset + piece.content.len() as u64 == piece.size {
            let padding = piece.size.next_multiple_of(TAR_BLOCK_BYTES) - piece.size;
            io::copy(&mut io::Read::take(io::repeat(0), padding), stream)?;
        }
        Ok(())
    }

    fn append_directory(&mut self, path: &Path) -> io::Result<()> {
        let new: Vec<_> =
            path.ancestors().take_while(|path| self.directories.insert(path.to_path_buf())).collect();
        new.into_iter().rev().try_for_each(|path| self.append_header(path, EntryType::Directory, 0, true))
    }

    /// The library refuses a path that leaves the archive.
    fn append_header(&mut self, path: &Path, kind: EntryType, size: u64, executable: bool) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(if executable { 0o755 } else { 0o644 });
        self.builder.append_data(&mut header, path, io::empty())
    }

    fn finish(mut self) -> io::Result<Option<String>> {
        // The folder exists also if no task has succeeded.
        let folder = self.folder.clone();
        self.append_directory(&folder)?;
        if !self.rows.is_empty() {
            let content = std::mem::take(&mut self.rows).into_bytes();
            let size = content.len() as u64;
            let piece = FilePiece { path: String::new(), size, executable: false, offset: 0, content };
            self.append_piece(&folder.with_added_extension("rows"), &piece)?;
        }

        self.builder.into_inner()?.flush()?;
        Ok(self.problems.first_key_value().map(|(task, problem)| {
            let (folder, count) = (self.folder.display(), self.problems.len());
            format!("`{folder}` lacks results of {count} of its tasks, such as task {task}: {problem}")
        }))
    }
}

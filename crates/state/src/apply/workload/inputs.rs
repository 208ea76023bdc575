//! Applies the input files of jobs. The state keeps an upload for as long as work may need it to start.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::{
    AllocationPhase, BatchJob, BatchPhase, FeatureLevel, FilesId, InputFile, Job, JobId, Rejection, Upload,
    WorkSpec, limits,
};

/// Path of an input file.
const PATH_BYTES_MAX: usize = 255;

pub(crate) fn check_uploaded(job: &Job, work: Option<&WorkSpec>) -> Result<(), Rejection> {
    match work.and_then(|work| work.files) {
        Some(id) if !job.uploads.contains_key(&id) => {
            Err(invalid("files_id", "the job has no such files; upload them at most 10 minutes before"))
        }
        _ => Ok(()),
    }
}

pub fn check_files(files: &[InputFile]) -> Result<(), Rejection> {
    check_length("files", files.len(), limits::INPUT_FILES_MAX)?;
    let bytes: usize = files.iter().map(|file| file.content.len()).sum();
    if files.is_empty() {
        return Err(invalid("files", "at least one is needed"));
    }
    if bytes > limits::INPUT_BYTES_MAX {
        let problem =
            format!("they have {bytes} bytes, and 1 MiB is allowed; put larger input on shared storage");
        return Err(invalid("files", &problem));
    }
    let mut paths = BTreeSet::new();
    for InputFile { path, .. } in files {
        let is_plain = |part| !matches!(part, "" | "." | "..");
        if path.len() > PATH_BYTES_MAX || path.contains('\0') || !path.split('/').all(is_plain) {
            let shown = &path[..path.floor_char_boundary(PATH_BYTES_MAX)];
            let problem = format!(
                "{shown:?} is not a path of at most {PATH_BYTES_MAX} bytes inside the working directory"
            );
            return Err(invalid("files.path", &problem));
        }
        if !paths.insert(path.as_str()) {
            return Err(invalid("files.path", &format!("{path:?} is there twice")));
        }
    }
    let mut directories = paths.iter().flat_map(|path| path.match_indices('/').map(|(end, _)| &path[..end]));
    match directories.find(|directory| paths.contains(directory)) {
        Some(path) => Err(invalid("files.path", &format!("{path:?} is a file and a directory"))),
        None => Ok(()),
    }
}

impl Transaction<'_> {
    pub(crate) fn check_input_sources(&self, work: Option<&WorkSpec>) -> Result<(), Rejection> {
        let launch = work.and_then(|work| work.launch.as_ref());
        let mut sources = launch.into_iter().flat_map(|launch| launch.input_sources());
        match sources.find(|source| source.batch_in(self.state).is_none()) {
            Some(gone) => {
                Err(invalid("input_from", &format!("job `{}` and its results were deleted", gone.job)))
            }
            None => Ok(()),
        }
    }

    /// Returns the id and the size that the upload would have.
    pub(crate) fn check_upload(&self, id: &JobId, files: &[InputFile]) -> Result<(FilesId, u64), Rejection> {
        check_files(files)?;
        let (job, files_id) = (self.job_of(id, None)?, FilesId::from_files(files));
        let bytes = u64::try_from(Upload::bytes_of(files)).expect("the files were checked");
        if !job.uploads.contains_key(&files_id) {
            check_room("uploads of one job", job.uploads.len(), limits::UPLOADS_PER_JOB_MAX)?;
            let limit = limits::INPUT_BYTES_TOTAL_MAX;
            let total = self.state.input_bytes_by_queue().map(|(_, bytes)| bytes).sum::<u64>();
            if total + bytes > limit && !self.state.has_input_files(&job.queue, files_id) {
                return Err(Rejection::LimitReached { what: "bytes of input files".to_owned(), limit });
            }
        }
        Ok((files_id, bytes))
    }

    pub(crate) fn upload(&mut self, id: &JobId, files: &Arc<[InputFile]>) -> Result<(), Rejection> {
        let (files_id, bytes) = self.check_upload(id, files)?;
        let kept_until = self.state.now.after(limits::UPLOAD_RETENTION_MS);
        let mut upload = Upload { files: files.clone(), kept_until, bytes };
        if self.state.feature_level() >= FeatureLevel::FOUR {
            self.state.inputs.insert(files_id, std::mem::take(&mut upload.files));
        }
        self.change_work_of(id, |job| job.uploads.insert(files_id, upload));
        Ok(())
    }

    /// Removes the content of those of `uploads` that no job has any more.
    pub(crate) fn drop_unused_inputs(&mut self, uploads: Vec<FilesId>) {
        for files in uploads {
            if !self.state.indexes.input_users.contains_key(&files) {
                self.state.inputs.remove(&files);
            }
        }
    }

    fn may_start_tasks(&self, batch: &BatchJob) -> bool {
        let Some(ended_at) = batch.ended_at else { return true };
        if self.state.feature_level() >= FeatureLevel::FIVE {
            return batch.may_run_again();
        }
        self.state.feature_level() >= FeatureLevel::FOUR
            && batch.phase() != BatchPhase::Succeeded
            && self.state.now < ended_at.after(limits::RETRY_INPUTS_RETENTION_MS)
    }

    pub(crate) fn expire_uploads(&mut self, id: &JobId) {
        let (job, now) = (self.state.jobs.get(id).expect("a timer's job is known"), self.state.now);
        if job.uploads.values().all(|upload| upload.kept_until > now) {
            return;
        }
        let held = job.allocations.iter().map(|id| self.allocation(*id));
        let starting = held.filter(|slot| slot.phase == AllocationPhase::Pending).map(|slot| &slot.work);
        let batch = job
            .batch
            .iter()
            .filter(|batch| self.may_start_tasks(batch))
            .map(|batch| &batch.spec.requirement.work);
        let service =
            job.service_line().into_iter().flat_map(|line| line.kept_terms()).map(|terms| &terms.work);
        let needed: BTreeSet<_> =
            starting.chain(batch).chain(service).flatten().filter_map(|work| work.files).collect();
        let uploads = job.uploads.keys().copied().collect();
        self.change_work_of(id, |job| {
            job.uploads.retain(|files_id, upload| {
                if needed.contains(files_id) {
                    upload.kept_until = now.after(limits::UPLOAD_RETENTION_MS);
                }
                upload.kept_until > now
            });
        });
        self.drop_unused_inputs(uploads);
    }
}

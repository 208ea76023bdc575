//! Chooses the results of an ended task, and says what is missing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use slotkeeper_api::workload::launch_terms::{LaunchTerms, submitted_files};
use slotkeeper_api::workload::output::FileListing;
use slotkeeper_api::workload::work_files::{WorkFiles, in_work_dir, normalized};

use super::super::journal::Record;
use super::super::process::protocol::Plan;
use super::super::user::{User, as_known_owner, as_owner};
use super::super::work_dir::AllocationDir;
use super::search::{FILES_MAX, Open, search, search_among};
use super::writers::Writers;
use super::{export, files};

/// Total size of the result files of one attempt. Further files stay on the machine.
const BYTES_MAX: u64 = 32 << 30;
const TOO_MANY: &str = "the store takes at most 10000 files of a task, with 32 GiB";
const UPLOADED: &str = "uploaded";

/// Changes when a file is written or replaced, but not with its mode, its owner or its links.
type Version = u64;
/// A file in the note of the upload: its inode, its version, and the time of its last change. The note of a
/// running task outlives its agent, so it keeps this form, although only the version counts.
type Stamp = (u64, Version, i64, i64);

/// The files that [`list_uploaded`] has found. Blocks.
fn uploaded(dir: &AllocationDir) -> io::Result<BTreeSet<(String, Version)>> {
    match dir.read_note::<Option<Vec<(String, Stamp)>>>(UPLOADED) {
        None => Ok(BTreeSet::new()),
        Some(Some(listed)) => {
            Ok(listed.into_iter().map(|(path, (_, version, ..))| (path, version)).collect())
        }
        Some(None) => Err(io::Error::other("the task has not started")),
    }
}

/// Until [`list_uploaded`] has run, no file counts as a result. Blocks.
pub(in crate::launch) fn note_unpacking(dir: &AllocationDir) -> io::Result<()> {
    dir.write_note(UPLOADED, &())
}

/// Lists the uploaded files that would pass for results, before the task starts. Blocks.
pub(in crate::launch) fn list_uploaded(dir: &AllocationDir, patterns: &[String]) -> io::Result<()> {
    let work = dir.work();
    let uploaded: BTreeSet<(String, Stamp)> = as_owner(&work, || {
        // Files that a search passes over do not count towards its limit.
        let uploaded = RefCell::new(BTreeSet::new());
        let note = |path: &str, found: &Metadata| {
            uploaded.borrow_mut().insert((path.to_owned(), stamp_of(found)));
            false
        };
        for text in patterns {
            search_among(&|path| files::open(&work, path), &in_work_dir(text), &note);
        }
        Ok(uploaded.take())
    })?;

    dir.write_note(UPLOADED, &uploaded)
}

/// Makes the overlay on a shared folder copy the results that the task has only moved or linked. Returns the
/// uploaded files that still would pass for results. Blocks.
pub(in crate::launch) fn copy_up_results(dir: &AllocationDir) -> io::Result<BTreeSet<String>> {
    let work = dir.work();
    let results = Survey::of(dir).files;
    let uploaded = uploaded(dir)?;

    as_owner(&work, || {
        for file in results.keys().flat_map(|path| files::open(&work, Path::new(path))) {
            file.set_permissions(file.metadata()?.permissions())?;
        }
        let is_unchanged = |(path, version): &(String, Version)| {
            metadata_at(&work, path).is_some_and(|found| files::version_of(&found) == *version)
        };
        Ok(uploaded.into_iter().filter(is_unchanged).map(|(path, _)| path).collect())
    })
}

/// Without the overlay, an uploaded file that it had copied has another inode, but still is no result.
/// Blocks.
pub(in crate::launch) fn list_uploaded_again(
    dir: &AllocationDir,
    paths: &BTreeSet<String>,
) -> io::Result<()> {
    if paths.is_empty() {
        return Ok(());
    }

    let work = dir.work();
    let listed =
        |path: &String| (path.clone(), metadata_at(&work, path).as_ref().map(stamp_of).unwrap_or_default());
    let uploaded: Vec<(String, Stamp)> = as_owner(&work, || Ok(paths.iter().map(listed).collect()))?;
    dir.write_note(UPLOADED, &uploaded)
}

fn metadata_at(work: &Path, path: &str) -> Option<Metadata> {
    files::open(work, Path::new(path)).ok()?.metadata().ok()
}

fn stamp_of(found: &Metadata) -> Stamp {
    (found.ino(), files::version_of(found), found.ctime(), found.ctime_nsec())
}

/// Marks the entries of `listing`, which is that of `path`, that only look like results. Blocks.
pub(super) fn mark_unchanged_inputs(dir: &AllocationDir, path: &str, listing: &mut FileListing) {
    let Ok(uploaded) = uploaded(dir) else { return };
    listing.file.unchanged_input = uploaded.contains(&(normalized(path), listing.file.version));
    for entry in &mut listing.items {
        entry.unchanged_input =
            uploaded.contains(&(normalized(&format!("{path}/{}", entry.name)), entry.version));
    }
}

/// Why the declared results of a task that has just exited are not whole, if the upload would not fail the
/// task for that. Blocks.
pub(in crate::launch) fn cut_results(
    dir: &AllocationDir,
    plan: &Plan,
    killed: Option<&Writers>,
) -> Option<String> {
    let work = dir.work();
    let open = |path: &Path| files::open(&work, path);
    if let Some(killed) = killed {
        let find = || {
            let mut files = plan.results.iter().flat_map(|text| search(&open, &in_work_dir(text)).files);
            Ok(files.find(|(_, found)| killed.were_writing(found)))
        };
        if let Ok(Some((path, _))) = as_owner(&work, find) {
            return Some(format!(
                "a process that it left behind was killed while it wrote `{path}`; end the script with `wait`"
            ));
        }
    }

    let files = submitted_files(&plan.allocation).ok()?;
    let has_optional = files.results.iter().any(|pattern| !files.required.contains(pattern));
    let mut survey = Survey::default();
    if has_optional {
        survey.add_results_of(&plan.allocation, plan.user.as_ref(), dir, Path::new("")).ok()?;
    }
    survey.cuts_optional_result.then(|| TOO_MANY.to_owned())
}

#[derive(Clone, Default)]
pub(super) struct Survey {
    /// Each with whether it is required.
    pub(super) files: BTreeMap<String, bool>,
    /// Of `files` and the logs.
    pub(super) bytes: u64,
    pub(super) problems: Vec<String>,
    /// Those of `problems` that concern a required result.
    pub(super) failures: Vec<String>,
    pub(super) is_incomplete: bool,
    /// Whether the limits were reached after all required results.
    cuts_optional_result: bool,
}

impl Survey {
    /// Blocks.
    pub(super) fn of(dir: &AllocationDir) -> Self {
        let mut survey = Self::default();
        if let Err(error) = survey.add_results(dir, Path::new("")) {
            survey.note_left_out(error.to_string(), true);
        }

        let entries = fs::read_dir(&dir.0).into_iter().flatten().flatten();
        let logs = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"std"));
        survey.bytes += logs.flat_map(|log| log.metadata()).map(|found| found.len()).sum::<u64>();
        survey
    }

    /// The paths of the results that are at or below `top` now. Blocks.
    pub(super) fn results_at(dir: &AllocationDir, top: &str) -> io::Result<BTreeSet<String>> {
        let mut survey = Self::default();
        survey.add_results(dir, Path::new(top))?;
        Ok(survey.files.into_keys().filter(|path| Path::new(path).starts_with(top)).collect())
    }

    fn add_results(&mut self, dir: &AllocationDir, top: &Path) -> io::Result<()> {
        let Record { allocation, user, .. } = dir.record()?;
        let allocation = allocation.ok_or_else(|| io::Error::other("the task's directory is gone"))?;
        self.add_results_of(&allocation, user.as_ref(), dir, top)
    }

    fn add_results_of(
        &mut self,
        allocation: &serde_json::Value,
        user: Option<&User>,
        dir: &AllocationDir,
        top: &Path,
    ) -> io::Result<()> {
        let env = serde_json::from_value(allocation["launch"]["env"].clone()).unwrap_or_default();
        let files = LaunchTerms(&env).files().map_err(io::Error::other)?;
        let task = serde_json::from_value(allocation["task"]["index"].clone()).unwrap_or(0);
        let outputs = files.own_output_files(allocation["job_id"].as_str().unwrap_or_default(), task);
        let WorkFiles { mut results, required, .. } = files;
        results.extend(outputs);
        if results.is_empty() {
            return Ok(());
        }

        if LaunchTerms(&env).image().is_some() {
            for problem in export::problems(dir) {
                self.note_left_out(problem, true);
            }
        }
        let uploaded = uploaded(dir)?;

        let work = dir.work();
        let open = |path: &Path| {
            let is_on_the_way = path.starts_with(top) || top.starts_with(path);
            if is_on_the_way { files::open(&work, path) } else { Err(rustix::io::Errno::NOENT.into()) }
        };
        // The limits must not go to optional results first.
        results.sort_by_key(|pattern| !required.contains(pattern));
        as_known_owner(&work, user, || {
            for pattern in &results {
                self.add_matches(&open, pattern, required.contains(pattern), &uploaded);
            }
            Ok(())
        })
    }

    fn add_matches(
        &mut self,
        open: Open<'_>,
        pattern: &str,
        is_required: bool,
        uploaded: &BTreeSet<(String, Version)>,
    ) {
        // Colleagues read results, but what the owner has uploaded is private.
        let is_written =
            |path: &str, found: &_| !uploaded.contains(&(path.to_owned(), files::version_of(found)));
        let found = search_among(open, &in_work_dir(pattern), &is_written);
        for error in found.errors {
            self.note_left_out(error, is_required);
        }
        for skipped in found.skipped {
            self.note_left_out(skipped, is_required && found.files.is_empty());
        }

        if found.files.is_empty() {
            // The upload is gone if the task has shared it with others.
            let top = normalized(&in_work_dir(pattern));
            let problem = if found.has_passed_over
                || uploaded.iter().any(|(path, _)| Path::new(path).starts_with(&top))
            {
                format!("`{pattern}` came with the upload, and the task has not written it")
            } else {
                format!("no file matches `{pattern}`")
            };
            return self.note_absent(problem, is_required);
        }

        for (path, found) in found.files {
            if self.files.contains_key(&path) {
                continue;
            }
            if self.files.len() == FILES_MAX || found.len() > BYTES_MAX - self.bytes {
                self.cuts_optional_result |= !is_required && self.failures.is_empty();
                self.note_left_out(TOO_MANY.to_owned(), is_required);
                continue;
            }
            self.bytes += found.len();
            self.files.insert(path, is_required);
        }
    }

    fn note_absent(&mut self, problem: String, is_required: bool) {
        if is_required {
            self.failures.push(problem.clone());
        }
        self.problems.insert(0, problem);
    }

    pub(super) fn note_left_out(&mut self, problem: String, is_required: bool) {
        if is_required {
            self.failures.push(problem.clone());
        }
        self.problems.push(problem);
        self.is_incomplete = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_of_release_0_7_names_the_uploaded_files() {
        let folder = tempfile::tempdir().unwrap();
        let dir = AllocationDir(folder.path().to_owned());
        fs::write(dir.0.join(UPLOADED), r#"{"version":1,"note":[["out/old",[5,77,1700000000,9]]]}"#).unwrap();
        assert_eq!(uploaded(&dir).unwrap(), BTreeSet::from([("out/old".to_owned(), 77)]));
    }
}

//! Reads the `files` and `env_files` of an application, in the layout that `PrivateFiles.java` expects.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use slotkeeper_agent::flink::{env_file_doubt, read_env_file};
use slotkeeper_api::cluster::store::{DIR_BYTES_MAX, PRIVATE_PART};

use super::upload::Content;
use super::{options, unsupported};

const ENTRIES_MAX: usize = 50_000;
/// Also ends a circle of links.
const DEPTH_MAX: usize = 32;
/// The starts of the names that a process's working directory has already.
const TAKEN: [&str; 3] = [".slotkeeper", "flink.log", "jvm.options"];

#[derive(Default)]
pub(super) struct PrivateFiles {
    /// By their paths in the upload.
    pub(super) entries: BTreeMap<PathBuf, Content>,
    pub(super) bytes: u64,
    names: BTreeSet<String>,
    pub(super) variables: BTreeSet<String>,
    /// About values that are valid but seldom meant. No warning contains a value.
    pub(super) warnings: Vec<String>,
}

fn local_path(folder: &Path, given: &str) -> Result<PathBuf, String> {
    if given.trim().is_empty() || given.starts_with(['~', '$']) || options::is_uri(given) {
        return Err("give a path on this machine; `~` and variables are not expanded".to_owned());
    }
    Ok(folder.join(given))
}

impl PrivateFiles {
    /// Adds a file or a folder under the last part of its path. The error is a sentence for the user.
    pub(super) fn add(&mut self, folder: &Path, given: &str) -> Result<(), String> {
        let source = local_path(folder, given)?;
        if given.contains('*') && !source.exists() {
            return Err("patterns are not expanded; list each file, or their folder".to_owned());
        }

        let name = Path::new(given).file_name().ok_or("the path must end with a name")?.to_string_lossy();
        if TAKEN.iter().any(|start| name.starts_with(start)) || !self.names.insert(name.to_string()) {
            return Err(format!("the working directory has another `{name}`; rename it, or list its folder"));
        }

        self.add_tree(&source, &Path::new(PRIVATE_PART).join("files").join(&*name))
    }

    fn add_tree(&mut self, source: &Path, target: &Path) -> Result<(), String> {
        let at = |problem: &dyn std::fmt::Display| format!("`{}`: {problem}", source.display());
        let metadata = fs::metadata(source).map_err(|error| at(&error))?;
        if self.entries.len() >= ENTRIES_MAX || target.iter().count() > DEPTH_MAX {
            return Err(at(&format_args!("the most is {ENTRIES_MAX} files, {DEPTH_MAX} folders deep")));
        }

        if metadata.is_dir() {
            self.entries.insert(target.to_owned(), Content::Folder);
            return fs::read_dir(source).map_err(|error| at(&error))?.try_for_each(|entry| {
                let entry = entry.map_err(|error| at(&error))?;
                self.add_tree(&entry.path(), &target.join(entry.file_name()))
            });
        }
        if !metadata.is_file() {
            return Err(at(&"it is no file or folder"));
        }

        self.bytes += metadata.len();
        if self.bytes > DIR_BYTES_MAX {
            return Err(at(&super::upload::TOO_LARGE));
        }
        let bytes = fs::read(source).map_err(|error| at(&error))?;
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        self.entries.insert(target.to_owned(), Content::File { bytes, is_executable });
        Ok(())
    }

    pub(super) fn add_variable(&mut self, name: &str, folder: &Path, given: &str) -> Result<(), String> {
        unsupported::check_variable(name)?;
        if let Some(reason) = unsupported::reason(&format!("containerized.master.env.{name}")) {
            return Err(reason.to_owned());
        }

        let source = local_path(folder, given)?;
        let value =
            read_env_file(name, &source).map_err(|error| format!("`{}`: {error}", source.display()))?;
        if value.is_empty() {
            return Err(format!("`{}` is empty", source.display()));
        }
        self.warnings.extend(env_file_doubt(&value).map(|doubt| format!("`{name}` in `env_files`: {doubt}")));

        let content = Content::File { bytes: value.into_bytes(), is_executable: false };
        self.entries.insert(Path::new(PRIVATE_PART).join("env").join(name), content);
        self.variables.insert(name.to_owned());
        Ok(())
    }

    /// The names, for the difference between two versions.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let given = [("files", &self.names), ("env_files", &self.variables)].into_iter();
        given
            .filter(|(_, names)| !names.is_empty())
            .map(|(field, names)| (field, serde_json::json!(names).to_string()))
    }
}

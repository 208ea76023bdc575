//! Reads the files and directories that `--file` names.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::failure::Failure;
use crate::api::batches::{INPUT_BYTES_MAX, INPUT_FILES_MAX, InputFile};

/// Each appears under its last name. A directory that is named `.` gives its content.
pub(super) fn read(paths: &[PathBuf]) -> Result<Vec<InputFile>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let name = path.file_name().filter(|_| !path.to_string_lossy().ends_with("/."));
        add(path, Path::new(name.unwrap_or_default()), &mut files)?;
    }
    Ok(files)
}

fn add(source: &Path, target: &Path, files: &mut Vec<InputFile>) -> Result<(), Failure> {
    let refused = |problem: &str| Failure::usage(format!("the input file `{}`: {problem}", source.display()));
    let unreadable = |error: io::Error| refused(&error.to_string());
    let metadata = fs::metadata(source).map_err(unreadable)?;
    if metadata.is_dir() {
        let entries = fs::read_dir(source).map_err(unreadable)?.map(|entry| Ok(entry?.file_name()));
        let mut names: Vec<_> = entries.collect::<io::Result<_>>().map_err(unreadable)?;
        names.sort();
        // Only files travel, and a script may count on this directory.
        if let Some(path) = target.join(".keep").to_str().filter(|_| names.is_empty()) {
            files.push(InputFile::new(path, []));
        }
        return names.iter().try_for_each(|name| add(&source.join(name), &target.join(name), files));
    }
    if !metadata.is_file() {
        return Err(refused("it is neither a file nor a directory"));
    }
    let room = INPUT_BYTES_MAX - files.iter().map(|file| file.content.len()).sum::<usize>();
    let mut content = Vec::new();
    File::open(source)
        .and_then(|file| file.take(room as u64 + 1).read_to_end(&mut content))
        .map_err(unreadable)?;
    if content.len() > room || files.len() == INPUT_FILES_MAX {
        return Err(refused(&format!("a job takes at most {INPUT_FILES_MAX} files, with 1 MiB together"))
            .with_hint("put larger input on shared storage, and pass its path as an argument"));
    }
    let path = target.to_str().ok_or_else(|| refused("its name is not UTF-8"))?.to_owned();
    files.push(InputFile { path, content, executable: metadata.permissions().mode() & 0o100 != 0 });
    Ok(())
}

//! Reads the files and directories that `--file` names.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use slotkeeper_api::workload::batches::{INPUT_BYTES_MAX, INPUT_FILES_MAX, InputFile};
use slotkeeper_client::Credentials;
use slotkeeper_client::workload::dir::{OwnCredentials, largest_part};

use crate::failure::Failure;

/// Each appears under its last name. A directory that is named `.` gives its content.
pub(crate) fn read(paths: &[PathBuf], credentials: &Credentials) -> Result<Vec<InputFile>, Failure> {
    let own = &OwnCredentials::of(credentials);
    let mut files = Vec::new();
    for path in paths {
        let name = path.file_name().filter(|_| !path.to_string_lossy().ends_with("/."));
        add(path, Path::new(name.unwrap_or_default()), own, &mut files)?;
    }
    Ok(files)
}

/// Adds what the user has not named, but what a directory or a link leads to.
pub(crate) fn add_entry(
    source: &Path,
    target: &Path,
    own: &OwnCredentials,
    files: &mut Vec<InputFile>,
) -> Result<(), Failure> {
    if own.are_at(source) { Ok(()) } else { add(source, target, own, files) }
}

fn add(
    source: &Path,
    target: &Path,
    own: &OwnCredentials,
    files: &mut Vec<InputFile>,
) -> Result<(), Failure> {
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
        return names
            .iter()
            .try_for_each(|name| add_entry(&source.join(name), &target.join(name), own, files));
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
        return Err(too_much(files, target, metadata.len().max(content.len() as u64)));
    }
    let path = target.to_str().ok_or_else(|| refused("its name is not UTF-8"))?.to_owned();
    let mut file = InputFile::new(path, content);
    file.executable = metadata.permissions().mode() & 0o100 != 0;
    files.push(file);
    Ok(())
}

/// Names the part that takes most, because the `last` file, which passes the limit, can be a small one.
fn too_much(files: &[InputFile], last: &Path, last_bytes: u64) -> Failure {
    let read = files.iter().map(|file| (Path::new(&file.path), file.content.len() as u64));
    let is_count = files.len() == INPUT_FILES_MAX;
    let amounts =
        read.chain([(last, last_bytes)]).map(|(path, bytes)| (path, if is_count { 1 } else { bytes }));
    let (part, amount) = largest_part(amounts);
    let amount = if is_count { format!("{amount} files") } else { HumanBytes(amount).to_string() };
    let limit = format!("a job takes at most {INPUT_FILES_MAX} files, with 1 MiB together");
    Failure::usage(format!(
        "the input files are too large: {limit}, and `{}` has at least {amount}",
        part.display()
    ))
    .with_hint("`--dir` takes a larger folder, and leaves out `.git`; or put the input on shared storage")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_much_input_is_blamed_on_the_largest_part() {
        let project = tempfile::tempdir().unwrap();
        fs::create_dir(project.path().join(".git")).unwrap();
        for (name, kibibytes) in [(".git/a", 500), (".git/b", 500), ("train.py", 40)] {
            fs::write(project.path().join(name), vec![0; kibibytes << 10]).unwrap();
        }
        let message = read(&[project.path().join(".")], &Credentials::default()).unwrap_err().message;
        assert!(message.contains("`.git` has at least 1000.00 KiB"), "{message}");
    }
}

//! Hashes the key files of a set-up, straight from the job's uploads.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use slotkeeper_api::workload::setup::Setup;
use slotkeeper_api::workload::work_files::normalized;
use slotkeeper_base::files::decode_text;

use super::SetupError;
use crate::launch::inputs::start_file::StartFile;
use crate::launch::supervisor::unpack::{HEADERS_BYTES_MAX, open_archive};

/// Installers read these files although the command does not name them.
const USUAL_FILES: [&str; 3] = ["requirements.txt", "pyproject.toml", "uv.lock"];
/// Lists of packages and scripts, which can name further files and variables.
const TEXT_EXTENSIONS: [&str; 3] = ["txt", "in", "sh"];
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// How many texts in a row can name each other. Each costs one pass over the folder.
const PASSES_MAX: usize = 8;

/// What a set-up reads of the job's files.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) hash: blake3::Hash,
    /// The variables that the command and the texts name.
    pub(super) names: BTreeSet<String>,
}

#[derive(Default)]
struct Found {
    contents: BTreeMap<PathBuf, blake3::Hasher>,
    texts: BTreeMap<PathBuf, String>,
}

/// Covers paths and contents, but no times, because each checkout has other ones. Blocks.
pub(super) fn read(setup: &Setup, files: &[StartFile], chunks: &[PathBuf]) -> Result<Key, SetupError> {
    let given: BTreeSet<PathBuf> = setup.key.iter().map(|path| normalized(path).into()).collect();
    let mut paths = given.clone();
    if given.is_empty() {
        // Otherwise a changed list of packages would silently get the old environment.
        paths.extend(named_paths(&setup.run, Path::new("")).chain(USUAL_FILES.map(PathBuf::from)));
    }

    let mut found = Found::default();
    for _ in 0..PASSES_MAX {
        found = Found::search(&paths, files, chunks)?;
        let known = paths.len();
        for (file, text) in found.texts.iter().filter(|(file, _)| paths.contains(*file)).collect::<Vec<_>>() {
            paths.extend(named_paths(text, file.parent().unwrap_or(file)));
        }
        if paths.len() == known {
            break;
        }
    }

    let is_missing = |path: &PathBuf| !found.contents.keys().any(|file| file.starts_with(path));
    if let Some(path) = given.into_iter().find(is_missing) {
        return Err(SetupError::MissingKey(path));
    }
    Ok(found.into_key(&setup.run))
}

/// The words of a command, a script or a list of packages, as paths from the job's folder and from `folder`.
fn named_paths(text: &str, folder: &Path) -> impl Iterator<Item = PathBuf> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    // A dot before a word is the shell's `source`.
    let commands =
        lines.flat_map(|line| line.split([';', '&', '|', '('])).map(|it| it.trim().trim_start_matches(". "));
    let words =
        commands.flat_map(|command| command.split(|c: char| c.is_whitespace() || "\"'=<>)".contains(c)));

    let paths = words.filter_map(|word| match word.split_once('*') {
        Some((before, _)) => Some(before.rsplit_once('/')?.0),
        // uv then installs the job's own code.
        None if word == "--no-editable" => Some("."),
        None => word.split('[').next(),
    });
    let paths = paths.filter(|path| !path.is_empty() && !path.starts_with('/'));
    paths.flat_map(move |path| [PathBuf::from(normalized(path)), from_folder(folder, path)])
}

fn from_folder(folder: &Path, path: &str) -> PathBuf {
    let mut whole = folder.to_owned();
    for part in normalized(path).split('/') {
        if part != ".." || !whole.pop() {
            whole.push(part);
        }
    }
    whole
}

impl Found {
    /// Reads the files at and below `paths`.
    fn search(paths: &BTreeSet<PathBuf>, files: &[StartFile], chunks: &[PathBuf]) -> io::Result<Self> {
        let is_key = |path: &Path| path.ancestors().any(|path| paths.contains(path));
        let mut found = Self::default();
        for file in files {
            if let Some(path) = file.path.strip_prefix("work").ok().filter(|path| is_key(path)) {
                found.add(path, &file.bytes[..])?;
            }
        }

        let left = Cell::new(HEADERS_BYTES_MAX);
        for entry in open_archive(chunks, &left).entries()? {
            let entry = entry?;
            left.set(entry.size().saturating_add(HEADERS_BYTES_MAX));
            let path = PathBuf::from(normalized(&entry.path()?.to_string_lossy()));
            if !is_key(&path) {
                continue;
            }

            if let Some(target) = entry.link_name_bytes() {
                found.add(&path, &target[..])?;
                // A link names its target as a text does.
                found.texts.insert(path, String::from_utf8_lossy(&target).into_owned());
            } else {
                found.add(&path, entry)?;
                // A folder can have many texts that are only data.
                if !paths.contains(&path) {
                    found.texts.remove(&path);
                }
            }
        }
        Ok(found)
    }

    fn add(&mut self, path: &Path, mut content: impl Read) -> io::Result<()> {
        let mut start = Vec::new();
        content.by_ref().take(TEXT_BYTES_MAX).read_to_end(&mut start)?;
        io::copy(&mut content, self.contents.entry(path.to_owned()).or_default().update(&start))?;

        let text = || decode_text(&start).unwrap_or_default();
        if TEXT_EXTENSIONS.iter().any(|extension| path.extension() == Some(extension.as_ref())) {
            self.texts.insert(path.to_owned(), text().into_owned());
        } else if path.ends_with("pyproject.toml") {
            // Its other lines name the job's own code, which is no part of the environment.
            let text = text();
            let local_packages: Vec<_> =
                text.lines().filter(|line| line.contains("{ path") || line.contains("{path")).collect();
            self.texts.insert(path.to_owned(), local_packages.join("\n"));
        }
        Ok(())
    }

    fn into_key(self, command: &str) -> Key {
        let mut all = blake3::Hasher::new();
        for (path, content) in &self.contents {
            all.update(path.as_os_str().as_encoded_bytes())
                .update(&[0])
                .update(content.finalize().as_bytes());
        }

        let texts = self.texts.values().map(String::as_str).chain([command]);
        let after_dollars =
            texts.flat_map(|text| text.split('$').skip(1)).map(|rest| rest.trim_start_matches('{'));
        let names =
            after_dollars.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next());
        Key { hash: all.finalize(), names: names.map(str::to_owned).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files whose change gives the set-up another hash.
    fn key_files(run: &str, key: &[&str], files: &[(&'static str, &str)]) -> Vec<&'static str> {
        let setup =
            Setup { run: run.to_owned(), key: key.iter().map(|it| it.to_string()).collect(), fresh: false };
        let hash_with = |changed: &str| {
            let file = |(path, text): &(&str, &str)| StartFile {
                path: Path::new("work").join(path),
                bytes: format!("{text}{}", if *path == changed { "\n" } else { "" }).into(),
                mode: 0,
            };
            read(&setup, &files.iter().map(file).collect::<Vec<_>>(), &[]).unwrap().hash
        };
        files.iter().map(|(path, _)| *path).filter(|path| hash_with(path) != hash_with("")).collect()
    }

    #[test]
    fn the_key_has_what_an_installer_reads_and_not_the_jobs_code() {
        let files = [
            ("main.py", ""),
            ("lists/dev.txt", "-r base.txt\r\n-r ../top.txt # see main.py ."),
            ("lists/base.txt", "./lib[gpu]\nnumpy==2.*"),
            ("top.txt", ""),
            ("lib/a.py", ""),
            ("wheels/a.whl", ""),
        ];
        let of_lists = ["lists/dev.txt", "lists/base.txt", "top.txt", "lib/a.py"];
        assert_eq!(key_files(". env/activate && pip install -r lists/dev.txt", &[], &files), of_lists);
        assert_eq!(key_files("cat main.py", &["./lists/dev.txt"], &files), of_lists);
        assert_eq!(key_files("pip install wheels/*.whl", &[], &files), ["wheels/a.whl"]);
        let project =
            [("pyproject.toml", "name = 'app'\nlib = { path = 'lib' }"), ("app/a.py", ""), ("lib/a.py", "")];
        assert_eq!(key_files("uv sync", &[], &project), ["pyproject.toml", "lib/a.py"]);
        for whole in ["pip install --no-deps '.[gpu]'", "uv sync --no-editable"] {
            assert_eq!(key_files(whole, &[], &files).len(), files.len(), "{whole}");
        }
    }
}

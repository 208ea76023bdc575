//! Decides what a folder leaves out: what git would, and then what `.slotkeeperignore` says.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::{fs, io};

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

use super::{IGNORE_FILE, at};

/// The rules in one directory. A later file takes precedence.
#[derive(Clone, Default)]
pub(super) struct Rules {
    of_git: Vec<Rc<Gitignore>>,
    own: Vec<Rc<Gitignore>>,
    /// The files that git tracks although a rule names them, and their directories.
    tracked: Rc<BTreeSet<PathBuf>>,
    is_in_repository: bool,
    /// Whether git ignores the directory, apart from `tracked`.
    is_ignored: bool,
}

impl Rules {
    /// As for git, the files above a folder count only within a repository.
    pub(super) fn above(top: &Path) -> io::Result<Self> {
        let mut rules = Self::default();
        let Some(levels) = top.ancestors().position(|above| above.join(".git").exists()) else {
            rules.add_global(top)?;
            return Ok(rules);
        };

        rules.is_in_repository = true;
        let parents: Vec<_> = top.ancestors().skip(1).take(levels).collect();
        for parent in parents.into_iter().rev() {
            rules.enter(parent)?;
        }
        Ok(rules)
    }

    /// Adds the files of `directory`.
    pub(super) fn enter(&mut self, directory: &Path) -> io::Result<()> {
        if directory.join(".git").exists() {
            self.enter_repository(directory)?;
        }
        self.of_git.extend(read(directory, Path::new(".gitignore"))?);
        self.own.extend(read(directory, Path::new(IGNORE_FILE))?);
        Ok(())
    }

    fn enter_repository(&mut self, root: &Path) -> io::Result<()> {
        // The rules of one repository do not reach into another.
        if self.is_in_repository {
            self.of_git.clear();
        }
        self.is_ignored = false;
        self.add_global(root)?;

        // A linked work tree or a submodule has it elsewhere.
        let exclude = git(root, &["rev-parse", "--git-path", "info/exclude"]).pop();
        self.of_git.extend(read(root, &exclude.unwrap_or_else(|| ".git/info/exclude".into()))?);

        let tracked = git(root, &["ls-files", "-z", "--cached", "--ignored", "--exclude-standard"]);
        self.tracked =
            Rc::new(tracked.iter().flat_map(|path| path.ancestors()).map(|path| root.join(path)).collect());
        Ok(())
    }

    fn add_global(&mut self, root: &Path) -> io::Result<()> {
        let configured = git(root, &["config", "--path", "core.excludesFile"]).pop();
        if let Some(file) = configured.or_else(gitconfig_excludes_path) {
            self.of_git.extend(read(root, &file)?);
        }
        Ok(())
    }

    pub(super) fn leaves_out(&self, path: &Path, is_dir: bool) -> bool {
        last_match(&self.own, path, is_dir)
            .unwrap_or_else(|| self.git_ignores(path, is_dir) && !self.tracked.contains(path))
    }

    /// The rules for a directory that is not left out.
    pub(super) fn for_child(&self, directory: &Path) -> Self {
        let is_ignored =
            last_match(&self.own, directory, true).is_none() && self.git_ignores(directory, true);
        Self { is_ignored, ..self.clone() }
    }

    fn git_ignores(&self, path: &Path, is_dir: bool) -> bool {
        self.is_ignored || last_match(&self.of_git, path, is_dir) == Some(true)
    }
}

/// Whether the last line that matches ignores the path.
fn last_match(files: &[Rc<Gitignore>], path: &Path, is_dir: bool) -> Option<bool> {
    let mut matches = files.iter().rev().map(|file| file.matched(path, is_dir));
    matches.find(|found| !found.is_none()).map(|found| found.is_ignore())
}

/// Refuses a line that it does not understand, because that may be the one that names a secret.
fn read(root: &Path, file: &Path) -> io::Result<Option<Rc<Gitignore>>> {
    let path = root.join(file);
    if !path.is_file() {
        return Ok(None);
    }

    let bytes = fs::read(&path).map_err(|error| at(&path, error))?;
    if bytes.contains(&0) || str::from_utf8(&bytes).is_err() {
        return Err(at(&path, "it is not UTF-8, so it would not keep its files from being sent"));
    }
    let mut builder = GitignoreBuilder::new(root);
    if let Some(error) = builder.add(&path) {
        return Err(io::Error::other(error));
    }
    Ok(Some(Rc::new(builder.build().map_err(io::Error::other)?)))
}

/// The paths that git prints. There are none if git is missing or fails.
fn git(directory: &Path, words: &[&str]) -> Vec<PathBuf> {
    let output =
        Command::new("git").args(["-c", "core.fsmonitor=false"]).args(words).current_dir(directory).output();
    let printed = output.map(|output| output.stdout).unwrap_or_default();
    let paths = printed.trim_ascii_end().split(|byte| *byte == 0).filter(|path| !path.is_empty());
    paths.map(|path| OsStr::from_bytes(path).into()).collect()
}

//! Finds the files that a pattern of the results names. It enters only directories that can have a match.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use slotkeeper_api::workload::work_files::ResultPattern;
use slotkeeper_base::sync::locked;

use super::files::is_no_file;

/// Stored files of one attempt. A search stops after one more.
pub(super) const FILES_MAX: usize = 10_000;
/// The work chooses the depth, and each level takes a descriptor.
pub(super) const DEPTH_MAX: usize = 64;

/// Opens a path below the top of the search, and follows only links that stay there.
pub(super) type Open<'a> = &'a dyn Fn(&Path) -> io::Result<File>;

#[derive(Default)]
pub(super) struct Matches {
    pub(super) files: BTreeMap<String, Metadata>,
    /// Links and special files.
    pub(super) skipped: Vec<String>,
    /// Why files may be missing.
    pub(super) errors: Vec<String>,
    /// Whether a file has matched the pattern, but was not wanted.
    pub(super) has_passed_over: bool,
}

type IsWanted<'a> = &'a dyn Fn(&str, &Metadata) -> bool;

pub(super) fn search(open: Open<'_>, pattern: &str) -> Matches {
    search_among(open, pattern, &|_, _| true)
}

pub(super) fn search_among(open: Open<'_>, pattern: &str, is_wanted: IsWanted<'_>) -> Matches {
    let pattern = match compiled(pattern) {
        Ok(pattern) => pattern,
        Err(problem) => return Matches { errors: vec![problem], ..Matches::default() },
    };

    let mut search = Search { open, is_wanted, pattern, found: Matches::default() };
    search.visit(Path::new(""), BTreeSet::from([0]), false, true);
    search.found
}

/// The tasks of a batch share their patterns, and compiling one costs as much as searching a small folder.
fn compiled(text: &str) -> Result<Arc<ResultPattern>, String> {
    const KEPT_MAX: usize = 64;
    static KEPT: Mutex<BTreeMap<String, Arc<ResultPattern>>> = Mutex::new(BTreeMap::new());

    let mut kept = locked(&KEPT);
    if let Some(pattern) = kept.get(text) {
        return Ok(Arc::clone(pattern));
    }

    let pattern = Arc::new(ResultPattern::parse(text)?);
    if kept.len() == KEPT_MAX {
        kept.clear();
    }
    kept.insert(text.to_owned(), Arc::clone(&pattern));
    Ok(pattern)
}

struct Search<'a> {
    open: Open<'a>,
    is_wanted: IsWanted<'a>,
    pattern: Arc<ResultPattern>,
    found: Matches,
}

impl Search<'_> {
    /// `matched` has the numbers of parts that the path can have matched. With all, it gives all that it has.
    /// `is_named`: a part other than `**` has matched its name. Following other links could go in circles.
    fn visit(&mut self, path: &Path, matched: BTreeSet<usize>, is_link: bool, is_named: bool) {
        let is_result = matched.contains(&self.pattern.0.len());
        let text = path.display().to_string();

        match (self.open)(path).and_then(|file| Ok((file.metadata()?, file))) {
            Ok((found, directory)) if found.is_dir() && (is_named || !is_link) => {
                if let Err(error) = self.visit_entries(path, &directory, matched) {
                    self.found.errors.push(format!("`{text}` cannot be listed: {error}"));
                }
            }
            Err(error) if !is_link && !is_no_file(&error) => {
                self.found.errors.push(format!("`{text}` cannot be read: {error}"))
            }
            _ if !is_result => {}
            _ if path.to_str().is_none() => self.found.errors.push(format!("the name `{text}` is not UTF-8")),
            Ok((found, _)) if found.is_file() && !(self.is_wanted)(&text, &found) => {
                self.found.has_passed_over = true;
            }
            Ok((found, _)) if found.is_file() => {
                self.found.files.insert(text, found);
            }
            _ => self.found.skipped.push(format!("`{text}` is no regular file; name the target of a link")),
        }
    }

    fn visit_entries(
        &mut self,
        path: &Path,
        directory: &File,
        mut matched: BTreeSet<usize>,
    ) -> io::Result<()> {
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} levels")));
        }
        self.pattern.enter(&mut matched);

        for entry in rustix::fs::Dir::read_from(directory)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            let (next, is_named) = self.pattern.step(&matched, name);
            let may_match =
                next.contains(&self.pattern.0.len()) || !(next.is_empty() || entry.file_type().is_file());
            if may_match && self.found.files.len() <= FILES_MAX {
                let is_link = rustix::fs::readlinkat(directory, name, Vec::new()).is_ok();
                self.visit(&path.join(name), next, is_link, is_named);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_finds_files_and_whole_directories_and_follows_no_link_out() {
        let work = tempfile::tempdir().unwrap();
        for path in ["model.pt", "out/a.csv", "out/deep/b.csv", "out/deep/c.pt", "src/d.csv"] {
            std::fs::create_dir_all(work.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(work.path().join(path), "").unwrap();
        }
        std::os::unix::fs::symlink("/etc/passwd", work.path().join("secret.txt")).unwrap();
        std::os::unix::fs::symlink("../out/deep", work.path().join("src/latest")).unwrap();
        for (pattern, meant, problems) in [
            ("*.pt", "model.pt", 0),
            ("./out/", "out/a.csv out/deep/b.csv out/deep/c.pt", 0),
            ("out/**", "out/a.csv out/deep/b.csv out/deep/c.pt", 0),
            ("**/*.pt", "model.pt out/deep/c.pt", 0),
            ("*/*.csv", "out/a.csv src/d.csv", 0),
            ("out/**/{a,b}.csv", "out/a.csv out/deep/b.csv", 0),
            ("*.txt", "", 1),
            ("src/latest/*.pt", "src/latest/c.pt", 0),
        ] {
            let search = search(&|path| super::super::files::open(work.path(), path), pattern);
            let found = Vec::from_iter(search.files.into_keys()).join(" ");
            assert_eq!((found.as_str(), search.skipped.len()), (meant, problems), "{pattern}");
        }
    }
}

//! Where the files of launched work come from and go to.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Component, Path};

use globset::{GlobBuilder, GlobMatcher};
use serde::{Deserialize, Serialize};

use super::job_options::BadOption;
use super::output::PATH_BYTES_MAX;
use crate::cluster::store::ContentId;
use crate::ids::QueueName;

/// Patterns of `--result`.
pub const RESULT_PATTERNS_MAX: usize = 64;

/// The folder, results and paths of launched work. A launch carries it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkFiles {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<StoredDir>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<String>,
    /// Those of `results` that an attempt needs for its success.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub required: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chdir: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// Whether a client sends the standard input.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
}

/// A folder in the store. Each queue has its own, so that an id alone opens nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredDir {
    pub queue: QueueName,
    pub id: ContentId,
}

impl WorkFiles {
    /// Whether the job names places outside its working directory.
    pub(crate) fn has_paths(&self) -> bool {
        self.chdir.is_some() || self.stdout.is_some() || self.stderr.is_some()
    }

    /// Patterns for the files of `stdout` and `stderr` that are in the working directory.
    pub fn own_output_files(&self, job: &str, task: u32) -> Vec<String> {
        let start = Path::new(self.chdir.as_deref().unwrap_or_default());
        let names = [&self.stdout, &self.stderr].into_iter().flatten();
        let paths = names.filter_map(|name| Some(start.join(output_path(name, job, task).ok()?)));
        let paths = paths.map(|path| path.display().to_string()).filter(|path| is_inside(path));
        paths.map(|path| globset::escape(&path)).collect()
    }

    pub fn check(&self, has_upload: bool, has_image: bool) -> Result<(), BadOption> {
        if self.results.len() > RESULT_PATTERNS_MAX {
            return Err(("results", format!("at most {RESULT_PATTERNS_MAX} patterns")));
        }
        let paths = [("chdir", &self.chdir), ("stdout", &self.stdout), ("stderr", &self.stderr)];
        let paths = paths.into_iter().filter_map(|(field, path)| Some((field, path.as_ref()?)));
        for (field, path) in paths.chain(self.results.iter().map(|pattern| ("results", pattern))) {
            if path.is_empty() || path.len() > PATH_BYTES_MAX || path.contains(char::is_control) {
                return Err((field, format!("it has 1 to {PATH_BYTES_MAX} bytes, and no control character")));
            }
            let checked = match field {
                "results" if has_image => ResultPattern::parse(&in_work_dir(path)).map(drop),
                "results" => ResultPattern::parse(path).map(drop),
                "chdir" => Ok(()),
                _ => output_path(path, "", 0).map(drop),
            };
            checked.map_err(|problem| (field, problem))?;
        }

        let uses_work_dir = has_upload || self.dir.is_some() || !(self.results.is_empty() || has_image);
        if uses_work_dir && self.chdir.as_deref().is_some_and(|path| !is_inside(path)) {
            let problem =
                "uploads and results are in the task's own directory, so it must be a folder in that";
            return Err(("chdir", problem.to_owned()));
        }
        Ok(())
    }
}

/// Where the working directory has a result. Those with an absolute path in a container are copied there.
pub fn in_work_dir(path: &str) -> String {
    if path.starts_with('/') { format!("rootfs{path}") } else { path.to_owned() }
}

/// A path in the working directory, in the form in which results are listed.
pub fn normalized(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

pub(super) fn is_inside(path: &str) -> bool {
    Path::new(path).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

/// Fills in the job and the task.
pub fn output_path(pattern: &str, job: &str, task: u32) -> Result<String, String> {
    let mut path = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match (character == '%').then(|| characters.next()) {
            None => path.push(character),
            Some(Some('%')) => path.push('%'),
            Some(Some('j' | 'A')) => path.push_str(job),
            Some(Some('a' | 't')) => path.push_str(&task.to_string()),
            Some(_) => return Err("after `%` comes `j` for the job, `a` for the task, or `%`".to_owned()),
        }
    }
    Ok(path)
}

/// A pattern of `--result`, part by part. `None` is `**`.
pub struct ResultPattern(pub Vec<Option<GlobMatcher>>);

impl ResultPattern {
    pub fn parse(text: &str) -> Result<Self, String> {
        if !is_inside(text) {
            return Err(format!("`{text}` is not inside the task's working directory"));
        }
        let matcher = |part: &str| {
            let glob = (part != "**").then(|| GlobBuilder::new(part).build()).transpose();
            Ok(glob
                .map_err(|error| format!("`{text}`: {}", error.kind()))?
                .map(|glob| glob.compile_matcher()))
        };
        let parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
        parts.map(matcher).collect::<Result<_, _>>().map(Self)
    }

    /// Prepares the search of a directory. `matched` has the numbers of parts that its path can have matched.
    pub fn enter(&self, matched: &mut BTreeSet<usize>) {
        for (number, part) in self.0.iter().enumerate() {
            // `**` also matches no directory.
            if part.is_none() && matched.contains(&number) {
                matched.insert(number + 1);
            }
        }
    }

    /// The `matched` of an entry of that directory, and whether a part before any `**` has matched it.
    pub fn step(&self, matched: &BTreeSet<usize>, name: &OsStr) -> (BTreeSet<usize>, bool) {
        let mut next = BTreeSet::new();
        let mut is_named = false;
        for number in matched {
            match self.0.get(*number) {
                Some(Some(glob)) if glob.is_match(name) => {
                    next.insert(number + 1);
                    is_named |= self.0[..*number].iter().all(Option::is_some);
                }
                Some(Some(_)) => {}
                _ => {
                    next.insert(*number);
                }
            }
        }
        (next, is_named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_has_the_job_and_the_task() {
        assert_eq!(output_path("logs/%j-%a.%%.%A_%t", "7", 3).unwrap(), "logs/7-3.%.7_3");
        assert!(output_path("%N.out", "7", 3).is_err() && output_path("100%", "7", 3).is_err());
    }

    #[test]
    fn results_and_their_directory_stay_inside_the_working_directory() {
        let check = |result: &str, chdir: Option<&str>| {
            let chdir = chdir.map(str::to_owned);
            WorkFiles { results: vec![result.to_owned()], chdir, ..WorkFiles::default() }.check(false, false)
        };
        assert_eq!(check("./out/**/*.{pt,csv}", Some("src")), Ok(()));
        for refused in ["/etc/passwd", "a/../../b", "", "[a", "a\n"] {
            assert_eq!(check(refused, None).unwrap_err().0, "results", "{refused}");
        }
        assert_eq!(check("model.pt", Some("/shared")).unwrap_err().0, "chdir");
    }
}

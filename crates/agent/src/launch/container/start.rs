//! Chooses the command of a container, and the directory in which it starts.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::super::Launcher;
use super::super::images::Defaults;
use super::super::process::protocol::{JobPaths, Plan};
use super::super::root_dir::RootDir;

const WORDS_MAX: usize = 64;

pub(in crate::launch) struct Start<'a> {
    pub(in crate::launch) launcher: &'a Launcher,
    pub(in crate::launch) image: &'a Defaults,
    pub(in crate::launch) has_upload: bool,
    pub(in crate::launch) uses_entrypoint: bool,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::launch) enum StartError {
    #[error("neither it nor the job names a command")]
    NoCommand,
    #[error("its own command runs in `{}`, but uploads are in the task's own directory; \
         name the command after `--`, and it runs there", .0.display())]
    MissesUpload(PathBuf),
}

/// The image's `WORKDIR`. The command starts there if one of its words names a file in it.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::launch) struct Code {
    dir: PathBuf,
    words: Vec<String>,
}

impl Code {
    pub(super) fn dir_in(&self, root: &RootDir) -> Option<PathBuf> {
        let flags = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::NONBLOCK;
        let is_file = |name: &str| {
            root.open(&self.dir.join(name), flags)
                .and_then(|file| file.metadata())
                .is_ok_and(|found| found.is_file())
        };
        let names_module = |pair: &[String]| {
            let module = pair[1].replace('.', "/");
            pair[0] == "-m" && (is_file(&format!("{module}.py")) || is_file(&format!("{module}/__main__.py")))
        };
        (self.words.iter().any(|word| is_file(word)) || self.words.windows(2).any(names_module))
            .then(|| self.dir.clone())
    }
}

impl Start<'_> {
    pub(in crate::launch) fn apply(&self, plan: &mut Plan) -> Result<Option<Code>, StartError> {
        // A launcher's program is looked up in the image.
        let first =
            self.launcher.command.first().cloned().unwrap_or_else(|| plan.program.display().to_string());
        let entrypoint = self.image.entrypoint.as_deref().unwrap_or_default();
        let is_own_command = first.is_empty() || (first.starts_with('-') && !entrypoint.is_empty());
        let follows_docker = is_own_command || self.uses_entrypoint;

        let mut words = if first.is_empty() {
            self.image.cmd.clone().unwrap_or_default()
        } else {
            [&[first], &plan.args[..]].concat()
        };
        if follows_docker {
            words = [entrypoint, &words].concat();
        } else if let Some(skipped) = entrypoint.first()
            && *skipped != words[0]
            && !self.launcher.is_flink
        {
            plan.warning = Some(format!(
                "the image's ENTRYPOINT `{skipped:.60}` is skipped; `--use-entrypoint` runs it"
            ));
        }
        let (program, args) = words.split_first().ok_or(StartError::NoCommand)?;
        plan.program = program.into();
        plan.args = args.to_vec();

        let Some(dir) = self.image.working_dir.as_ref().filter(|dir| !dir.is_empty()) else {
            return Ok(None);
        };
        let dir = Path::new("/").join(dir);
        if plan.paths.chdir.is_some() || self.launcher.is_flink {
            return Ok(None);
        }
        if self.has_upload {
            return if is_own_command { Err(StartError::MissesUpload(dir)) } else { Ok(None) };
        }
        if follows_docker {
            plan.paths.chdir = Some(dir);
            plan.paths.creates_chdir = true;
            return Ok(None);
        }

        let words = words.iter().flat_map(|word| word.split([' ', '\t', '\n', ';']));
        let words = words
            .filter(|word| !word.is_empty() && !word.starts_with('/'))
            .take(WORDS_MAX)
            .map(str::to_owned)
            .collect();
        Ok((plan.paths == JobPaths::default()).then_some(Code { dir, words }))
    }
}

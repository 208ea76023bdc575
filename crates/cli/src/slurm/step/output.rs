//! Merges the output of a step's tasks, line by line, into files or the streams of `srun`.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use slotkeeper_slurm_daemon::description::Variables;
use slotkeeper_slurm_daemon::node::head::{file_name, open_output};
use slotkeeper_slurm_daemon::protocol::Step;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;

use super::super::getopt::ParsedOptions;
use super::super::submit::{appends, working_directory};
use super::variables;
use crate::failure::Failure;

/// A longer line is passed on in pieces.
const LINE_BYTES_MAX: usize = 64 << 10;

struct Stream {
    /// A place in `files`.
    file: usize,
    label: String,
    unfinished: Vec<u8>,
    is_in_line: bool,
}

pub(super) struct Output {
    files: Vec<File>,
    /// By rank, and whether it is standard error.
    streams: BTreeMap<(u32, bool), Stream>,
    keeps_lines: bool,
}

impl Output {
    pub(super) fn open(given: &ParsedOptions, step: &Step, of_step: &Variables) -> Result<Self, Failure> {
        let folder = working_directory(given)?;
        let own = [io::stdout().as_fd().try_clone_to_owned()?, io::stderr().as_fd().try_clone_to_owned()?];
        let mut files = Vec::from(own.map(|own| File::from_std(own.into())));
        let mut places = BTreeMap::<PathBuf, usize>::new();
        let mut streams = BTreeMap::new();
        let count: usize = step.parts.iter().map(|part| part.tasks.len()).sum();
        let width = (count - 1).to_string().len();
        for (node, part) in step.parts.iter().enumerate() {
            let mut variables = variables::of_node(of_step, node, part);
            for (task, is_stderr) in part.tasks.iter().flat_map(|task| [(task, false), (task, true)]) {
                variables.set("SLURM_PROCID", task.rank);
                let pattern = given
                    .get("error")
                    .filter(|_| is_stderr)
                    .or(given.get("output"))
                    .filter(|name| *name != "all");
                let path = pattern
                    .map(|pattern| Path::new(&folder).join(file_name(pattern, &variables, Some(step.id))));
                if let Some(path) = path.as_ref().filter(|path| !places.contains_key(*path)) {
                    places.insert(path.clone(), files.len());
                    files.push(File::from_std(open_output(path, appends(given)?)?));
                }
                let file = path.map_or(usize::from(is_stderr), |path| places[&path]);
                let label =
                    if given.has("label") { format!("{:width$}: ", task.rank) } else { String::new() };
                streams.insert(
                    (task.rank, is_stderr),
                    Stream { file, label, unfinished: Vec::new(), is_in_line: false },
                );
            }
        }
        Ok(Self { files, streams, keeps_lines: count > 1 && !given.has("unbuffered") })
    }

    /// Empty `bytes` end the stream.
    pub(super) async fn write(&mut self, task: u32, is_stderr: bool, bytes: &[u8]) -> io::Result<()> {
        let Some(stream) = self.streams.get_mut(&(task, is_stderr)) else { return Ok(()) };
        let text = stream.take(bytes, self.keeps_lines);
        if !text.is_empty() {
            let file = &mut self.files[stream.file];
            file.write_all(&text).await?;
            file.flush().await?;
        }
        Ok(())
    }
}

impl Stream {
    /// What may be written now, with its labels.
    fn take(&mut self, bytes: &[u8], keeps_lines: bool) -> Vec<u8> {
        self.unfinished.extend(bytes);
        let whole = self.unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let waits = keeps_lines && !bytes.is_empty() && self.unfinished.len() - whole < LINE_BYTES_MAX;
        let rest = self.unfinished.split_off(if waits { whole } else { self.unfinished.len() });
        let ready = std::mem::replace(&mut self.unfinished, rest);
        if self.label.is_empty() {
            return ready;
        }
        let mut text = Vec::new();
        for line in ready.split_inclusive(|byte| *byte == b'\n') {
            if !std::mem::replace(&mut self.is_in_line, !line.ends_with(b"\n")) {
                text.extend(self.label.as_bytes());
            }
            text.extend(line);
        }
        // The next label begins a line.
        text.extend((bytes.is_empty() && self.is_in_line).then_some(b'\n'));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_whole_with_one_label_and_the_last_needs_no_end() {
        let mut stream =
            Stream { file: 0, label: "1: ".to_owned(), unfinished: Vec::new(), is_in_line: false };
        let written =
            ["a", "b\nc\nd", ""].map(|text| String::from_utf8(stream.take(text.as_bytes(), true)).unwrap());
        assert_eq!(written, ["", "1: ab\n1: c\n", "1: d\n"]);
    }
}

//! Writes the output and the results of ended tasks into the stream of a pack.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::files;
use crate::agent::launch::log_files;
use crate::agent::launch::user::as_owner;
use crate::agent::launch::work_dir::{AllocationDir, UNPACKED_NANOSECONDS};
use crate::api::launch_terms::{LaunchTerms, UnreadableFiles};
use crate::api::output::{FileKind, Process};
use crate::api::store::{CHUNK_BYTES_MAX, ProcessRecord, Span, StoredLog, StoredResult};
use crate::api::work_files::ResultPattern;
use crate::client::chunks::ChunkWriter;

/// The results of one attempt. Further files stay on the machine.
const FILES_MAX: usize = 10_000;
const BYTES_MAX: u64 = 32 << 30;
const PROBLEM_CHARS_MAX: usize = 200;
/// A pack takes no further process after so many bytes.
const PACK_BYTES: u64 = 256 << 20;

/// Writes the first of `processes`, and more while the pack is small. Returns them with their records.
/// Blocks.
pub(super) fn write(
    stream: &mut ChunkWriter,
    processes: Vec<(Process, AllocationDir)>,
) -> io::Result<Vec<(Process, Span)>> {
    let mut written = Vec::new();
    for (mut process, dir) in processes {
        let mut problems = Vec::new();
        let mut record = ProcessRecord {
            stdout: write_log(stream, &dir.log(false))?,
            stderr: write_log(stream, &dir.log(true))?,
            files: BTreeMap::new(),
        };
        let patterns = patterns_of(&dir, &process).unwrap_or_else(|error| {
            problems.push(error.to_string());
            Vec::new()
        });
        if !patterns.is_empty() {
            let work = dir.work();
            record.files = as_owner(&work, || write_results(stream, &work, &patterns, &mut problems))?;
        }
        process.output_lost = record.stdout.lost.is_some() || record.stderr.lost.is_some();
        process.result_problem = summary(&problems);
        process.running = false;
        process.store_pending = false;
        process.stored = true;
        written.push((process, append(stream, &serde_json::to_vec(&record)?)?));
        if stream.offset() >= PACK_BYTES {
            break;
        }
    }
    Ok(written)
}

/// Those of `--result`, and the output files that would otherwise end with the machine.
fn patterns_of(dir: &AllocationDir, process: &Process) -> Result<Vec<String>, UnreadableFiles> {
    let allocation = dir.allocation().unwrap_or_default();
    let env = serde_json::from_value(allocation["launch"]["env"].clone()).unwrap_or_default();
    let files = LaunchTerms(&env).files()?;
    let job = allocation["job_id"].as_str().unwrap_or_default();
    let own = files.own_output_files(job, process.task.map_or(0, |task| task.index));
    Ok([files.results, own].concat())
}

/// As many problems as fit, and the number of the others.
fn summary(problems: &[String]) -> Option<String> {
    let mut text: String = problems.first()?.chars().take(PROBLEM_CHARS_MAX).collect();
    for (number, problem) in problems.iter().enumerate().skip(1) {
        if text.len() + problem.len() > PROBLEM_CHARS_MAX {
            return Some(format!("{text}; and {} more", problems.len() - number));
        }
        text = format!("{text}; {problem}");
    }
    Some(text)
}

fn append(stream: &mut ChunkWriter, bytes: &[u8]) -> io::Result<Span> {
    let offset = stream.offset();
    stream.write_all(bytes).map(|()| Span { offset, bytes: bytes.len() as u64 })
}

fn write_log(stream: &mut ChunkWriter, path: &Path) -> io::Result<StoredLog> {
    let mut log = StoredLog::default();
    loop {
        let Ok(piece) = log_files::read(path, log.size, None, true) else {
            return Ok(StoredLog { file_missing: true, ..log });
        };
        if !piece.data.is_empty() {
            log.pieces.push((piece.offset, append(stream, &piece.data)?));
        }
        log.size = piece.next_offset;
        if piece.ended || piece.data.is_empty() {
            return Ok(StoredLog { lost: piece.lost, file_missing: piece.file_missing, ..log });
        }
    }
}

/// Only a failure of the stream is an error. What cannot be read goes into `problems`.
fn write_results(
    stream: &mut ChunkWriter,
    work: &Path,
    patterns: &[String],
    problems: &mut Vec<String>,
) -> io::Result<BTreeMap<String, StoredResult>> {
    let mut paths = BTreeSet::new();
    for text in patterns {
        let mut search = Search { work, found: BTreeSet::new(), problems };
        ResultPattern::parse(text)
            .iter()
            .for_each(|pattern| search.visit("", &pattern.0, BTreeSet::from([0])));
        let found = search.found;
        let is_submitted = |path: &String| {
            let found = files::open(work, Path::new(path)).and_then(|file| file.metadata());
            found.is_ok_and(|found| found.mtime_nsec() == i64::from(UNPACKED_NANOSECONDS))
        };
        if found.is_empty() {
            problems.insert(0, format!("no file matches `{text}`"));
        } else if found.iter().all(is_submitted) {
            problems.insert(0, format!("`{text}` came with `--dir`, and the task has not written it"));
            continue;
        }
        paths.extend(found);
    }
    let mut results = BTreeMap::new();
    let mut room = BYTES_MAX;
    for path in paths {
        let opened = files::open(work, Path::new(&path)).and_then(|file| Ok((file.metadata()?, file)));
        let (found, file) = match opened {
            Ok((found, _)) if found.len() > room || results.len() == FILES_MAX => {
                problems.push(format!("the store takes at most {FILES_MAX} files of a task, with 32 GiB"));
                continue;
            }
            Ok(opened) => opened,
            Err(error) => {
                problems.push(format!("`{path}` cannot be read: {error}"));
                continue;
            }
        };
        room -= found.len();
        // Equal large files then have equal chunks, which the store keeps once.
        let is_large = found.len() >= CHUNK_BYTES_MAX as u64;
        is_large.then(|| stream.cut()).transpose()?;
        let span = Span { offset: stream.offset(), bytes: found.len() };
        match io::copy(&mut file.take(span.bytes), stream) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(error),
            Ok(count) if count == span.bytes => {
                let executable = found.mode() & 0o100 != 0;
                results.insert(path, StoredResult { span, executable, version: files::version_of(&found) });
            }
            _ => problems.push(format!("`{path}` cannot be read to its end")),
        }
        is_large.then(|| stream.cut()).transpose()?;
    }
    Ok(results)
}

/// The search for the files of one pattern. It enters only directories that can have a match.
struct Search<'a> {
    work: &'a Path,
    found: BTreeSet<String>,
    problems: &'a mut Vec<String>,
}

impl Search<'_> {
    /// `matched` has the numbers of parts that the directory can have matched. With all, it gives all that it
    /// has.
    fn visit(
        &mut self,
        directory: &str,
        parts: &[Option<globset::GlobMatcher>],
        mut matched: BTreeSet<usize>,
    ) {
        for (number, _) in parts.iter().enumerate().filter(|(_, part)| part.is_none()) {
            // `**` also matches no directory.
            if matched.contains(&number) {
                matched.insert(number + 1);
            }
        }
        let mut cursor = None;
        while self.found.len() <= FILES_MAX {
            let listing = match files::list(self.work, directory, cursor.as_deref()) {
                Ok(listing) => listing,
                Err(error) => return self.problems.push(error.to_string()),
            };
            for entry in listing.items {
                let step = |number: &usize| match parts.get(*number) {
                    Some(Some(glob)) => glob.is_match(&entry.name).then_some(number + 1),
                    _ => Some(*number),
                };
                let next: BTreeSet<usize> = matched.iter().filter_map(step).collect();
                let path = Path::new(directory).join(&entry.name).display().to_string();
                match entry.kind {
                    FileKind::Directory if !next.is_empty() => self.visit(&path, parts, next),
                    _ if !next.contains(&parts.len()) => {}
                    FileKind::File => drop(self.found.insert(path)),
                    _ => {
                        self.problems.push(format!("`{path}` is no regular file; name the target of a link"))
                    }
                }
            }
            cursor = listing.next_cursor;
            if cursor.is_none() {
                return;
            }
        }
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
        for (pattern, meant, problems) in [
            ("*.pt", "model.pt", 0),
            ("./out/", "out/a.csv out/deep/b.csv out/deep/c.pt", 0),
            ("out/**", "out/a.csv out/deep/b.csv out/deep/c.pt", 0),
            ("**/*.pt", "model.pt out/deep/c.pt", 0),
            ("*/*.csv", "out/a.csv src/d.csv", 0),
            ("out/**/{a,b}.csv", "out/a.csv out/deep/b.csv", 0),
            ("*.txt", "", 1),
        ] {
            let mut search = Search { work: work.path(), found: BTreeSet::new(), problems: &mut Vec::new() };
            search.visit("", &ResultPattern::parse(pattern).unwrap().0, BTreeSet::from([0]));
            let found = Vec::from_iter(search.found).join(" ");
            assert_eq!((found.as_str(), search.problems.len()), (meant, problems), "{pattern}");
        }
    }
}

//! Architecture tests: which crates and libraries each crate may use, and the style of the source.
//!
//! A failure names the file, the line and the rule.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// A folder below `crates/`, and the only paths into Slotkeeper's crates that its files may name.
const LOWER_PARTS: [(&str, &[&str]); 4] = [
    ("state/src/codec", &["crate::codec"]),
    ("state/src/collections", &["crate::codec", "crate::collections"]),
    ("raft-log/src", &["crate::", "slotkeeper_base", "slotkeeper_state::codec"]),
    ("raft/src/replica", &["crate::replica", "slotkeeper_base", "slotkeeper_state"]),
];

/// A library, and the only places below `crates/` that may name it.
const LIBRARY_HOMES: [(&str, &[&str]); 15] = [
    ("bincode", &["state/src/codec"]),
    ("lz4_flex", &["state/src/codec"]),
    ("microlp", &["scheduler/src/solver.rs"]),
    ("sled", &["raft-log"]),
    ("openraft", &["raft"]),
    ("axum", &["http"]),
    ("hyper", &["http"]),
    ("hyper_util", &["http"]),
    ("httparse", &["http", "client"]),
    ("reqwest", &["client", "base/src/oidc.rs", "provider", "store"]),
    ("croner", &["leader"]),
    ("jsonwebtoken", &["http"]),
    ("object_store", &["store"]),
    ("tracing_subscriber", &["telemetry"]),
    ("prometheus_client", &["telemetry"]),
];

/// What `state` and `scheduler` may not name: no clock, no I/O, no tasks, no logs, no randomness.
const IMPURE: [&str; 6] = ["tokio", "tracing", "rand", "futures", "std::fs", "std::net"];

const FILE_LINES_MAX: usize = 500;
const TEST_FILE_LINES_MAX: usize = 800;
const COMMENT_COLUMNS_MAX: usize = 110;
const BANNED_FILE_NAMES: [&str; 5] = ["utils", "helpers", "common", "misc", "manager"];

struct Source {
    path: PathBuf,
    /// The whole file. `product` omits its inline tests.
    text: String,
    product: String,
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn sources_below(folder: &str) -> Vec<Source> {
    let mut files = Vec::new();
    collect(&root().join(folder), &mut files);
    files.sort();
    files
        .into_iter()
        .map(|path| {
            let text = fs::read_to_string(&path).unwrap();
            let product = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
            Source { path: path.strip_prefix(root()).unwrap().to_owned(), text, product }
        })
        .collect()
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.is_symlink() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

impl Source {
    /// Whether the file is in this place below `crates/`.
    fn is_in(&self, place: &str) -> bool {
        self.path.starts_with(Path::new("crates").join(place))
    }

    fn is_in_src(&self) -> bool {
        self.path.starts_with("src")
            || (self.path.starts_with("crates") && self.path.iter().any(|part| part == "src"))
    }

    fn is_test(&self) -> bool {
        let name = self.path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        name == "tests"
            || name.ends_with("_tests")
            || self.path.components().any(|part| part.as_os_str() == "tests")
    }

    /// Lines of code with their numbers, comments taken out.
    fn code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.product
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
            .map(|(index, line)| (index + 1, line.split(" // ").next().unwrap_or(line)))
    }
}

fn assert_none(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

/// Whether `line` names `path` as a whole path segment followed by `::`, or imports it.
fn names(line: &str, path: &str) -> bool {
    let mut rest = line;
    while let Some(at) = rest.find(path) {
        let before = rest[..at].chars().next_back();
        let after = &rest[at + path.len()..];
        let starts = before.is_none_or(|c| !(c.is_alphanumeric() || c == '_' || c == ':'));
        let ends = after.starts_with("::") || after.starts_with(';') || after.starts_with(" as ");
        if starts && ends {
            return true;
        }
        rest = after;
    }
    false
}

fn read_toml(path: &Path) -> toml::Table {
    fs::read_to_string(root().join(path)).expect("the file is there").parse().expect("the file is TOML")
}

fn crate_folders() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path())
}

#[test]
fn each_crate_says_which_crates_it_may_use_and_uses_no_other() {
    for folder in crate_folders() {
        let text = fs::read_to_string(folder.join("src/lib.rs")).unwrap();
        let (_, rest) = text.split_once("//! This crate may use").expect("lib.rs has this sentence");
        let sentence = rest.split('.').next().unwrap();
        let allowed: BTreeSet<&str> = sentence.split('`').skip(1).step_by(2).collect();

        let manifest = read_toml(&folder.join("Cargo.toml"));
        let dependencies = manifest["dependencies"].as_table().unwrap().keys();
        let used: BTreeSet<&str> = dependencies.filter_map(|name| name.strip_prefix("slotkeeper-")).collect();

        assert_eq!(used, allowed, "{}", folder.display());
    }
}

#[test]
fn no_folder_repeats_the_name_of_its_crate() {
    let mut findings = Vec::new();
    for source in sources_below("crates") {
        let mut folders = source.path.parent().unwrap().iter().skip(1);
        let name = folders.next().unwrap();
        if folders.any(|folder| folder == name) {
            findings.push(source.path.display().to_string());
        }
    }
    assert_none("paths that repeat the crate", &findings);
}

#[test]
fn no_crate_imports_another_into_its_root_under_a_second_name() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| source.path.ends_with("src/lib.rs")) {
        let renames = |line: &str| line.starts_with("use slotkeeper_") && !line.contains("::");
        for (number, _) in source.code_lines().filter(|(_, line)| renames(line)) {
            findings.push(format!("{}:{number}", source.path.display()));
        }
    }
    assert_none("name the crate in each import, so that `crate::` means this one", &findings);
}

#[test]
fn a_lower_part_uses_nothing_above_it() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| !source.is_test()) {
        let Some((part, allowed)) = LOWER_PARTS.iter().find(|(part, _)| source.is_in(part)) else { continue };
        for (number, line) in source.code_lines() {
            let paths = line.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
            let own = paths.filter(|path| path.starts_with("crate::") || path.starts_with("slotkeeper_"));
            for path in own.filter(|path| !allowed.iter().any(|start| path.starts_with(start))) {
                findings.push(format!("{}:{number}: `{part}` may not use `{path}`", source.path.display()));
            }
        }
    }
    assert_none("layers", &findings);
}

#[test]
fn a_library_is_named_only_in_its_home() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| !source.is_test()) {
        let mut foreign = LIBRARY_HOMES.to_vec();
        foreign.retain(|(name, homes)| {
            source.product.contains(name) && !homes.iter().any(|home| source.is_in(home))
        });
        for (number, line) in source.code_lines() {
            for (name, homes) in &foreign {
                if names(line, name) {
                    findings.push(format!("{}:{number}: `{name}` lives in {homes:?}", source.path.display()));
                }
            }
        }
    }
    assert_none("libraries outside their home", &findings);
}

#[test]
fn the_state_and_the_scheduler_name_no_clock_no_task_and_no_socket() {
    let mut findings = Vec::new();
    for source in ["crates/state", "crates/scheduler"].into_iter().flat_map(sources_below) {
        if source.is_test() || source.is_in("scheduler/src/solver.rs") {
            continue;
        }
        for (number, line) in source.code_lines() {
            if let Some(name) = IMPURE.iter().find(|name| names(line, name)) {
                findings.push(format!("{}:{number}: `{name}` in a pure crate", source.path.display()));
            }
        }
    }
    assert_none("pure crates", &findings);
}

#[test]
fn every_file_says_what_it_is_and_stays_readable() {
    let mut findings = Vec::new();
    let folders = ["src", "crates", "tests", "chaos", "benches"];
    for source in folders.into_iter().flat_map(sources_below) {
        let path = source.path.display().to_string();
        let lines = source.text.lines().count();
        if !source.text.starts_with("//!") {
            findings.push(format!("{path}: does not start with `//!`"));
        }
        let most = if source.is_test() { TEST_FILE_LINES_MAX } else { FILE_LINES_MAX };
        if lines > most {
            findings.push(format!("{path}: {lines} lines, at most {most}"));
        }
        let stem = source.path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if BANNED_FILE_NAMES.contains(&stem) {
            findings.push(format!("{path}: the name says nothing"));
        }
    }
    assert_none("files", &findings);
}

#[test]
fn nothing_is_left_for_later_and_only_the_printer_prints() {
    // Split so that this file does not find itself.
    let left_over =
        [["TO", "DO"].concat(), ["FIX", "ME"].concat(), ["todo", "!("].concat(), ["dbg", "!("].concat()];
    let ignored = ["#[ign", "ore"].concat();
    let mut findings = Vec::new();
    for source in ["src", "crates", "tests", "chaos", "benches"].into_iter().flat_map(sources_below) {
        for (index, line) in source.text.lines().enumerate() {
            if left_over.iter().chain([&ignored]).any(|mark| line.contains(mark.as_str())) {
                findings.push(format!("{}:{}: left over", source.path.display(), index + 1));
            }
        }
        let prints =
            source.is_in_src() && !source.is_test() && !source.path.ends_with("cli/src/output/printer.rs");
        for (number, line) in source.code_lines().filter(|_| prints) {
            if ["println!(", "eprintln!(", "print!(", "eprint!("].iter().any(|print| line.contains(print)) {
                findings.push(format!(
                    "{}:{number}: prints outside `cli/src/output/printer.rs`",
                    source.path.display()
                ));
            }
            if line.contains(".unwrap()") {
                findings.push(format!("{}:{number}: `unwrap` outside tests", source.path.display()));
            }
        }
    }
    assert_none("left-overs", &findings);
}

#[test]
fn comments_are_wrapped_and_name_the_actor() {
    let (mut wide, mut vague) = (Vec::new(), Vec::new());
    for source in ["src", "crates"].into_iter().flat_map(sources_below).filter(Source::is_in_src) {
        // Comments in the command line's types are its help, which clap wraps.
        let is_help = source.text.contains("clap::");
        for (index, line) in source.text.lines().enumerate() {
            let place = || format!("{}:{}", source.path.display(), index + 1);
            let is_comment = line.trim_start().starts_with("//");
            if is_comment && !is_help && line.chars().count() > COMMENT_COLUMNS_MAX {
                wide.push(place());
            }
            if is_comment
                && ["nobody", "somebody", "whoever"].iter().any(|word| line.to_lowercase().contains(word))
            {
                vague.push(place());
            }
        }
    }
    assert_none("comments that are too wide", &wide);
    assert_none("comments that name no actor", &vague);
}

#[test]
fn the_fuzz_targets_are_locked_to_what_the_product_depends_on() {
    // `chaos/fuzz/` has its own lock file, which `--locked` rejects if it lacks a dependency of the product.
    let lock = read_toml(Path::new("chaos/fuzz/Cargo.lock"));
    let packages = lock["package"].as_array().expect("a lock file lists packages");

    let mut findings = Vec::new();
    for folder in crate_folders().chain([root()]) {
        let manifest = read_toml(&folder.join("Cargo.toml"));
        let package = packages.iter().find(|package| package["name"] == manifest["package"]["name"]);
        let names = package.and_then(|package| package["dependencies"].as_array()).into_iter().flatten();
        // A crate that is locked in two versions is listed as `NAME VERSION`.
        let locked: Vec<&str> = names.filter_map(|name| name.as_str()?.split(' ').next()).collect();
        let dependencies = manifest["dependencies"].as_table().unwrap().keys();
        findings.extend(dependencies.filter(|name| !locked.contains(&name.as_str())).cloned());
    }
    assert_none(
        "not in chaos/fuzz/Cargo.lock; run `cargo metadata --manifest-path chaos/fuzz/Cargo.toml`",
        &findings,
    );
}

#[test]
fn no_log_line_has_the_name_of_an_internal_crate_as_its_target() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| !source.is_test()) {
        for after in source.product.split("tracing::").skip(1) {
            let is_macro = ["{", "trace", "debug", "info", "warn", "error", "span", "event", "instrument"]
                .iter()
                .any(|name| after.starts_with(name));
            let has_target =
                after.split_once("!(").is_some_and(|(_, rest)| rest.trim().starts_with("target:"));
            if is_macro && !has_target {
                findings.push(source.path.display().to_string());
            }
        }
    }
    assert_none("use the macros of `logging`, and not those of `tracing`", &findings);
}

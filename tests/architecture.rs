//! Architecture tests: the order of the modules inside a crate, where each library may be used, and file length.
//! The compiler enforces the order of the crates.
//!
//! The tables match `docs/architecture.md`. A failure names the file, the line and the rule. Each exception
//! has a ceiling, which may only be lowered.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A module that may not use all that its crate has, and the modules that it may use.
const MODULES: [(&str, &[&str]); 16] = [
    ("codec", &[]),
    ("collections", &["codec"]),
    ("domain", &["codec", "collections"]),
    ("scheduler", &["domain"]),
    ("solver", &["scheduler"]),
    ("autoscaler", &["domain", "scheduler"]),
    ("api", &["domain", "scheduler"]),
    ("client", &["api", "dns", "files", "sockets", "sync", "tls"]),
    ("background", &["clock"]),
    ("telemetry", &["sync"]),
    ("storage", &["codec", "sync"]),
    ("replica", &["domain", "codec", "sync"]),
    (
        "consensus",
        &["domain", "codec", "clock", "background", "storage", "replica", "telemetry", "tls", "dns", "sync"],
    ),
    (
        "leader",
        &[
            "domain",
            "scheduler",
            "solver",
            "clock",
            "background",
            "replica",
            "consensus",
            "sync",
            "telemetry",
        ],
    ),
    (
        "store",
        &["api", "clock", "codec", "consensus", "domain", "files", "replica", "storage", "sync", "tls"],
    ),
    ("agent", &["api", "client", "clock", "files", "fuzzing", "sockets", "sync", "tls"]),
];

/// A library, and the only modules that may name it. The manifests keep it out of the other crates.
const CRATE_HOMES: [(&str, &[&str]); 15] = [
    ("bincode", &["codec"]),
    ("lz4_flex", &["codec"]),
    ("microlp", &["solver"]),
    ("sled", &["storage"]),
    ("openraft", &["consensus"]),
    ("axum", &["http"]),
    ("hyper", &["http"]),
    ("hyper_util", &["http"]),
    ("httparse", &["http", "client"]),
    ("reqwest", &["client", "oidc", "provider", "store"]),
    ("croner", &["leader"]),
    ("jsonwebtoken", &["http"]),
    ("object_store", &["store"]),
    ("tracing_subscriber", &["telemetry"]),
    ("prometheus_client", &["telemetry"]),
];

/// Crates that the pure modules may not name: no clock, no I/O, no tasks, no logs, no randomness.
const IMPURE: [&str; 6] = ["tokio", "tracing", "rand", "futures", "std::fs", "std::net"];

const API_SOURCES: &str = "crates/api/src";

const FILE_LINES_MAX: usize = 500;
const TEST_FILE_LINES_MAX: usize = 800;
const COMMENT_COLUMNS_MAX: usize = 110;
const BANNED_FILE_NAMES: [&str; 5] = ["utils", "helpers", "common", "misc", "manager"];

/// Files that are longer than they should be, with the ceiling that they may not pass.
const LONG_FILES: [(&str, usize); 0] = [];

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
    /// The top module of a file in `crates/NAME/src`. The crate `api` counts as one module.
    fn module(&self) -> Option<String> {
        if self.path.starts_with(API_SOURCES) {
            return Some("api".to_owned());
        }
        let first = self.path.iter().nth(3)?.to_str()?;
        self.is_in_src().then(|| first.trim_end_matches(".rs").to_owned())
    }

    /// The path by which other crates name the top module.
    fn module_path(&self) -> Option<String> {
        if self.path.starts_with(API_SOURCES) {
            return Some("slotkeeper_api".to_owned());
        }
        let krate = self.path.iter().nth(1)?.to_str()?;
        Some(format!("slotkeeper_{krate}::{}", self.module()?))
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

/// Like [`names`], but also finds `a::b` in `a::{b, c}`.
fn uses(line: &str, path: &str) -> bool {
    let Some((parent, name)) = path.split_once("::") else { return names(line, path) };
    let group = line.split_once(&format!("{parent}::{{")).map_or("", |(_, group)| group);
    names(line, path) || group.split([',', ':', ' ', '}']).any(|word| word == name)
}

#[test]
fn no_crate_imports_another_into_its_root() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| source.path.ends_with("src/lib.rs")) {
        for (number, _) in source.code_lines().filter(|(_, line)| line.starts_with("use slotkeeper_")) {
            findings.push(format!("{}:{number}", source.path.display()));
        }
    }
    assert_none("name the crate in each import, so that `crate::` means this one", &findings);
}

#[test]
fn a_module_uses_only_the_modules_below_it() {
    let sources = sources_below("crates");
    let modules: BTreeMap<String, String> =
        sources.iter().filter_map(|source| Some((source.module()?, source.module_path()?))).collect();

    let mut findings = Vec::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let Some(module) = source.module() else { continue };
        let Some((_, allowed)) = MODULES.iter().find(|(name, _)| *name == module) else { continue };
        let has_path = |line: &str| line.contains("crate::") || line.contains("slotkeeper_");
        for (number, line) in source.code_lines().filter(|(_, line)| has_path(line)) {
            for (other, path) in &modules {
                let other = other.as_str();
                let forbidden = other != module && other != "logging" && !allowed.contains(&other);
                let is_used_locally = module != "api" && uses(line, &format!("crate::{other}"));
                if forbidden && (is_used_locally || uses(line, path)) {
                    findings.push(format!(
                        "{}:{number}: `{module}` may not use `{other}`",
                        source.path.display()
                    ));
                }
            }
        }
    }
    assert_none("modules", &findings);
}

#[test]
fn a_crate_is_named_only_in_its_home() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| !source.is_test()) {
        let Some(module) = source.module() else { continue };
        let mut foreign = CRATE_HOMES.to_vec();
        foreign.retain(|(name, homes)| !homes.contains(&module.as_str()) && source.product.contains(name));
        for (number, line) in source.code_lines() {
            for (name, homes) in &foreign {
                if names(line, name) {
                    findings.push(format!("{}:{number}: `{name}` lives in {homes:?}", source.path.display()));
                }
            }
        }
    }
    assert_none("crates outside their home", &findings);
}

#[test]
fn the_pure_modules_name_no_clock_no_task_and_no_socket() {
    let mut findings = Vec::new();
    for source in sources_below("crates").iter().filter(|source| !source.is_test()) {
        if !matches!(source.module().as_deref(), Some("collections" | "domain" | "scheduler" | "autoscaler"))
        {
            continue;
        }
        for (number, line) in source.code_lines() {
            if let Some(name) = IMPURE.iter().find(|name| names(line, name)) {
                findings.push(format!("{}:{number}: `{name}` in a pure module", source.path.display()));
            }
        }
    }
    assert_none("pure modules", &findings);
}

#[test]
fn every_file_says_what_it_is_and_stays_readable() {
    let mut findings = Vec::new();
    let folders = ["src", "crates", "tests", "chaos", "benches", "fuzz"];
    for source in folders.into_iter().flat_map(sources_below) {
        let path = source.path.display().to_string();
        let lines = source.text.lines().count();
        if !source.text.starts_with("//!") {
            findings.push(format!("{path}: does not start with `//!`"));
        }
        let ceiling = LONG_FILES.iter().find(|(name, _)| *name == path).map(|(_, ceiling)| *ceiling);
        let usual = if source.is_test() { TEST_FILE_LINES_MAX } else { FILE_LINES_MAX };
        if lines > ceiling.unwrap_or(usual) {
            findings.push(format!("{path}: {lines} lines, at most {}", ceiling.unwrap_or(usual)));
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
    for source in ["src", "crates", "tests", "chaos", "benches", "fuzz"].into_iter().flat_map(sources_below) {
        for (index, line) in source.text.lines().enumerate() {
            if left_over.iter().chain([&ignored]).any(|mark| line.contains(mark.as_str())) {
                findings.push(format!("{}:{}: left over", source.path.display(), index + 1));
            }
        }
        let prints =
            source.is_in_src() && !source.is_test() && !source.path.ends_with("cli/output/printer.rs");
        for (number, line) in source.code_lines().filter(|_| prints) {
            if ["println!(", "eprintln!(", "print!(", "eprint!("].iter().any(|print| line.contains(print)) {
                findings.push(format!(
                    "{}:{number}: prints outside `cli/output/printer.rs`",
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
    // `fuzz/` has its own lock file, which `--locked` rejects if it lacks a dependency of the product.
    let read = |path: &str| -> toml::Table {
        let text = fs::read_to_string(root().join(path)).expect("the file is there");
        text.parse().expect("the file is TOML")
    };
    let lock = read("fuzz/Cargo.lock");
    let packages = lock["package"].as_array().expect("a lock file lists packages");
    let members = fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path());

    let mut findings = Vec::new();
    for folder in members.chain([root()]) {
        let manifest = read(folder.join("Cargo.toml").to_str().unwrap());
        let package = packages.iter().find(|package| package["name"] == manifest["package"]["name"]);
        let names = package.and_then(|package| package["dependencies"].as_array()).into_iter().flatten();
        // A crate that is locked in two versions is listed as `NAME VERSION`.
        let locked: Vec<&str> = names.filter_map(|name| name.as_str()?.split(' ').next()).collect();
        let dependencies = manifest["dependencies"].as_table().unwrap().keys();
        findings.extend(dependencies.filter(|name| !locked.contains(&name.as_str())).cloned());
    }
    assert_none("not in fuzz/Cargo.lock; run `cargo metadata --manifest-path fuzz/Cargo.toml`", &findings);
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

//! The manual has no dead links, and its contents list every page.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// The Markdown files directly in `folder`.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let is_page = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "md");
    entries(folder).into_iter().filter(is_page).collect()
}

/// The Markdown files in `folder` and in all folders below it.
fn pages_below(folder: &Path) -> Vec<PathBuf> {
    let folders = entries(folder).into_iter().filter(|entry| entry.is_dir());
    folders.flat_map(|inner| pages_below(&inner)).chain(pages(folder)).collect()
}

/// The text of `page` outside code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// The targets of the relative links on `page`.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://")).map(str::to_owned).collect()
}

/// The anchors that GitHub gives to the headings of `page`.
fn anchors(page: &Path) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|sign| sign.is_alphanumeric() || "-_".contains(*sign)).collect()
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let root = Path::new(ROOT);
    let others = [".", "benches", "chaos", "tests"].into_iter().flat_map(|folder| pages(&root.join(folder)));
    let mut dead = Vec::new();
    for page in others.chain(pages_below(&root.join("docs"))) {
        for link in links(&page) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || !(anchor.is_empty() || anchors(&target).contains(anchor)) {
                dead.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(dead.is_empty(), "{dead:#?}");
}

#[test]
fn the_readme_leads_to_every_page() {
    let root = Path::new(ROOT);
    assert!(links(&root.join("README.md")).iter().any(|link| link == "docs/SUMMARY.md"));

    let summary = root.join("docs/SUMMARY.md");
    let linked: Vec<PathBuf> = links(&summary).iter().map(|link| summary.with_file_name(link)).collect();
    // A link to a folder stands for all its pages.
    let is_missing = |page: &PathBuf| *page != summary && !linked.iter().any(|link| page.starts_with(link));
    let missing: Vec<PathBuf> = pages_below(&root.join("docs")).into_iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "add these to docs/SUMMARY.md: {missing:#?}");
}

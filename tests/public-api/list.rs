//! Prints every public item in rustdoc's JSON, also behind re-exports, and the lines of `shapes.rs`, sorted.

mod merge;
mod shapes;

use std::collections::BTreeSet;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files: Vec<_> = std::env::args_os().skip(1).collect();
    let [merged, _facade, ..] = files.as_slice() else {
        return Err("usage: list SCRATCH_FILE JSON_OF_SLOTKEEPER [JSON_OF_MEMBER...]".into());
    };

    let mut crates = Vec::new();
    for file in &files[1..] {
        crates.push(serde_json::from_slice(&std::fs::read(file)?)?);
    }
    let krate = merge::merge(crates)?;
    std::fs::write(merged, serde_json::to_vec(&krate)?)?;

    let builder = public_api::Builder::from_rustdoc_json(merged);
    let api = builder.omit_blanket_impls(true).omit_auto_trait_impls(true).build()?;
    let is_trait_impl = |line: &str| line.starts_with("impl") && line.contains(" for ");
    let trait_impls: Vec<_> =
        api.items().filter(|item| is_trait_impl(&item.to_string())).map(|item| item.id()).collect();
    // The trait fixes the members of its implementations.
    let items = api.items().filter(|item| item.parent_id().is_none_or(|id| !trait_impls.contains(&id)));
    let mut lines: BTreeSet<String> = items
        .filter(|item| !krate.index.get(&item.id()).is_some_and(shapes::is_internal))
        .map(ToString::to_string)
        .filter(|line| !line.starts_with("impl") || is_trait_impl(line))
        .filter(|line| !line.contains("StructuralPartialEq") && !line.contains("TrivialClone"))
        .filter(|line| !line.contains("ComposeSchema"))
        .map(|line| shortened(&line))
        .collect();
    for item in api.items() {
        let line = item.to_string();
        let (Some(path), Some(item)) = (path_in(&line), krate.index.get(&item.id())) else { continue };
        lines.extend(shapes::lines(&krate, item, path));
    }
    lines.retain(|line| !line.contains(" testing::"));
    lines.iter().for_each(|line| println!("{line}"));
    Ok(())
}

/// The path of the item that `line` declares, without the crate.
fn path_in(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("slotkeeper::")?;
    Some(rest.split(|c| !is_in_path(c)).next()?.trim_end_matches(':'))
}

fn is_in_path(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

/// Keeps the path of the item itself and only the names of other types, so that moving a type changes no
/// signature that names it.
fn shortened(line: &str) -> String {
    let own = if line.starts_with("impl") { line.find(" for ").unwrap_or(0) } else { 0 };
    let own = line[own..].find("slotkeeper::").map(|start| own + start);
    let (mut short, mut start) = (String::new(), 0);
    for word in line.split_inclusive(|c| !is_in_path(c)) {
        short.push_str(match word.rsplit_once("::") {
            Some(_) if Some(start) == own => &word["slotkeeper::".len()..],
            Some((module, name)) if !module.is_empty() => name,
            _ => word,
        });
        start += word.len();
    }
    short
}

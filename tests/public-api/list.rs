//! Prints every public item in rustdoc's JSON, also behind re-exports, and the lines of `shapes.rs`, sorted.

mod internal;
mod merge;
mod shapes;

use std::collections::{BTreeSet, HashMap};

use rustdoc_types::Id;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files: Vec<_> = std::env::args_os().skip(1).collect();
    let [merged, _facade, ..] = files.as_slice() else {
        return Err("usage: list SCRATCH_FILE JSON_OF_SLOTKEEPER [JSON_OF_MEMBER...]".into());
    };

    let mut crates = Vec::new();
    for file in &files[1..] {
        crates.push(serde_json::from_slice(&std::fs::read(file)?)?);
    }
    let mut krate = merge::merge(crates)?;
    internal::remove_members(&mut krate);
    std::fs::write(merged, serde_json::to_vec(&krate)?)?;

    let builder = public_api::Builder::from_rustdoc_json(merged);
    let api = builder.omit_blanket_impls(true).omit_auto_trait_impls(true).build()?;
    let is_trait_impl = |line: &str| line.starts_with("impl") && line.contains(" for ");
    let trait_impls: Vec<_> =
        api.items().filter(|item| is_trait_impl(&item.to_string())).map(|item| item.id()).collect();

    let released: BTreeSet<&str> = include_str!("released.txt").lines().collect();
    let internal_types = internal::type_paths(&krate, &api.items().map(|item| item.id()).collect());
    let is_internal_impl = |line: &str| {
        let names_internal_type = line.split(|c| !is_in_path(c)).any(|word| internal_types.contains(word));
        is_trait_impl(line) && names_internal_type && !released.contains(shortened(line).as_str())
    };

    // The trait fixes the members of its implementations.
    let items = api.items().filter(|item| item.parent_id().is_none_or(|id| !trait_impls.contains(&id)));
    let mut lines: BTreeSet<String> = items
        .map(ToString::to_string)
        .filter(|line| !line.starts_with("impl") || is_trait_impl(line))
        .filter(|line| !line.contains("StructuralPartialEq") && !line.contains("TrivialClone"))
        .filter(|line| !line.contains("ComposeSchema") && !is_internal_impl(line))
        .map(|line| shortened(&line))
        .collect();

    let mut types = HashMap::new();
    for item in api.items() {
        let line = item.to_string();
        let (Some(path), Some(item)) = (path_in(&line), krate.index.get(&item.id())) else { continue };
        lines.extend(shapes::lines(&krate, item, path));
        if declares_type(&line) {
            types.insert(path.to_owned(), item.id);
        }
    }

    lines = lines.into_iter().map(|line| as_released(&line, &types, &released).unwrap_or(line)).collect();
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

/// A type may have several paths, and its methods and traits are listed under any one of them. This finds the
/// released line that names the same type. A lost path still shows, because each has lines of its own.
fn as_released(line: &str, types: &HashMap<String, Id>, released: &BTreeSet<&str>) -> Option<String> {
    if released.contains(line) || declares_type(line) {
        return None;
    }

    let own = line.split(|c| !is_in_path(c)).find(|word| word.contains("::"))?.trim_end_matches(':');
    let (path, id) = types.get_key_value(own).or_else(|| types.get_key_value(own.rsplit_once("::")?.0))?;
    let aliases = types.iter().filter(|(_, other)| *other == id);
    aliases.map(|(alias, _)| line.replacen(path, alias, 1)).find(|other| released.contains(other.as_str()))
}

fn declares_type(line: &str) -> bool {
    line.contains("pub struct ") || line.contains("pub enum ")
}

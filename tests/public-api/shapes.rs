//! What a list of items does not show: all members of a type that callers build by literal or match, the
//! required members of a trait, and `Send` and `Sync`. Each is one line, so that any growth changes a line.

use rustdoc_types::{Attribute, Crate, Id, Item, ItemEnum, StructKind, VariantKind};

/// The lines of the struct, enum or trait `item`, which callers name as `path`.
pub fn lines(krate: &Crate, item: &Item, path: &str) -> Vec<String> {
    match &item.inner {
        ItemEnum::Struct(inner) => {
            let fields = match &inner.kind {
                StructKind::Unit => Some(String::new()),
                StructKind::Tuple(fields) => numbered(fields),
                StructKind::Plain { fields, has_stripped_fields } => {
                    (!has_stripped_fields).then(|| named(krate, fields))
                }
            };
            let closed =
                fields.filter(|_| !is_open(item)).map(|fields| format!("closed struct {path}{fields}"));
            closed.into_iter().chain(auto_traits(krate, &inner.impls, path)).collect()
        }
        ItemEnum::Enum(inner) => {
            let variants = inner.variants.iter().map(|id| variant(krate, &krate.index[id]));
            let mut lines: Vec<String> = if is_open(item) {
                // The enum may gain variants, but callers still build and match each of them.
                let with_fields = variants.filter(|variant| variant.ends_with([')', '}']));
                with_fields.map(|variant| format!("variant {path}::{variant}")).collect()
            } else {
                vec![format!("closed enum {path}{}", braced(variants.collect()))]
            };
            lines.extend(auto_traits(krate, &inner.impls, path));
            lines
        }
        ItemEnum::Trait(inner) => {
            let required: Vec<Id> =
                inner.items.iter().copied().filter(|id| is_required(&krate.index[id])).collect();
            vec![format!("trait {path} requires{}", named(krate, &required))]
        }
        _ => Vec::new(),
    }
}

fn is_open(item: &Item) -> bool {
    item.attrs.contains(&Attribute::NonExhaustive)
}

fn is_required(member: &Item) -> bool {
    match &member.inner {
        ItemEnum::Function(function) => !function.has_body,
        ItemEnum::AssocConst { value, .. } => value.is_none(),
        ItemEnum::AssocType { type_, .. } => type_.is_none(),
        _ => false,
    }
}

fn variant(krate: &Crate, item: &Item) -> String {
    let fields = match &item.inner {
        ItemEnum::Variant(variant) if !is_open(item) => match &variant.kind {
            VariantKind::Plain => None,
            VariantKind::Tuple(fields) => numbered(fields),
            VariantKind::Struct { fields, .. } => Some(named(krate, fields)),
        },
        _ => None,
    };
    item.name.clone().unwrap_or_default() + &fields.unwrap_or_default()
}

/// `None` if a field is private.
fn numbered(fields: &[Option<Id>]) -> Option<String> {
    fields.iter().all(Option::is_some).then(|| format!("({})", vec!["_"; fields.len()].join(", ")))
}

fn named(krate: &Crate, members: &[Id]) -> String {
    braced(members.iter().filter_map(|id| krate.index[id].name.clone()).collect())
}

fn braced(mut members: Vec<String>) -> String {
    members.sort();
    format!(" {{{}}}", members.join(", "))
}

fn auto_traits(krate: &Crate, impls: &[Id], path: &str) -> Vec<String> {
    let implemented = impls.iter().filter_map(|id| match &krate.index.get(id)?.inner {
        ItemEnum::Impl(found) if !found.is_negative => found.trait_.as_ref(),
        _ => None,
    });
    let names = implemented.map(|found| found.path.as_str()).filter(|name| ["Send", "Sync"].contains(name));
    names.map(|name| format!("impl {name} for {path}")).collect()
}

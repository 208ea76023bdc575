//! Removes what is public only for the other crates of the workspace, as rustdoc removes what is private.

use std::collections::HashSet;

use rustdoc_types::{Attribute, Crate, Id, Item, ItemEnum, ItemKind, StructKind};

const RELEASED_HIDDEN_METHODS: [&str; 3] = ["hash_resting", "prepare_resting", "rebuild_indexes_resting"];

/// Whether a method, constant or field is public only to cross the boundary of a crate.
fn is_internal(item: &Item) -> bool {
    let is_member =
        matches!(item.inner, ItemEnum::Function(_) | ItemEnum::AssocConst { .. } | ItemEnum::StructField(_));
    let is_hidden = item.attrs.contains(&Attribute::Other("#[doc(hidden)]".to_owned()));
    let is_released = item.name.as_deref().is_some_and(|name| RELEASED_HIDDEN_METHODS.contains(&name));
    is_member && is_hidden && !is_released
}

pub fn remove_members(krate: &mut Crate) {
    let internal: HashSet<Id> =
        krate.index.extract_if(|_, item| is_internal(item)).map(|(id, _)| id).collect();

    for item in krate.index.values_mut() {
        if let ItemEnum::Trait(inner) = &mut item.inner {
            inner.items.retain(|id| !internal.contains(id));
        }
        let ItemEnum::Struct(inner) = &mut item.inner else { continue };
        match &mut inner.kind {
            StructKind::Unit => {}
            StructKind::Tuple(fields) => {
                for field in fields {
                    field.take_if(|id| internal.contains(id));
                }
            }
            StructKind::Plain { fields, has_stripped_fields } => {
                *has_stripped_fields |= fields.iter().any(|id| internal.contains(id));
            }
        }
    }
}

/// The paths of the types that no program can name.
pub fn type_paths(krate: &Crate, exported: &HashSet<Id>) -> HashSet<String> {
    let unexported = krate.paths.iter().filter(|(id, _)| !exported.contains(id)).map(|(_, summary)| summary);
    let types = unexported.filter(|summary| matches!(summary.kind, ItemKind::Struct | ItemKind::Enum));
    types.filter(|summary| summary.path[0] == "slotkeeper").map(|summary| summary.path.join("::")).collect()
}

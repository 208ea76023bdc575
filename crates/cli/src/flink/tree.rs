//! A part of a user's file whose shape is free, with each value as its author wrote it.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::values::document::yaml_options;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Tree {
    #[default]
    Null,
    Text(String),
    /// A number or a truth value. Only [`Tree::as_written`] keeps its spelling.
    Plain(String),
    List(Vec<Tree>),
    Map(BTreeMap<String, Tree>),
}

/// A key of the options, and what is wrong with it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BadOption(pub(super) String, pub(super) &'static str);

impl Tree {
    /// Reads the document again, because YAML takes `1.10` for 1.1 unless the reader expects a text.
    pub(super) fn with_written_text(self, document: &str) -> Self {
        let read = serde_saphyr::with_deserializer_from_str_with_options(document, yaml_options(), |top| {
            Shaped(&self).deserialize(top)
        });
        // TOML has no such values.
        read.unwrap_or(self)
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Plain(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn get(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |tree, key| match tree {
            Self::Map(members) => members.get(key),
            _ => None,
        })
    }

    pub(super) fn get_mut(&mut self, path: &str) -> Option<&mut Self> {
        path.split('.').try_fold(self, |tree, key| match tree {
            Self::Map(members) => members.get_mut(key),
            _ => None,
        })
    }

    /// Leaves null in the place of the value.
    pub(super) fn take(&mut self, path: &str) -> Self {
        self.get_mut(path).map(std::mem::take).unwrap_or_default()
    }

    /// Flink options, whose nested keys are joined by dots.
    pub(super) fn options(&self) -> Result<BTreeMap<String, String>, BadOption> {
        let mut options = BTreeMap::new();
        match self {
            Self::Null => {}
            Self::Map(members) => {
                members.iter().try_for_each(|(key, value)| value.flatten(key, &mut options))?;
            }
            _ => return Err(BadOption(String::new(), "write each option as `key: value`")),
        }
        Ok(options)
    }

    fn flatten(&self, key: &str, options: &mut BTreeMap<String, String>) -> Result<(), BadOption> {
        let bad = |problem| BadOption(key.to_owned(), problem);
        let value = match self {
            Self::Map(members) if !members.is_empty() => {
                return members
                    .iter()
                    .try_for_each(|(inner, value)| value.flatten(&format!("{key}.{inner}"), options));
            }
            Self::Null | Self::Map(_) => return Err(bad("it has no value; write `\"\"` for an empty one")),
            Self::Text(text) | Self::Plain(text) => text.clone(),
            Self::List(items) => {
                let texts: Option<Vec<_>> = items.iter().map(Self::text).collect();
                serde_json::json!(texts.ok_or_else(|| bad("a list holds only texts and numbers"))?)
                    .to_string()
            }
        };
        match options.insert(key.to_owned(), value) {
            Some(_) => Err(bad("it is given twice")),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyShape)
    }
}

struct AnyShape;

impl<'de> Visitor<'de> for AnyShape {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_none<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Plain(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(Tree::Plain(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Tree, E> {
        Ok(Tree::Plain(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Tree, E> {
        Ok(Tree::Plain(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Tree, E> {
        Ok(Tree::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Tree::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut members = BTreeMap::new();
        while let Some(key) = access.next_key::<String>()? {
            if members.contains_key(&key) {
                return Err(A::Error::custom(format!("duplicate key `{}`", key.escape_debug())));
            }
            members.insert(key, access.next_value()?);
        }
        Ok(Tree::Map(members))
    }
}

/// Reads a value whose shape is known. Members that the shape lacks are skipped.
struct Shaped<'a>(&'a Tree);

impl<'de> DeserializeSeed<'de> for Shaped<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        match self.0 {
            Tree::Plain(_) => String::deserialize(deserializer).map(Tree::Plain),
            Tree::Null | Tree::Text(_) => IgnoredAny::deserialize(deserializer).map(|_| self.0.clone()),
            Tree::List(_) | Tree::Map(_) => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Shaped<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let Tree::List(shapes) = self.0 else { return Err(A::Error::custom("no list is expected")) };
        let mut items = Vec::new();
        for shape in shapes {
            items.extend(access.next_element_seed(Shaped(shape))?);
        }
        while access.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Tree::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let Tree::Map(shapes) = self.0 else { return Err(A::Error::custom("no object is expected")) };
        let mut members = shapes.clone();
        while let Some(key) = access.next_key::<String>()? {
            match members.get_mut(&key) {
                Some(member) => *member = access.next_value_seed(Shaped(member))?,
                None => access.next_value::<IgnoredAny>().map(|_| ())?,
            }
        }
        Ok(Tree::Map(members))
    }
}

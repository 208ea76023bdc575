//! Deserialization that compiles each type once and each format once, instead of once for each pair.
//!
//! It allocates for each value, so it is for files and error paths. The crate `erased-serde` turns a format's
//! errors into text, which loses their line and their kind. Here the format's own error comes back.
//!
//! `source` adapts a format, `target` adapts a type, and `error` carries errors between them.

mod error;
mod source;
mod target;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Deserializer};

use self::error::Error;

/// Reads a `T`, as `serde_path_to_error::deserialize` does.
pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, serde_path_to_error::Error<D::Error>>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(deserializer, &mut track);
    let value = source::adapt(tracked, |source| T::deserialize(Erased(Box::new(source))));
    value.map_err(|error| serde_path_to_error::Error::new(track.path(), error))
}

type Names = &'static [&'static str];

/// One unread value of any format.
struct Erased<'a, 'de>(Box<dyn Source<'de> + 'a>);

/// Takes a value for a `DeserializeSeed`.
type OnValue<'a, 'de> = &'a mut dyn FnMut(Erased<'_, 'de>) -> Result<(), Error>;

/// A `Deserializer`.
trait Source<'de> {
    fn read(self: Box<Self>, hint: Hint, target: &mut dyn Target<'de>) -> Result<(), Error>;
}

/// A `Visitor`.
trait Target<'de> {
    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result;
    fn visit(&mut self, token: Token<'_, 'de>) -> Result<(), Error>;
}

/// A `SeqAccess`. At the end, it does not call `on_value`.
trait Elements<'de> {
    fn element(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error>;
}

/// A `MapAccess`. At the end, `key` does not call `on_value`.
trait Entries<'de> {
    fn key(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error>;
    fn value(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error>;
}

/// An `EnumAccess`.
trait Enum<'a, 'de> {
    fn name(self: Box<Self>, on_value: OnValue<'_, 'de>) -> Result<Box<dyn Variant<'de> + 'a>, Error>;
}

/// A `VariantAccess`.
trait Variant<'de> {
    fn content(self: Box<Self>, content: Content<'_, 'de>) -> Result<(), Error>;
}

/// The method of `VariantAccess` that a type calls.
enum Content<'a, 'de> {
    Unit,
    Newtype(OnValue<'a, 'de>),
    Tuple(usize, &'a mut dyn Target<'de>),
    Struct(Names, &'a mut dyn Target<'de>),
}

/// The method of `Deserializer` that a type calls.
enum Hint {
    Any,
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    Str,
    String,
    Bytes,
    ByteBuf,
    Option,
    Unit,
    Seq,
    Map,
    Identifier,
    IgnoredAny,
    UnitStruct(&'static str),
    NewtypeStruct(&'static str),
    Tuple(usize),
    TupleStruct(&'static str, usize),
    Struct(&'static str, Names),
    Enum(&'static str, Names),
}

/// The method of `Visitor` that a format calls. serde forwards the other methods to these.
enum Token<'a, 'de> {
    Bool(bool),
    I64(i64),
    I128(i128),
    U64(u64),
    U128(u128),
    F64(f64),
    Str(&'a str),
    BorrowedStr(&'de str),
    Bytes(&'a [u8]),
    Unit,
    None,
    Some(Erased<'a, 'de>),
    Newtype(Erased<'a, 'de>),
    Seq(&'a mut dyn Elements<'de>),
    Map(&'a mut dyn Entries<'de>),
    Enum(Box<dyn Enum<'a, 'de> + 'a>),
}

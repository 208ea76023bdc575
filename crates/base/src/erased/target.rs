//! Presents the trait objects to a type as one format. This code is compiled once for each type.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};

use super::{Content, Elements, Entries, Enum, Erased, Error, Hint, Names, OnValue, Target, Token, Variant};

const CALLED_ONCE: &str = "a format that succeeds has used its visitor or seed exactly once";

/// A visitor, and then its result.
struct Visit<V, T> {
    visitor: Option<V>,
    value: Option<T>,
}

impl<'de, V: Visitor<'de>> Target<'de> for Visit<V, V::Value> {
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.visitor {
            Some(visitor) => visitor.expecting(f),
            None => Ok(()),
        }
    }

    fn visit(&mut self, token: Token<'_, 'de>) -> Result<(), Error> {
        let visitor = self.visitor.take().expect(CALLED_ONCE);
        let value = match token {
            Token::Bool(value) => visitor.visit_bool(value),
            Token::I64(value) => visitor.visit_i64(value),
            Token::I128(value) => visitor.visit_i128(value),
            Token::U64(value) => visitor.visit_u64(value),
            Token::U128(value) => visitor.visit_u128(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Str(value) => visitor.visit_str(value),
            Token::BorrowedStr(value) => visitor.visit_borrowed_str(value),
            Token::Bytes(value) => visitor.visit_bytes(value),
            Token::Unit => visitor.visit_unit(),
            Token::None => visitor.visit_none(),
            Token::Some(inner) => visitor.visit_some(inner),
            Token::Newtype(inner) => visitor.visit_newtype_struct(inner),
            Token::Seq(elements) => visitor.visit_seq(elements),
            Token::Map(entries) => visitor.visit_map(entries),
            Token::Enum(variant) => visitor.visit_enum(variant),
        };
        self.value = Some(value?);
        Ok(())
    }
}

fn with_visitor<'de, V: Visitor<'de>>(
    visitor: V,
    read: impl FnOnce(&mut dyn Target<'de>) -> Result<(), Error>,
) -> Result<V::Value, Error> {
    let mut visit = Visit { visitor: Some(visitor), value: None };
    read(&mut visit)?;
    Ok(visit.value.expect(CALLED_ONCE))
}

/// `None` if `read` has found no value.
fn with_seed<'de, S: DeserializeSeed<'de>>(
    seed: S,
    read: impl FnOnce(OnValue<'_, 'de>) -> Result<(), Error>,
) -> Result<Option<S::Value>, Error> {
    let mut seed = Some(seed);
    let mut value = None;
    read(&mut |source| {
        value = Some(seed.take().expect(CALLED_ONCE).deserialize(source)?);
        Ok(())
    })?;
    Ok(value)
}

macro_rules! pass_hints {
    ($($method:ident($($argument:ident: $kind:ty),*) => $hint:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Error> {
            with_visitor(visitor, |target| self.0.read($hint, target))
        }
    )*};
}

impl<'de> Deserializer<'de> for Erased<'_, 'de> {
    type Error = Error;

    pass_hints! {
        deserialize_any() => Hint::Any;
        deserialize_bool() => Hint::Bool;
        deserialize_i8() => Hint::I8;
        deserialize_i16() => Hint::I16;
        deserialize_i32() => Hint::I32;
        deserialize_i64() => Hint::I64;
        deserialize_i128() => Hint::I128;
        deserialize_u8() => Hint::U8;
        deserialize_u16() => Hint::U16;
        deserialize_u32() => Hint::U32;
        deserialize_u64() => Hint::U64;
        deserialize_u128() => Hint::U128;
        deserialize_f32() => Hint::F32;
        deserialize_f64() => Hint::F64;
        deserialize_char() => Hint::Char;
        deserialize_str() => Hint::Str;
        deserialize_string() => Hint::String;
        deserialize_bytes() => Hint::Bytes;
        deserialize_byte_buf() => Hint::ByteBuf;
        deserialize_option() => Hint::Option;
        deserialize_unit() => Hint::Unit;
        deserialize_seq() => Hint::Seq;
        deserialize_map() => Hint::Map;
        deserialize_identifier() => Hint::Identifier;
        deserialize_ignored_any() => Hint::IgnoredAny;
        deserialize_unit_struct(name: &'static str) => Hint::UnitStruct(name);
        deserialize_newtype_struct(name: &'static str) => Hint::NewtypeStruct(name);
        deserialize_tuple(length: usize) => Hint::Tuple(length);
        deserialize_tuple_struct(name: &'static str, length: usize) => Hint::TupleStruct(name, length);
        deserialize_struct(name: &'static str, fields: Names) => Hint::Struct(name, fields);
        deserialize_enum(name: &'static str, variants: Names) => Hint::Enum(name, variants);
    }
}

impl<'de> SeqAccess<'de> for &mut (dyn Elements<'de> + '_) {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        with_seed(seed, |on_value| self.element(on_value))
    }
}

impl<'de> MapAccess<'de> for &mut (dyn Entries<'de> + '_) {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        with_seed(seed, |on_value| self.key(on_value))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        Ok(with_seed(seed, |on_value| self.value(on_value))?.expect(CALLED_ONCE))
    }
}

impl<'a, 'de> EnumAccess<'de> for Box<dyn Enum<'a, 'de> + 'a> {
    type Error = Error;
    type Variant = Box<dyn Variant<'de> + 'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), Error> {
        let mut variant = None;
        let name = with_seed(seed, |on_value| {
            variant = Some(self.name(on_value)?);
            Ok(())
        })?;
        Ok(name.zip(variant).expect(CALLED_ONCE))
    }
}

impl<'de> VariantAccess<'de> for Box<dyn Variant<'de> + '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.content(Content::Unit)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        Ok(with_seed(seed, |on_value| self.content(Content::Newtype(on_value)))?.expect(CALLED_ONCE))
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        with_visitor(visitor, |target| self.content(Content::Tuple(length, target)))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        with_visitor(visitor, |target| self.content(Content::Struct(fields, target)))
    }
}

//! Puts a format behind trait objects. This code is compiled once for each format.

use std::fmt;

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Content, Elements, Entries, Enum, Erased, Error, Hint, OnValue, Source, Target, Token, Variant};

/// A part of a format, and the place where its last error waits while the type unwinds.
pub(super) struct Adapter<'a, P, E> {
    part: P,
    failure: &'a mut Option<E>,
}

/// Runs `read` on `part`, and returns its error as one of the format.
pub(super) fn adapt<P, E: de::Error, T>(
    part: P,
    read: impl FnOnce(Adapter<'_, P, E>) -> Result<T, Error>,
) -> Result<T, E> {
    let mut failure = None;
    read(Adapter { part, failure: &mut failure }).map_err(|error| error.into_format(failure))
}

fn keep_error<T, E: de::Error>(result: Result<T, E>, failure: &mut Option<E>) -> Result<T, Error> {
    result.map_err(|error| Error::of_format(failure.insert(error)))
}

impl<'de, D: Deserializer<'de>> Source<'de> for Adapter<'_, D, D::Error> {
    fn read(self: Box<Self>, hint: Hint, target: &mut dyn Target<'de>) -> Result<(), Error> {
        let result = match hint {
            Hint::Any => self.part.deserialize_any(target),
            Hint::Bool => self.part.deserialize_bool(target),
            Hint::I8 => self.part.deserialize_i8(target),
            Hint::I16 => self.part.deserialize_i16(target),
            Hint::I32 => self.part.deserialize_i32(target),
            Hint::I64 => self.part.deserialize_i64(target),
            Hint::I128 => self.part.deserialize_i128(target),
            Hint::U8 => self.part.deserialize_u8(target),
            Hint::U16 => self.part.deserialize_u16(target),
            Hint::U32 => self.part.deserialize_u32(target),
            Hint::U64 => self.part.deserialize_u64(target),
            Hint::U128 => self.part.deserialize_u128(target),
            Hint::F32 => self.part.deserialize_f32(target),
            Hint::F64 => self.part.deserialize_f64(target),
            Hint::Char => self.part.deserialize_char(target),
            Hint::Str => self.part.deserialize_str(target),
            Hint::String => self.part.deserialize_string(target),
            Hint::Bytes => self.part.deserialize_bytes(target),
            Hint::ByteBuf => self.part.deserialize_byte_buf(target),
            Hint::Option => self.part.deserialize_option(target),
            Hint::Unit => self.part.deserialize_unit(target),
            Hint::Seq => self.part.deserialize_seq(target),
            Hint::Map => self.part.deserialize_map(target),
            Hint::Identifier => self.part.deserialize_identifier(target),
            Hint::IgnoredAny => self.part.deserialize_ignored_any(target),
            Hint::UnitStruct(name) => self.part.deserialize_unit_struct(name, target),
            Hint::NewtypeStruct(name) => self.part.deserialize_newtype_struct(name, target),
            Hint::Tuple(length) => self.part.deserialize_tuple(length, target),
            Hint::TupleStruct(name, length) => self.part.deserialize_tuple_struct(name, length, target),
            Hint::Struct(name, fields) => self.part.deserialize_struct(name, fields, target),
            Hint::Enum(name, variants) => self.part.deserialize_enum(name, variants, target),
        };
        keep_error(result, self.failure)
    }
}

impl<'de, A: SeqAccess<'de>> Elements<'de> for Adapter<'_, A, A::Error> {
    fn element(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error> {
        keep_error(self.part.next_element_seed(Seed(on_value)).map(drop), self.failure)
    }
}

impl<'de, A: MapAccess<'de>> Entries<'de> for Adapter<'_, A, A::Error> {
    fn key(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error> {
        keep_error(self.part.next_key_seed(Seed(on_value)).map(drop), self.failure)
    }

    fn value(&mut self, on_value: OnValue<'_, 'de>) -> Result<(), Error> {
        keep_error(self.part.next_value_seed(Seed(on_value)), self.failure)
    }
}

impl<'a, 'de, A: EnumAccess<'de, Variant: 'a>> Enum<'a, 'de> for Adapter<'a, A, A::Error> {
    fn name(self: Box<Self>, on_value: OnValue<'_, 'de>) -> Result<Box<dyn Variant<'de> + 'a>, Error> {
        let ((), part) = keep_error(self.part.variant_seed(Seed(on_value)), self.failure)?;
        Ok(Box::new(Adapter { part, failure: self.failure }))
    }
}

impl<'de, A: VariantAccess<'de>> Variant<'de> for Adapter<'_, A, A::Error> {
    fn content(self: Box<Self>, content: Content<'_, 'de>) -> Result<(), Error> {
        let result = match content {
            Content::Unit => self.part.unit_variant(),
            Content::Newtype(on_value) => self.part.newtype_variant_seed(Seed(on_value)),
            Content::Tuple(length, target) => self.part.tuple_variant(length, target),
            Content::Struct(fields, target) => self.part.struct_variant(fields, target),
        };
        keep_error(result, self.failure)
    }
}

struct Seed<'a, 'de>(OnValue<'a, 'de>);

impl<'de> DeserializeSeed<'de> for Seed<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        adapt(deserializer, |source| self.0(Erased(Box::new(source))))
    }
}

macro_rules! visit_scalars {
    ($($method:ident($($value:ident: $kind:ty)?) => $token:expr;)*) => {$(
        fn $method<E: de::Error>(self $(, $value: $kind)?) -> Result<(), E> {
            self.visit($token).map_err(|error| error.into_format(None))
        }
    )*};
}

impl<'de> Visitor<'de> for &mut (dyn Target<'de> + '_) {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Target::expecting(&**self, f)
    }

    visit_scalars! {
        visit_bool(value: bool) => Token::Bool(value);
        visit_i64(value: i64) => Token::I64(value);
        visit_i128(value: i128) => Token::I128(value);
        visit_u64(value: u64) => Token::U64(value);
        visit_u128(value: u128) => Token::U128(value);
        visit_f64(value: f64) => Token::F64(value);
        visit_str(value: &str) => Token::Str(value);
        visit_borrowed_str(value: &'de str) => Token::BorrowedStr(value);
        visit_bytes(value: &[u8]) => Token::Bytes(value);
        visit_unit() => Token::Unit;
        visit_none() => Token::None;
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        adapt(deserializer, |source| self.visit(Token::Some(Erased(Box::new(source)))))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        adapt(deserializer, |source| self.visit(Token::Newtype(Erased(Box::new(source)))))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        adapt(access, |mut elements| self.visit(Token::Seq(&mut elements)))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        adapt(access, |mut entries| self.visit(Token::Map(&mut entries)))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<(), A::Error> {
        adapt(access, |variant| self.visit(Token::Enum(Box::new(variant))))
    }
}

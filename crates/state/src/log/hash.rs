//! Canonical hashing of domain values, for the chain hash and the state hash.
//!
//! - Equal values hash equally in every process, and in every release with the same types.
//! - Integers are fixed-width little endian. Every field, length, variant and absence is written, so
//!   different values never yield the same bytes.
//! - Bytes are streamed into the hash, never collected in full.

use std::fmt;

use serde::{Serialize, ser};

/// Hashes any number of values, one after the other.
#[derive(Debug, Clone)]
pub(crate) struct ValueHasher<R = fn()> {
    /// Created when the buffer first overflows. Most rounds are small, and save its 2 KB.
    hasher: Option<Box<blake3::Hasher>>,
    buffer: Vec<u8>,
    buffer_max: usize,
    /// Called whenever the buffer was hashed.
    yield_now: R,
}

/// The hash is fastest on many blocks at once; up to so many bytes are collected first.
const BUFFER_BYTES: usize = 32 << 10;
/// What a round with one small command writes, so that its buffer never has to grow.
const SMALL_ROUND_BYTES: usize = 1 << 10;

impl Default for ValueHasher {
    fn default() -> Self {
        Self::yielding(BUFFER_BYTES, || ())
    }
}

impl<R: Fn()> ValueHasher<R> {
    /// Collects up to so many bytes before it hashes them, and calls `rest` each time.
    pub(crate) fn yielding(buffer_max: usize, yield_now: R) -> Self {
        let buffer = Vec::with_capacity(SMALL_ROUND_BYTES);
        Self { hasher: None, buffer, buffer_max, yield_now }
    }

    /// Adds `value`.
    pub(crate) fn write<T: Serialize + ?Sized>(&mut self, value: &T) {
        self.item(value).expect("values of the domain serialize: lengths are known and no type refuses");
    }

    /// The hash of all that was written.
    pub(crate) fn finish(self) -> [u8; 32] {
        let Some(mut hasher) = self.hasher else { return *blake3::hash(&self.buffer).as_bytes() };
        hasher.update(&self.buffer);
        (self.yield_now)();
        *hasher.finalize().as_bytes()
    }

    /// Inlined, so that an integer is one store and not a call.
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Adds a whole value, or an item of a list or map. Only their number is unbounded, so the buffer's size
    /// is checked only here.
    #[inline]
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unhashable> {
        value.serialize(&mut *self)?;
        if self.buffer.len() >= self.buffer_max {
            self.hash_pieces();
        }
        Ok(())
    }

    /// Hashes only whole pieces, because BLAKE3 processes blocks in parallel only at aligned offsets.
    #[cold]
    fn hash_pieces(&mut self) {
        let pieces = self.buffer.chunks_exact(self.buffer_max);
        let hashed = self.buffer.len() - pieces.remainder().len();
        for piece in pieces {
            self.hasher.get_or_insert_default().update(piece);
            (self.yield_now)();
        }
        self.buffer.drain(..hashed);
    }

    #[inline]
    fn length(&mut self, length: usize) {
        let length = u64::try_from(length).expect("a length in memory fits 64 bits");
        self.bytes(&length.to_le_bytes());
    }
}

/// A hashing error, which no domain type causes. It is empty, because every hashed field returns a result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a float, a list of unknown length, or a type that refuses")]
pub(crate) struct Unhashable;

impl ser::Error for Unhashable {
    fn custom<T: fmt::Display>(_message: T) -> Self {
        Self
    }
}

macro_rules! write_integers {
    ($($method:ident: $type:ty),* $(,)?) => {
        $(fn $method(self, value: $type) -> Result<(), Unhashable> {
            self.bytes(&value.to_le_bytes());
            Ok(())
        })*
    };
}

impl<R: Fn()> ser::Serializer for &mut ValueHasher<R> {
    type Ok = ();
    type Error = Unhashable;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    write_integers! {
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128,
    }

    fn serialize_bool(self, value: bool) -> Result<(), Unhashable> {
        self.serialize_u8(u8::from(value))
    }

    fn serialize_f32(self, _value: f32) -> Result<(), Unhashable> {
        Err(Unhashable)
    }

    fn serialize_f64(self, _value: f64) -> Result<(), Unhashable> {
        Err(Unhashable)
    }

    fn serialize_char(self, value: char) -> Result<(), Unhashable> {
        self.serialize_u32(u32::from(value))
    }

    fn serialize_str(self, value: &str) -> Result<(), Unhashable> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Unhashable> {
        self.length(value.len());
        self.bytes(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Unhashable> {
        self.serialize_u8(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Unhashable> {
        self.bytes(&[1]);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Unhashable> {
        Ok(())
    }

    fn serialize_unit_struct(self, _name: &'static str) -> Result<(), Unhashable> {
        Ok(())
    }

    fn serialize_unit_variant(
        self,
        _name: &'static str,
        index: u32,
        _variant: &'static str,
    ) -> Result<(), Unhashable> {
        self.serialize_u32(index)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        value: &T,
    ) -> Result<(), Unhashable> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        index: u32,
        _variant: &'static str,
        value: &T,
    ) -> Result<(), Unhashable> {
        self.bytes(&index.to_le_bytes());
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self, Unhashable> {
        let length = length.ok_or(Unhashable)?;
        self.length(length);
        Ok(self)
    }

    fn serialize_tuple(self, _length: usize) -> Result<Self, Unhashable> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _name: &'static str, _length: usize) -> Result<Self, Unhashable> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        index: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Self, Unhashable> {
        self.bytes(&index.to_le_bytes());
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, Unhashable> {
        self.serialize_seq(length)
    }

    fn serialize_struct(self, _name: &'static str, _length: usize) -> Result<Self, Unhashable> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _name: &'static str,
        index: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Self, Unhashable> {
        self.bytes(&index.to_le_bytes());
        Ok(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! write_elements {
    ($($trait:ident: $method:ident),* $(,)?) => {
        $(impl<R: Fn()> ser::$trait for &mut ValueHasher<R> {
            type Ok = ();
            type Error = Unhashable;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unhashable> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), Unhashable> {
                Ok(())
            }
        })*
    };
}

write_elements! {
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
}

macro_rules! write_fields {
    ($($trait:ident),* $(,)?) => {
        $(impl<R: Fn()> ser::$trait for &mut ValueHasher<R> {
            type Ok = ();
            type Error = Unhashable;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                _name: &'static str,
                value: &T,
            ) -> Result<(), Unhashable> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), Unhashable> {
                Ok(())
            }
        })*
    };
}

write_fields! { SerializeStruct, SerializeStructVariant }

impl<R: Fn()> ser::SerializeSeq for &mut ValueHasher<R> {
    type Ok = ();
    type Error = Unhashable;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unhashable> {
        self.item(value)
    }

    fn end(self) -> Result<(), Unhashable> {
        Ok(())
    }
}

impl<R: Fn()> ser::SerializeMap for &mut ValueHasher<R> {
    type Ok = ();
    type Error = Unhashable;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Unhashable> {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Unhashable> {
        self.item(value)
    }

    fn end(self) -> Result<(), Unhashable> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;

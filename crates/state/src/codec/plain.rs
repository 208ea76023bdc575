//! bincode encoding and decoding, without an envelope.
//!
//! The options (little endian, variable-length integers, fields in declaration order) are part of every
//! stored and transmitted format and must not change. Decoding accepts only slices, because a forged length
//! in a stream could claim unbounded memory.

use std::io;

use bincode::config::{self, Configuration, Limit, LittleEndian, Varint};
use bincode::de::read::{BorrowReader, Reader};
use bincode::de::{BorrowDecode, Decoder, DecoderImpl};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::BorrowCompat;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CodecError;
use super::level;

/// The longest input that [`decode`] accepts, whatever the caller's limit: 64 GiB, more than a server's
/// memory. Every writable state must be readable, because the log before a snapshot is purged.
pub const LARGEST_DECODABLE_BYTES: usize = 64 << 30;

/// bincode counts an integer's width against its limit, so one input byte can count as 16 (`u128`). A lower
/// factor would reject valid input. The cost: a truncated string may allocate 16 times the input's length.
const CLAIMED_PER_BYTE: usize = 16;
const DECODER_CLAIM_LIMIT_BYTES: usize = LARGEST_DECODABLE_BYTES * CLAIMED_PER_BYTE;

fn options() -> Configuration<LittleEndian, Varint, Limit<DECODER_CLAIM_LIMIT_BYTES>> {
    config::standard().with_limit::<DECODER_CLAIM_LIMIT_BYTES>()
}

/// The bytes of `value`.
///
/// # Errors
/// [`CodecError::Unencodable`] if the type's own serialization refuses.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_onto(&mut bytes, value).map(|()| bytes)
}

/// Appends the bytes of `value` to `bytes`.
///
/// # Errors
/// [`CodecError::Unencodable`] if the type's own serialization refuses; `bytes` may have grown.
pub fn encode_onto<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    level::checked(|| bincode::serde::encode_into_writer(value, Appending(bytes), options()))?
        .map_err(|error| CodecError::Unencodable { reason: error.to_string() })
}

/// An infallible writer, so the compiler can drop the error check after each integer.
struct Appending<'a>(&'a mut Vec<u8>);

impl Writer for Appending<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// How many bytes [`encode`] gives for `value`.
///
/// # Errors
/// [`CodecError::Unencodable`] if the type's own serialization refuses.
pub fn encoded_bytes<T: Serialize + ?Sized>(value: &T) -> Result<usize, CodecError> {
    level::checked(|| bincode::serde::encode_into_std_write(value, &mut io::sink(), options()))?
        .map_err(|error| CodecError::Unencodable { reason: error.to_string() })
}

/// Writes the bytes of `value` in many small pieces.
///
/// # Errors
/// Errors of `writer`, and [`CodecError::Unencodable`] in the error if the type's own serialization refuses.
pub(super) fn encode_into<T: Serialize + ?Sized>(writer: &mut impl io::Write, value: &T) -> io::Result<()> {
    let encoded = level::checked(|| bincode::serde::encode_into_std_write(value, writer, options()));
    match encoded.map_err(io::Error::other)? {
        Ok(_) => Ok(()),
        Err(EncodeError::Io { inner, .. }) => Err(inner),
        Err(error) => Err(io::Error::other(CodecError::Unencodable { reason: error.to_string() })),
    }
}

/// The value whose bytes are exactly `bytes`, of which there may be at most `limit_bytes`.
///
/// # Errors
/// [`CodecError::TooLarge`] before anything is read, [`CodecError::Malformed`] for bytes that are not such a
/// value, [`CodecError::TrailingBytes`] if the value ends before the bytes do.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit_bytes: usize) -> Result<T, CodecError> {
    decode_yielding(bytes, limit_bytes, || ())
}

/// Like [`decode`], for background work. Calls `yield_now` between small steps.
///
/// # Errors
/// As [`decode`].
pub fn decode_yielding<T: DeserializeOwned>(
    bytes: &[u8],
    limit_bytes: usize,
    yield_now: impl Fn(),
) -> Result<T, CodecError> {
    let limit_bytes = limit_bytes.min(LARGEST_DECODABLE_BYTES);
    if bytes.len() > limit_bytes {
        return Err(CodecError::TooLarge { found_bytes: bytes.len(), limit_bytes });
    }
    let (value, left) = read_value(Unread { bytes, yield_now: &yield_now })
        .map_err(|error| CodecError::Malformed { reason: error.to_string() })?;
    match left {
        0 => Ok(value),
        left => Err(CodecError::TrailingBytes { trailing_bytes: left as u64 }),
    }
}

/// The value at the beginning of what is `unread`, and how many bytes follow it.
fn read_value<T: DeserializeOwned>(unread: Unread<'_>) -> Result<(T, usize), DecodeError> {
    let bytes = unread.bytes;
    let mut decoder = DecoderImpl::new(unread, options(), ());
    // bincode's limit is fixed at compile time, and it allocates strings at their declared length. Use up the
    // part of the limit that an input of this size cannot need.
    decoder.claim_bytes_read(DECODER_CLAIM_LIMIT_BYTES - bytes.len() * CLAIMED_PER_BYTE)?;
    let BorrowCompat(value) = BorrowCompat::borrow_decode(&mut decoder)?;
    Ok((value, decoder.reader().bytes.len()))
}

/// Bytes decoded between two calls of `yield_now`.
const STEP_BYTES: usize = 32 << 10;

/// What is still to be read.
struct Unread<'a> {
    bytes: &'a [u8],
    /// Not a type parameter, so that each stored type is compiled for one reader.
    yield_now: &'a dyn Fn(),
}

impl<'a> Unread<'a> {
    #[inline]
    fn leave(&mut self, left: &'a [u8]) {
        if left.len() / STEP_BYTES != self.bytes.len() / STEP_BYTES {
            (self.yield_now)();
        }
        self.bytes = left;
    }
}

impl Reader for Unread<'_> {
    #[inline]
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        bytes.copy_from_slice(self.take_bytes(bytes.len())?);
        Ok(())
    }

    #[inline]
    fn peek_read(&mut self, count: usize) -> Option<&[u8]> {
        self.bytes.get(..count)
    }

    #[inline]
    fn consume(&mut self, count: usize) {
        self.leave(self.bytes.get(count..).unwrap_or_default());
    }
}

impl<'a> BorrowReader<'a> for Unread<'a> {
    #[inline]
    fn take_bytes(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        // `ok_or` would build and drop an error for every byte, which costs a call.
        let Some((taken, left)) = self.bytes.split_at_checked(length) else {
            return Err(DecodeError::UnexpectedEnd { additional: length - self.bytes.len() });
        };
        self.leave(left);
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Empty,
        Point(u8, i64),
        Named { text: String, parts: Vec<Option<u64>> },
    }

    #[test]
    fn the_layout_of_values_does_not_change() {
        let value =
            (Shape::Named { text: "ab".into(), parts: vec![None, Some(7), Some(300)] }, 70_000_u32, true);
        let golden = [2, 2, b'a', b'b', 3, 0, 1, 7, 1, 251, 44, 1, 252, 112, 17, 1, 0, 1];
        assert_eq!(encode(&value).unwrap(), golden);
        assert_eq!(encode(&Shape::Point(200, -2)).unwrap(), [1, 200, 3]);
        assert_eq!(encode(&Shape::Empty).unwrap(), [0]);
        let map: BTreeMap<u16, bytes::Bytes> = [(1, bytes::Bytes::from_static(b"xy"))].into();
        assert_eq!(encode(&map).unwrap(), [1, 1, 2, b'x', b'y']);
        assert_eq!(encode(&uuid::Uuid::from_u128(1)).unwrap().len(), 17);
    }

    #[test]
    fn who_is_in_no_hurry_rests_after_each_step_and_reads_the_same() {
        let (value, rests) = (vec![("ab".to_owned(), 7_u8); STEP_BYTES], std::cell::Cell::new(0));
        let bytes = encode(&value).unwrap();
        assert_eq!(decode_yielding(&bytes, bytes.len(), || rests.set(rests.get() + 1)), Ok(value));
        assert_eq!(rests.get(), 4);
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&Shape::Point(1, 2)).unwrap();
        bytes.extend_from_slice(&[0, 0]);
        assert_eq!(decode::<Shape>(&bytes, 100), Err(CodecError::TrailingBytes { trailing_bytes: 2 }));
    }

    #[test]
    fn more_bytes_than_the_limit_are_refused_unread() {
        let bytes = encode(&vec![0_u8; 10]).unwrap();
        let refusal = Err(CodecError::TooLarge { found_bytes: 11, limit_bytes: 10 });
        assert_eq!(decode::<Vec<u8>>(&bytes, 10), refusal);
        assert!(decode::<Vec<u8>>(&bytes, 11).is_ok());
    }

    #[test]
    fn what_is_longer_than_two_gibibytes_is_not_refused_for_its_length() {
        // These pages are never touched, so they use no physical memory.
        let bytes = vec![0_u8; (2 << 30) + 1];
        let all_is_left = Err(CodecError::TrailingBytes { trailing_bytes: bytes.len() as u64 });
        assert_eq!(decode::<()>(&bytes, bytes.len()), all_is_left);
    }

    #[test]
    fn a_forged_length_claims_no_memory() {
        // An impossible length, then lengths within the decoder's limit but too large for this input.
        for length in [i64::MAX as u64, 30 << 30, 1 << 20] {
            let forged = [&[253][..], &length.to_le_bytes()].concat();
            assert!(matches!(decode::<Vec<u64>>(&forged, 100), Err(CodecError::Malformed { .. })));
            for reason in [
                decode::<String>(&forged, 100).map(drop),
                decode::<bytes::Bytes>(&forged, 100).map(drop),
                decode::<Option<Vec<String>>>(&[&[1, 1][..], &forged].concat(), 100).map(drop),
            ] {
                let Err(CodecError::Malformed { reason }) = reason else { panic!("{length}: {reason:?}") };
                assert!(reason.contains("Limit"), "{length} bytes were asked for: {reason}");
            }
        }
    }

    #[test]
    fn a_large_vector_of_wide_integers_is_decodable() {
        let values = vec![1_u128; 2_000_000];
        let bytes = encode(&values).unwrap();
        assert_eq!(decode::<Vec<u128>>(&bytes, LARGEST_DECODABLE_BYTES).unwrap(), values);
    }

    fn shapes() -> impl Strategy<Value = Shape> {
        prop_oneof![
            Just(Shape::Empty),
            (any::<u8>(), any::<i64>()).prop_map(|(x, y)| Shape::Point(x, y)),
            (".{0,20}", prop::collection::vec(any::<Option<u64>>(), 0..10))
                .prop_map(|(text, parts)| Shape::Named { text, parts }),
        ]
    }

    proptest! {
        #[test]
        fn what_is_encoded_is_decoded(value in prop::collection::vec(shapes(), 0..8)) {
            let bytes = encode(&value).unwrap();
            prop_assert_eq!(decode::<Vec<Shape>>(&bytes, bytes.len()).unwrap(), value);
        }

        #[test]
        fn no_input_makes_the_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<Vec<Shape>>(&bytes, 200);
        }
    }
}

//! Streaming envelope writer for values too large to buffer.
//!
//! It produces the same bytes as `seal`, holds one piece at a time, and yields after each piece.

use std::io::{self, BufWriter, Write};

use serde::Serialize;

use super::Format;
use super::envelope::header;
use super::plain::encode_into;

/// Buffer size. Encoding it takes about 0.1 ms, the length of one run of throttled background work.
const PIECE_BYTES: usize = 32 << 10;

/// Streams an envelope whose body is too large to buffer. Calls `write_body` twice: to compute the header,
/// then to write. Calls `yield_now` after each piece of both passes.
///
/// # Errors
/// Errors of `writer` and of `write_body`.
pub fn seal_into(
    format: Format,
    write_body: &dyn Fn(&mut Pieces<'_>) -> io::Result<()>,
    writer: &mut dyn Write,
    yield_now: &dyn Fn(),
) -> io::Result<()> {
    let mut measured = Measured::default();
    in_pieces(write_body, &mut measured, yield_now)?;
    let Measured { bytes, checksum } = measured;
    let length = usize::try_from(bytes).expect("a body is written by a machine that can address it");
    let header = header(format, bytes, |before| crc32c::crc32c_combine(before, checksum, length));
    writer.write_all(&header)?;
    in_pieces(write_body, writer, yield_now)
}

fn in_pieces(
    write_body: &dyn Fn(&mut Pieces<'_>) -> io::Result<()>,
    writer: &mut dyn Write,
    yield_now: &dyn Fn(),
) -> io::Result<()> {
    let mut pieces = Pieces(BufWriter::with_capacity(PIECE_BYTES, Yielding { writer, yield_now }));
    write_body(&mut pieces)?;
    pieces.0.flush()
}

/// Encodes the values of a body in sequence. The bytes equal those of a tuple or struct of these values.
pub struct Pieces<'a>(BufWriter<Yielding<'a>>);

impl Pieces<'_> {
    /// Adds `value`.
    ///
    /// # Errors
    /// Errors of the writer, and [`super::CodecError::Unencodable`] in the error if the type's own
    /// serialization refuses.
    pub fn encode<T: Serialize + ?Sized>(&mut self, value: &T) -> io::Result<()> {
        encode_into(&mut self.0, value)
    }

    /// Adds values that are encoded already, as [`super::encode`] does it.
    ///
    /// # Errors
    /// Errors of the writer.
    pub fn copy(&mut self, encoded: &[u8]) -> io::Result<()> {
        self.0.write_all(encoded)
    }
}

/// A writer that calls `yield_now` after each piece.
struct Yielding<'a> {
    writer: &'a mut dyn Write,
    yield_now: &'a dyn Fn(),
}

impl Write for Yielding<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Larger writes bypass the buffer, so split them here.
        let piece = bytes.get(..PIECE_BYTES).unwrap_or(bytes);
        let written = self.writer.write(piece)?;
        (self.yield_now)();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// A body of which only length and CRC32C are kept.
#[derive(Debug, Default)]
struct Measured {
    bytes: u64,
    checksum: u32,
}

impl Write for Measured {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.bytes += piece.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, piece);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::codec::{encode, seal};

    const EXAMPLE: Format = Format { magic: *b"SKex", version: 2 };

    #[test]
    fn what_is_sealed_in_pieces_is_what_is_sealed_at_once() {
        for length in [0, 1, 300_000] {
            let value = ("ab", vec![300_u16; length]);
            let mut written = Vec::new();
            seal_into(EXAMPLE, &|body| body.encode(&value), &mut written, &|| ()).unwrap();
            assert_eq!(written, seal(EXAMPLE, &value).unwrap());
        }
    }

    #[test]
    fn what_is_encoded_already_takes_its_place_among_the_values() {
        let (value, mut written) = ((7_u8, vec!["ab"; PIECE_BYTES], 300_u16), Vec::new());
        let encoded = encode(&value.1).unwrap();
        let write_body = |body: &mut Pieces<'_>| {
            body.encode(&value.0)?;
            body.copy(&encoded)?;
            body.encode(&value.2)
        };
        seal_into(EXAMPLE, &write_body, &mut written, &|| ()).unwrap();
        assert_eq!(written, seal(EXAMPLE, &value).unwrap());
    }

    fn rests_of(write_body: &dyn Fn(&mut Pieces<'_>) -> io::Result<()>) -> u32 {
        let (rests, mut written) = (Cell::new(0), Vec::new());
        seal_into(EXAMPLE, write_body, &mut written, &|| rests.set(rests.get() + 1)).unwrap();
        rests.get()
    }

    #[test]
    fn there_is_a_rest_after_each_piece_that_is_measured_or_written() {
        let value = vec![1_u8; 3 * PIECE_BYTES];
        let encoded = encode(&value).unwrap();
        for rests in [rests_of(&|body| body.encode(&value)), rests_of(&|body| body.copy(&encoded))] {
            assert!((6..=8).contains(&rests), "{rests} rests for three pieces, written twice");
        }
    }

    #[test]
    fn an_error_of_the_writer_is_passed_on() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _piece: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let error = seal_into(EXAMPLE, &|body| body.encode("body"), &mut Full, &|| ()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}

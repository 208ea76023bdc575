//! In-memory compression for long-lived, rarely read bytes.
//!
//! At hundreds of megabytes a second it is fast enough for the request path. Do not use it for stored or
//! transmitted data: those formats have no version for it.

/// `bytes`, compressed (LZ4, one block).
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress(bytes)
}

/// Reverses a [`compress`] of this process. `length` is the original size in bytes.
///
/// # Panics
/// If `compressed` comes from anywhere else.
pub fn decompress(compressed: &[u8], length: usize) -> Vec<u8> {
    lz4_flex::block::decompress(compressed, length).expect("what was compressed in this process decompresses")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_bytes_come_back(bytes in prop::collection::vec(0..4_u8, 0..5_000)) {
            prop_assert_eq!(super::decompress(&super::compress(&bytes), bytes.len()), bytes);
        }
    }
}

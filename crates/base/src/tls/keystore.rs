//! Writes a key store in Java's format JKS, because Flink's client reads no PEM.
//!
//! The format demands a password. Only the file's permissions protect the key, so the password is public.

use ring::digest::{Digest, SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::{TlsError, pem};

/// The password of the store and of its key.
pub const PASSWORD: &str = "slotkeeper";

const MAGIC: u32 = 0xFEED_FEED;
const VERSION: u32 = 2;
const PRIVATE_KEY_ENTRY: u32 = 1;
/// The format puts this text into its checksum.
const CHECKSUM_TEXT: &[u8] = b"Mighty Aphrodite";
/// The DER of the algorithm identifier 1.3.6.1.4.1.42.2.17.1.1, which is JKS's own cipher.
const CIPHER_ID: &[u8] = b"\x30\x0e\x06\x0a\x2b\x06\x01\x04\x01\x2a\x02\x11\x01\x01\x05\x00";
const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const SALT: [u8; 20] = [0; 20];

/// A store with the key and the first certificate of a PEM text. Java also reads it as a trust store.
///
/// # Errors
/// The text lacks a key or a certificate, or the key is not one of [`super::issue::shared_identity`].
pub fn from_pem(text: &str) -> Result<Vec<u8>, TlsError> {
    let key = encrypted(pem::key(text)?.secret_der())?;
    let certificate = pem::certificates(text)?.remove(0);
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).map(u32::to_be_bytes).map_err(|_| too_long());

    // A name follows its length of two bytes.
    let (entries, alias, created_at) = (1_u32, b"\0\x03key", 0_u64);
    let (certificates, certificate_type) = (1_u32, b"\0\x05X.509");
    let mut store = [
        [MAGIC, VERSION, entries, PRIVATE_KEY_ENTRY].map(u32::to_be_bytes).as_flattened(),
        alias,
        &created_at.to_be_bytes(),
        &length(&key)?,
        &key,
        &certificates.to_be_bytes(),
        certificate_type,
        &length(&certificate)?,
        &certificate,
    ]
    .concat();
    store.extend(hash_after_password(&[CHECKSUM_TEXT, &store].concat()).as_ref());
    Ok(store)
}

/// The DER of the key's `EncryptedPrivateKeyInfo`.
fn encrypted(key: &[u8]) -> Result<Vec<u8>, TlsError> {
    let mut content = SALT.to_vec();
    let mut pad = hash_after_password(&SALT);
    for block in key.chunks(SALT.len()) {
        content.extend(block.iter().zip(pad.as_ref()).map(|(byte, mask)| byte ^ mask));
        pad = hash_after_password(pad.as_ref());
    }
    content.extend(hash_after_password(key).as_ref());

    der(SEQUENCE, &[CIPHER_ID, &der(OCTET_STRING, &content)?].concat())
}

fn der(tag: u8, content: &[u8]) -> Result<Vec<u8>, TlsError> {
    let header = match u8::try_from(content.len()).map_err(|_| too_long())? {
        length @ ..0x80 => vec![tag, length],
        length => vec![tag, 0x81, length],
    };
    Ok([&header, content].concat())
}

fn hash_after_password(bytes: &[u8]) -> Digest {
    let password = PASSWORD.encode_utf16().flat_map(u16::to_be_bytes);
    digest(&SHA1_FOR_LEGACY_USE_ONLY, &password.chain(bytes.iter().copied()).collect::<Vec<_>>())
}

fn too_long() -> TlsError {
    TlsError("expected an ECDSA P-256 key with its certificate".to_owned())
}

//! A CA's key for rcgen, which by itself reads only PKCS#8. rustls also reads PKCS#1 and SEC1.

use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::SignatureScheme;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, Signer};

use super::{TlsError, pem, provider};

pub(super) struct CaKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public_key: Vec<u8>,
}

impl CaKey {
    /// The key in `text`, which must be that of the certificate `ca`.
    pub(super) fn new(text: &str, ca: &CertificateDer<'static>) -> Result<Self, TlsError> {
        let pair =
            CertifiedKey::from_der(vec![ca.clone()], pem::key(text)?, &provider()).map_err(|error| {
                TlsError(format!("it cannot be used as the key of the first CA in its file: {error}"))
            })?;
        let algorithms = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let (signer, algorithm) = algorithms
            .into_iter()
            .find_map(|(scheme, algorithm)| Some((pair.key.choose_scheme(&[scheme])?, algorithm)))
            .ok_or_else(|| TlsError("keys are RSA, ECDSA P-256 or P-384, or Ed25519".to_owned()))?;
        let (_, parsed) = x509_parser::parse_x509_certificate(ca)
            .map_err(|error| TlsError(format!("the CA is damaged: {error}")))?;
        Ok(Self { signer, algorithm, public_key: parsed.public_key().subject_public_key.data.to_vec() })
    }
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

//! Verifies servers against the CAs that a file holds at the time of the handshake.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::{Authorities, provider};

/// Passes every decision to rustls's own verifier.
#[derive(Debug)]
pub(super) struct Reloading {
    file: PathBuf,
    /// It stays in use while the file is being replaced, or is damaged.
    last: Mutex<Arc<WebPkiServerVerifier>>,
}

fn verifier(authorities: &Authorities) -> Option<Arc<WebPkiServerVerifier>> {
    WebPkiServerVerifier::builder_with_provider(authorities.roots.clone(), provider()).build().ok()
}

impl Reloading {
    /// `None` if the CAs came from no file.
    pub(super) fn new(authorities: &Authorities) -> Option<Self> {
        Some(Self { file: authorities.file.clone()?, last: Mutex::new(verifier(authorities)?) })
    }

    fn last(&self) -> Arc<WebPkiServerVerifier> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ServerCertVerifier for Reloading {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(current) = Authorities::from_file(&self.file).ok().as_ref().and_then(verifier) {
            *self.last.lock().unwrap_or_else(PoisonError::into_inner) = current;
        }
        self.last().verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.last().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.last().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.last().supported_verify_schemes()
    }
}

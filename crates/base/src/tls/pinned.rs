//! Verifies a server against the CA that an invitation names by its fingerprint. The server sends that CA in
//! its chain, so nothing is sent before the check.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::provider;

/// The SHA-256 of a certificate, as `openssl x509 -fingerprint -sha256` shows it.
pub(super) fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    ring::digest::digest(&ring::digest::SHA256, certificate)
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

#[derive(Debug)]
pub(super) struct Pinned {
    /// `None` trusts no server.
    pin: Option<[u8; 32]>,
    /// The fingerprint of the last certificate in the first server's chain.
    sent: OnceLock<[u8; 32]>,
}

impl Pinned {
    pub(super) fn new(pin: Option<[u8; 32]>) -> Self {
        Self { pin, sent: OnceLock::new() }
    }
}

/// The fingerprint of the CA that the server at `address` sends, for a user to confirm. Nothing is verified,
/// and nothing is sent after the handshake. `None` if the server sends no CA.
pub async fn sent_ca_fingerprint(address: &str) -> io::Result<Option<[u8; 32]>> {
    let verifier = Arc::new(Pinned::new(None));
    let builder = super::client_builder().dangerous().with_custom_certificate_verifier(verifier.clone());
    let connector = tokio_rustls::TlsConnector::from(Arc::new(builder.with_no_client_auth()));

    let stream = tokio::net::TcpStream::connect(address).await?;
    let _always_refused = connector.connect(super::server_name(address)?, stream).await;
    Ok(verifier.sent.get().copied())
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(last) = intermediates.last() {
            self.sent.get_or_init(|| fingerprint(last));
        }

        let ca = intermediates
            .iter()
            .find(|certificate| Some(fingerprint(certificate)) == self.pin)
            .ok_or_else(|| {
                Error::General(
                    "its CA's certificate lacks the invitation's fingerprint, so the secret was not sent"
                        .to_owned(),
                )
            })?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{issue, pem};

    /// A server's certificate and its CA.
    fn chain() -> [CertificateDer<'static>; 2] {
        let folder = tempfile::tempdir().unwrap();
        let (ca, ca_key) = (folder.path().join("ca"), folder.path().join("key"));
        let authority = issue::authority("same", 1).unwrap();
        std::fs::write(&ca, &authority.certificate).unwrap();
        std::fs::write(&ca_key, authority.key).unwrap();
        let own = issue::server("a", &["a".to_owned()], 1, (&ca, &ca_key)).unwrap();
        [own.certificate, authority.certificate].map(|text| pem::certificates(&text).unwrap().remove(0))
    }

    #[test]
    fn a_copy_of_the_public_ca_does_not_make_a_server_trusted() {
        let ([own, ca], [other, other_ca]) = (chain(), chain());
        let trusts = |server: &CertificateDer<'_>, sent: &[CertificateDer<'_>], host: &'static str| {
            let host = ServerName::try_from(host).unwrap();
            Pinned::new(Some(fingerprint(&ca)))
                .verify_server_cert(server, sent, &host, &[], UnixTime::now())
                .is_ok()
        };
        assert!(trusts(&own, std::slice::from_ref(&ca), "a"));
        assert!(!trusts(&own, std::slice::from_ref(&ca), "b"));
        assert!(!trusts(&other, std::slice::from_ref(&other_ca), "a"));
        assert!(!trusts(&other, &[other_ca.clone(), ca.clone()], "a"));
    }
}

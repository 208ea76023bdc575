//! TLS to a process on this machine, which the caller has identified by its socket.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{pem, provider};

/// Accepts any certificate, and therefore refuses a connection that leaves this machine.
///
/// `identity` is the PEM text of a client's key and certificate. Without it, the handshake fails if the
/// server asks for one.
pub async fn connect_local(
    connection: TcpStream,
    identity: Option<&str>,
) -> io::Result<TlsStream<TcpStream>> {
    let peer = connection.peer_addr()?.ip();
    if peer != connection.local_addr()?.ip() {
        return Err(io::Error::other("the peer is not on this machine"));
    }

    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(
            provider().signature_verification_algorithms,
        )));
    let request = Arc::new(CertificateRequest::default());
    let config = match identity {
        Some(text) => {
            let chain = pem::certificates(text).map_err(io::Error::other)?;
            let key = pem::key(text).map_err(io::Error::other)?;
            builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?
        }
        None => builder.with_client_cert_resolver(request.clone()),
    };
    let secured = TlsConnector::from(Arc::new(config)).connect(peer.into(), connection).await?;

    // With TLS 1.3, the server's refusal would arrive only after the handshake.
    if request.was_made.load(Ordering::Relaxed) {
        return Err(io::Error::other("the server asks for a client certificate"));
    }
    Ok(secured)
}

#[derive(Debug, Default)]
struct CertificateRequest {
    was_made: AtomicBool,
}

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.was_made.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

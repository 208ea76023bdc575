//! What a verified certificate says about a server: its cluster and its hosts.
//!
//! The cluster is the subject's organization (O) and unit (OU), which every tool can set. A CA that also
//! signs for other services or clusters thus does not let them into this one.

use std::io;

use rustls::client::verify_server_name;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;

use super::{TlsError, server_name};

/// The certificate of a server.
#[derive(Debug, Clone)]
pub struct PeerCertificate {
    der: CertificateDer<'static>,
    pub(super) cluster: String,
    /// In seconds since the Unix epoch.
    pub expires_at: i64,
}

impl PeerCertificate {
    pub(super) fn new(der: &CertificateDer<'_>) -> Result<Self, TlsError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der)
            .map_err(|error| TlsError(format!("the certificate is damaged: {error}")))?;
        let subject = parsed.subject();
        let organizations = subject.iter_organization().map(|value| ("O", value));
        let units = subject.iter_organizational_unit().map(|value| ("OU", value));
        let names: Vec<_> = organizations
            .chain(units)
            .map(|(key, value)| format!("{key}={:?}", String::from_utf8_lossy(value.as_slice())))
            .collect();
        let expires_at = parsed.validity().not_after.timestamp();
        Ok(Self { der: der.clone().into_owned(), cluster: names.join(", "), expires_at })
    }

    /// The first certificate of a peer's verified chain, if it names the same cluster as this one.
    pub(super) fn of_same_cluster(&self, chain: Option<&[CertificateDer<'_>]>) -> io::Result<Self> {
        let first =
            chain.and_then(<[_]>::first).ok_or_else(|| io::Error::other("the peer has no certificate"))?;
        let peer = Self::new(first).map_err(io::Error::other)?;
        if peer.cluster != self.cluster {
            let (found, own) = (&peer.cluster, &self.cluster);
            return Err(io::Error::other(format!(
                "the peer's certificate is of another cluster: [{found}], not [{own}]"
            )));
        }
        Ok(peer)
    }

    /// Whether the certificate is valid for the host of `HOST:PORT`.
    pub fn is_valid_for(&self, address: &str) -> bool {
        let (Ok(parsed), Ok(name)) = (ParsedCertificate::try_from(&self.der), server_name(address)) else {
            return false;
        };
        verify_server_name(&parsed, &name).is_ok()
    }
}

//! A second certificate for the API, such as a public CA issues: it need not allow client authentication.
//!
//! A client gets it by asking for one of its names. Servers and workers use the advertised addresses, and so
//! never need to trust the public CA.

use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::{PeerCertificate, TlsError, pem, provider, server_name};

#[derive(Debug)]
pub(super) struct ByName {
    own: Arc<dyn ResolvesServerCert>,
    advertised: String,
    pub(super) public: Arc<CertifiedKey>,
    names: PeerCertificate,
}

impl ByName {
    /// `advertised` is the API address at which the server keeps its `own` certificate.
    pub(super) fn new(
        own: Arc<dyn ResolvesServerCert>,
        advertised: &str,
        chain: &str,
        key: &str,
    ) -> Result<Self, TlsError> {
        let chain = pem::certificates(chain)?;
        let names = PeerCertificate::new(&chain[0])?;
        let public = CertifiedKey::from_der(chain, pem::key(key)?, &provider())
            .map_err(|error| TlsError(format!("it cannot be used with its key: {error}")))?;
        let advertised = server_name(advertised).map(|name| name.to_str().into_owned()).unwrap_or_default();
        Ok(Self { own, advertised, public: Arc::new(public), names })
    }
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_public = hello.server_name().is_some_and(|name| {
            !name.eq_ignore_ascii_case(self.advertised.trim_end_matches('.')) && self.names.is_valid_for(name)
        });
        if is_public { Some(self.public.clone()) } else { self.own.resolve(hello) }
    }
}

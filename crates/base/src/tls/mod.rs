//! TLS for the API and between servers, by rustls.
//!
//! `ServerTls` holds a server's certificate and reloads it. `identity` checks the certificate of a peer,
//! `pem` reads files, and `issue` makes a CA and certificates. This module depends only on `clock`.

mod chain;
mod identity;
pub mod issue;
pub mod keystore;
mod local;
mod pem;
mod pinned;
mod public;
mod reloading;
mod signer;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::clock::Clock;

pub use chain::VARIABLE_BYTES_MAX;
pub use identity::PeerCertificate;
pub use local::connect_local;
pub use pem::Authorities;
pub use pinned::sent_ca_fingerprint;

/// Bytes that tell a TLS handshake from HTTP and from a peer's message.
pub const HELLO_BYTES: usize = 6;

const CERTIFICATE_RULES: &str = "the file must start with the server's own certificate, followed by any intermediate CAs; \
    that certificate must be no CA, have a subjectAltName, be valid now, and allow client authentication; \
    a certificate for servers only belongs in --tls-public-cert";

/// A certificate, key or CA that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// How far a server has changed over to TLS.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Accepts TLS and plain text, and connects in plain text.
    Allow,
    /// Accepts both, and connects with TLS.
    Prefer,
    /// TLS only.
    #[default]
    Require,
}

/// The PEM files of a server.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// The certificate and the key for the API's public names.
    pub public: Option<(PathBuf, PathBuf)>,
    /// The advertised addresses, for whose hosts the certificate must be valid.
    pub addresses: [String; 2],
}

/// A server's TLS. New connections use the files as they were last loaded.
#[derive(Debug)]
pub struct ServerTls {
    files: TlsFiles,
    mode: TlsMode,
    time: Arc<ClockTime>,
    loaded: RwLock<Arc<Loaded>>,
}

/// Makes rustls check the validity of certificates by the server's [`Clock`].
#[derive(Debug)]
struct ClockTime(Arc<dyn Clock>);

impl ClockTime {
    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(self.0.wall_ms()))
    }
}

impl TimeProvider for ClockTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

#[derive(Debug)]
struct Loaded {
    /// Of all files.
    hash: blake3::Hash,
    own: PeerCertificate,
    expires_at: i64,
    workers_pem: String,
    /// Of the CA, if the chain ends with it.
    fingerprint: Option<[u8; 32]>,
    authorities: Authorities,
    api: Arc<ServerConfig>,
    peer: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Loaded {
    /// `None` if the files have the hash `known`.
    fn read(
        files: &TlsFiles,
        known: Option<blake3::Hash>,
        time: &Arc<ClockTime>,
    ) -> Result<Option<Self>, TlsError> {
        let mut texts = vec![pem::read(&files.certificate)?, pem::read(&files.key)?, pem::read(&files.ca)?];
        if let Some((certificate, key)) = &files.public {
            texts.extend([pem::read(certificate)?, pem::read(key)?]);
        }
        let hash = blake3::hash(texts.concat().as_bytes());
        if known == Some(hash) {
            return Ok(None);
        }
        let chain = pem::certificates(&texts[0]).map_err(pem::in_file(&files.certificate))?;
        let key = pem::key(&texts[1]).map_err(pem::in_file(&files.key))?;
        let authorities = Authorities::from_pem(&texts[2]).map_err(pem::in_file(&files.ca))?;
        let unusable = |error: &dyn std::fmt::Display| {
            TlsError(format!("{} cannot be used with this key and CA: {error}", files.certificate.display()))
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(authorities.roots.clone(), provider())
            .build()
            .map_err(|error| unusable(&error))?;
        // Peers would refuse it, which is far harder to diagnose than an error here.
        verifier
            .verify_client_cert(&chain[0], &chain[1..], time.now())
            .map_err(|error| unusable(&format!("{error}; {CERTIFICATE_RULES}")))?;
        // The clients of a site's own certificate may accept only P-384.
        let needs_p384 = files.public.is_some() || !authorities.are_own_p256();
        let server_builder = || server_builder(if needs_p384 { provider() } else { provider_without_p384() });
        let api = server_builder().with_no_client_auth().with_single_cert(chain.clone(), key.clone_key());
        let mut api = api
            .map_err(|error| unusable(&format!("{error}; keys are RSA, ECDSA P-256 or P-384, or Ed25519")))?;
        api.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let mut peer = server_builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| unusable(&error))?;
        peer.time_provider = time.clone();

        let own = PeerCertificate::new(&chain[0]).map_err(pem::in_file(&files.certificate))?;
        if let Some(address) = files.addresses.iter().find(|address| !own.is_valid_for(address)) {
            return Err(TlsError(format!(
                "{} is not valid for the host of {address}",
                files.certificate.display()
            )));
        }
        let issuers = chain::issuers(&chain, &authorities, time.now());
        let mut expires_at = chain::expiry(&chain, &issuers, time.now());
        if let Some((path, _)) = &files.public {
            let by_name =
                public::ByName::new(api.cert_resolver.clone(), &files.addresses[0], &texts[3], &texts[4])
                    .map_err(pem::in_file(path))?;
            expires_at = expires_at.min(chain::expiry(&by_name.public.cert, &[], time.now()));
            api.cert_resolver = Arc::new(by_name);
        }

        // A peer that offered P-384 would need a second round trip.
        let builder =
            if authorities.are_own_p256() { client_builder_without_p384() } else { client_builder() };
        let mut client = builder
            .with_root_certificates(authorities.roots.clone())
            .with_client_auth_cert(chain.clone(), key)
            .map_err(|error| unusable(&error))?;
        client.time_provider = time.clone();

        let is_issuer =
            |der: &&_| issuers.iter().any(|ca| pem::certificates(ca).is_ok_and(|ca| ca.contains(der)));
        Ok(Some(Self {
            fingerprint: chain[1..].iter().find(is_issuer).map(pinned::fingerprint),
            hash,
            own,
            expires_at,
            workers_pem: chain::for_workers(&authorities, &issuers),
            authorities,
            api: Arc::new(api),
            peer: Arc::new(peer),
            client: Arc::new(client),
        }))
    }
}

impl ServerTls {
    pub fn load(files: TlsFiles, mode: TlsMode, clock: Arc<dyn Clock>) -> Result<Self, TlsError> {
        let time = Arc::new(ClockTime(clock));
        let loaded = Loaded::read(&files, None, &time)?.expect("no hash is known yet");
        Ok(Self { files, mode, time, loaded: RwLock::new(Arc::new(loaded)) })
    }

    /// Reads the files again, and says whether they have changed. After an error the former ones stay in use.
    /// Blocks.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Some(loaded) = Loaded::read(&self.files, Some(self.loaded().hash), &self.time)? else {
            return Ok(false);
        };
        if loaded.own.cluster != self.loaded().own.cluster {
            return Err(TlsError(
                "the new certificate has another O or OU, so the other servers would refuse it".to_owned(),
            ));
        }
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
        Ok(true)
    }

    fn loaded(&self) -> Arc<Loaded> {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether plain text is refused.
    pub fn is_required(&self) -> bool {
        self.mode == TlsMode::Require
    }

    /// Whether this server's own connections use TLS.
    pub fn connects_securely(&self) -> bool {
        self.mode >= TlsMode::Prefer
    }

    /// When the first certificate ends that clients need, in seconds since the Unix epoch.
    pub fn expires_at(&self) -> i64 {
        self.loaded().expires_at
    }

    /// As [`Self::expires_at`], for the server's own certificate alone.
    pub fn own_expires_at(&self) -> i64 {
        self.loaded().own.expires_at
    }

    /// The CAs that a pool's workers trust, as PEM.
    pub fn workers_pem(&self) -> String {
        self.loaded().workers_pem.clone()
    }

    /// What an invitation names the CA by. `None` if this server does not send its CA.
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        self.loaded().fingerprint
    }

    pub fn authorities(&self) -> Authorities {
        self.loaded().authorities.clone()
    }

    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.loaded().client.clone()
    }

    pub async fn accept_client<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        TlsAcceptor::from(self.loaded().api.clone()).accept(stream).await
    }

    /// Accepts a server of this cluster, and gives its certificate.
    pub async fn accept_peer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(server::TlsStream<S>, PeerCertificate)> {
        let loaded = self.loaded();
        let stream = TlsAcceptor::from(loaded.peer.clone()).accept(stream).await?;
        let certificate = loaded.own.of_same_cluster(stream.get_ref().1.peer_certificates())?;
        Ok((stream, certificate))
    }

    /// Connects to the server of this cluster whose certificate is valid for the host of `address`.
    pub async fn connect_peer<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        stream: S,
    ) -> io::Result<client::TlsStream<S>> {
        let loaded = self.loaded();
        let stream = TlsConnector::from(loaded.client.clone()).connect(server_name(address)?, stream).await?;
        loaded.own.of_same_cluster(stream.get_ref().1.peer_certificates())?;
        Ok(stream)
    }
}

#[allow(
    deprecated,
    reason = "the Kubernetes client uses ring too, and the other provider adds a large C build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A rustls server chooses P-384 for the key exchange whenever both sides have it, which costs each
/// connection 4 ms.
fn provider_without_p384() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    Arc::new(provider)
}

fn server_builder(provider: Arc<CryptoProvider>) -> ConfigBuilder<ServerConfig, WantsVerifier> {
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has TLS 1.2 and 1.3")
}

/// The configuration of an HTTP/1.1 client that trusts only `certificates`. Without one, reqwest would need a
/// crypto provider for the whole process, which a library must not choose.
pub fn http_client_config(certificates: Vec<CertificateDer<'static>>) -> Result<ClientConfig, TlsError> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| TlsError(format!("a certificate is damaged: {error}")))?;
    }

    let mut config = client_builder().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has TLS 1.2 and 1.3")
}

fn client_builder_without_p384() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider_without_p384())
        .with_safe_default_protocol_versions()
        .expect("ring has TLS 1.2 and 1.3")
}

/// The host of `HOST:PORT`, as a certificate names it.
pub fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

/// Whether the first [`HELLO_BYTES`] of a connection are a handshake record with a ClientHello.
pub fn is_hello(first: &[u8]) -> bool {
    matches!(first, [0x16, 0x03, _, _, _, 0x01, ..])
}

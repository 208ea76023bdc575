//! Reads certificates, keys and CAs in PEM form. No error repeats the content of a file.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::sync::locked;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::pinned::Pinned;
use super::reloading::Reloading;
use super::{TlsError, client_builder, client_builder_without_p384, issue};

/// Several times a system's whole bundle of CAs.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The CAs that a client or a server trusts.
#[derive(Debug, Clone)]
pub struct Authorities {
    pub(super) roots: Arc<RootCertStore>,
    pem: Arc<str>,
    /// The file that they came from, which clients read again for each new connection.
    pub file: Option<PathBuf>,
    /// The CAs that the cluster has named since. All copies share them.
    renewed: Arc<Mutex<Option<Arc<RootCertStore>>>>,
    /// The fingerprint of the one CA to trust, in place of `roots`.
    pin: Option<[u8; 32]>,
}

impl Authorities {
    /// The CAs of a PEM file. A client follows later changes of the file.
    ///
    /// # Errors
    /// The file cannot be read or has no certificate.
    pub fn from_file(path: &Path) -> Result<Self, TlsError> {
        let authorities = Self::from_pem(&read(path)?).map_err(in_file(path))?;
        // A pipe can be read only once.
        Ok(Self { file: std::path::absolute(path).ok().filter(|path| path.is_file()), ..authorities })
    }

    /// The CAs of a PEM text.
    ///
    /// # Errors
    /// The text has no certificate, or a damaged one.
    pub fn from_pem(text: &str) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(text)? {
            roots.add(certificate).map_err(|error| TlsError(format!("a certificate is damaged: {error}")))?;
        }
        // The text is passed on to workers, so a key in the same file must not be in it.
        const END: &str = "-----END CERTIFICATE-----";
        let blocks = text
            .split_inclusive(END)
            .filter_map(|part| Some(&part[part.find("-----BEGIN CERTIFICATE-----")?..]));
        Ok(Self {
            roots: Arc::new(roots),
            pem: blocks.flat_map(|block| [block, "\n"]).collect::<String>().into(),
            file: None,
            renewed: Arc::default(),
            pin: None,
        })
    }

    /// The CAs of the operating system.
    pub fn of_system() -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Self { roots: Arc::new(roots), pem: "".into(), file: None, renewed: Arc::default(), pin: None }
    }

    /// The CA with this fingerprint, which the server must send.
    pub fn pinned(fingerprint: [u8; 32]) -> Self {
        let roots = Arc::new(RootCertStore::empty());
        Self { roots, pem: "".into(), file: None, renewed: Arc::default(), pin: Some(fingerprint) }
    }

    pub fn has_fingerprint(&self, wanted: [u8; 32]) -> bool {
        certificates(&self.pem)
            .is_ok_and(|all| all.iter().any(|one| super::pinned::fingerprint(one) == wanted))
    }

    /// The certificates as PEM.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Each certificate as PEM.
    pub(super) fn blocks(&self) -> impl Iterator<Item = &str> {
        self.pem.split_inclusive("-----END CERTIFICATE-----\n")
    }

    /// Makes the clients that use these CAs trust `newer` instead. CAs from a file follow only that file.
    pub fn renew(&self, newer: &Self) {
        *locked(&self.renewed) = Some(newer.roots.clone());
    }

    /// The CAs to trust now, if they may have changed.
    pub(super) fn current(&self) -> Option<Arc<RootCertStore>> {
        match &self.file {
            Some(path) => Self::from_file(path).ok().map(|read| read.roots),
            None => locked(&self.renewed).clone(),
        }
    }

    /// Whether Slotkeeper has made all these CAs with P-256 keys. Their servers accept X25519 and P-256,
    /// whereas a proxy under a site's CA may accept only P-384.
    pub(super) fn are_own_p256(&self) -> bool {
        !self.roots.is_empty() && self.roots.roots.iter().all(issue::is_own_p256)
    }

    pub fn client_config(&self) -> ClientConfig {
        let builder = if self.are_own_p256() { client_builder_without_p384() } else { client_builder() };
        match (self.pin, Reloading::new(self)) {
            (Some(pin), _) => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(Pinned::new(Some(pin))))
            }
            (None, Some(verifier)) => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            (None, None) => builder.with_root_certificates(self.roots.clone()),
        }
        .with_no_client_auth()
    }
}

pub(super) fn in_file(path: &Path) -> impl Fn(TlsError) -> TlsError + '_ {
    move |error| TlsError(format!("{}: {error}", path.display()))
}

pub(super) fn read(path: &Path) -> Result<String, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned()),
        Ok(_) => Err(TlsError(format!("{} is larger than 4 MiB", path.display()))),
        Err(error) => Err(TlsError(format!("{} cannot be read: {error}", path.display()))),
    }
}

/// At least one.
pub(super) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| {
        TlsError(
            "expected PEM certificates, from `-----BEGIN CERTIFICATE-----` to `-----END CERTIFICATE-----`"
                .to_owned(),
        )
    })
}

pub(super) fn key(text: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| TlsError("expected an unencrypted PEM private key (PKCS#8, PKCS#1 or SEC1)".to_owned()))
}

//! Makes a CA and the certificates of servers. Keys are ECDSA P-256.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{TrustAnchor, alg_id};
use time::{Duration, OffsetDateTime};

use super::signer::CaKey;
use super::{TlsError, pem, server_name};
use crate::clock::{Clock, SystemClock};

/// A certificate and its private key, as PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The key.
    pub key: String,
}

impl From<rcgen::Error> for TlsError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

const CA_NAME: &str = "Slotkeeper CA";

/// Whether [`authority`] has made this CA. Those of 0.4.0 and earlier have P-384 keys, and do not count.
pub(super) fn is_own_p256(ca: &TrustAnchor<'_>) -> bool {
    // The common name ends the subject. The key's algorithm follows a tag and a length.
    ca.subject.ends_with(CA_NAME.as_bytes())
        && ca.subject_public_key_info.get(2..).is_some_and(|key| key.starts_with(&alg_id::ECDSA_P256))
}

/// A new CA for one cluster.
///
/// # Errors
/// The system has no randomness.
pub fn authority(cluster: &str, days: u16) -> Result<Issued, TlsError> {
    let mut params = params(Vec::new(), (cluster, CA_NAME), Duration::days(days.into()), &SystemClock)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key()?;
    Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// The certificate of the server `name`, valid for `hosts`, in the cluster that the CA names.
///
/// # Errors
/// The CA's files cannot be used, or a host is neither a DNS name nor an IP address.
pub fn server(name: &str, hosts: &[String], days: u16, ca: (&Path, &Path)) -> Result<Issued, TlsError> {
    server_for(name, hosts, Duration::days(days.into()).unsigned_abs(), ca, &SystemClock)
}

/// Like [`server`], for any lifetime and clock.
pub fn server_for(
    name: &str,
    hosts: &[String],
    life: std::time::Duration,
    (ca, ca_key): (&Path, &Path),
    clock: &dyn Clock,
) -> Result<Issued, TlsError> {
    let life = Duration::try_from(life).map_err(|error| TlsError(error.to_string()))?;
    for host in hosts {
        server_name(&format!("{}:0", host.strip_prefix("*.").unwrap_or(host))).map_err(|_| {
            TlsError(format!("`{host}` is neither a DNS name nor an IP address; leave out the port"))
        })?;
    }
    let ca_text = pem::read(ca)?;
    let der = pem::certificates(&ca_text).map_err(pem::in_file(ca))?.remove(0);
    let signer = CaKey::new(&pem::read(ca_key)?, &der).map_err(pem::in_file(ca_key))?;
    let parsed = x509_parser::parse_x509_certificate(&der).ok().map(|(_, parsed)| parsed);
    let unit =
        parsed.as_ref().and_then(|parsed| parsed.subject().iter_organizational_unit().next()?.as_str().ok());
    let hosts = hosts.iter().map(|host| host.trim_matches(['[', ']']).to_owned()).collect();
    let mut params = params(hosts, (unit.unwrap_or("default"), name), life, clock)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;

    // Other CAs keep the curve of earlier releases: over TLS 1.2, a client may accept only P-384.
    let key = if pem::Authorities::from_pem(&ca_text).is_ok_and(|ca| ca.are_own_p256()) {
        new_key()?
    } else {
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?
    };
    let issuer = Issuer::from_ca_cert_der(&der, signer)?;
    Ok(Issued { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}

/// A key and its self-signed certificate in one PEM text. All who hold the text trust each other.
///
/// The certificate names no host and never expires, because the processes that use it cannot reload it.
///
/// # Errors
/// The system has no randomness.
pub fn shared_identity(name: &str) -> Result<String, TlsError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let key = new_key()?;
    Ok(key.serialize_pem() + &params.self_signed(&key)?.pem())
}

/// Each command verifies two signatures, which takes many times longer with rcgen's default, P-384.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params(
    hosts: Vec<String>,
    (cluster, name): (&str, &str),
    life: Duration,
    clock: &dyn Clock,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "slotkeeper");
    params.distinguished_name.push(DnType::OrganizationalUnitName, cluster);
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_millis(clock.wall_ms());
    // The clocks of other machines may be behind.
    (params.not_before, params.not_after) = (now - Duration::HOUR, now + life);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::super::{ServerTls, TlsFiles, TlsMode};
    use super::*;

    fn load(folder: &Path, issued: &Issued) -> ServerTls {
        let files = TlsFiles {
            certificate: folder.join("server.pem"),
            key: folder.join("server-key.pem"),
            ca: folder.join("ca.pem"),
            public: None,
            addresses: ["host:1".to_owned(), "host:2".to_owned()],
        };
        std::fs::write(&files.certificate, &issued.certificate).unwrap();
        std::fs::write(&files.key, &issued.key).unwrap();
        ServerTls::load(files, TlsMode::Require, std::sync::Arc::new(SystemClock)).unwrap()
    }

    #[tokio::test]
    async fn a_p384_ca_issues_a_p384_certificate_that_works_with_its_earlier_ones() {
        let folder = tempfile::tempdir().unwrap();
        let [ca, ca_key] = ["ca.pem", "ca-key.pem"].map(|name| folder.path().join(name));
        let old_key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let mut ca_params = params(Vec::new(), ("c", "CA"), Duration::DAY, &SystemClock).unwrap();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let signer = old_key();
        std::fs::write(&ca, ca_params.self_signed(&signer).unwrap().pem()).unwrap();
        std::fs::write(&ca_key, signer.serialize_pem()).unwrap();

        let hosts = vec!["host".to_owned()];
        let new = server("new", &hosts, 1, (ca.as_path(), ca_key.as_path())).unwrap();
        assert_eq!(KeyPair::from_pem(&new.key).unwrap().algorithm(), &rcgen::PKCS_ECDSA_P384_SHA384);

        let key = old_key();
        let mut old = params(hosts, ("c", "old"), Duration::DAY, &SystemClock).unwrap();
        old.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = old.signed_by(&key, &Issuer::new(ca_params, signer)).unwrap().pem();
        let old = Issued { certificate, key: key.serialize_pem() };

        let [old, new] = [old, new].map(|issued| load(folder.path(), &issued));
        for (from, to) in [(&old, &new), (&new, &old)] {
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::try_join!(from.connect_peer("host:2", near), to.accept_peer(far)).unwrap();
        }
        assert!(uses_p384(&new).await, "the clients of a site's CA still offer it");
    }

    /// Whether a client's key exchange with this server is on P-384. It must take one round trip.
    async fn uses_p384(server: &ServerTls) -> bool {
        let (kind, is_p384) = shake_hands(server.authorities().client_config(), server).await;
        assert_eq!(kind, Some(rustls::HandshakeKind::Full));
        is_p384
    }

    async fn shake_hands(
        client: rustls::ClientConfig,
        server: &ServerTls,
    ) -> (Option<rustls::HandshakeKind>, bool) {
        let (near, far) = tokio::io::duplex(1 << 16);
        let client = tokio_rustls::TlsConnector::from(std::sync::Arc::new(client));
        let connect = client.connect(server_name("host:1").unwrap(), near);
        let (stream, _) = tokio::try_join!(connect, server.accept_client(far)).unwrap();

        let connection = stream.get_ref().1;
        let group = connection.negotiated_key_exchange_group().unwrap().name();
        (connection.handshake_kind(), group == rustls::NamedGroup::secp384r1)
    }

    #[tokio::test]
    async fn the_clients_of_a_new_ca_avoid_p384() {
        let folder = tempfile::tempdir().unwrap();
        let [ca, ca_key] = ["ca.pem", "ca-key.pem"].map(|name| folder.path().join(name));
        let made = authority("c", 1).unwrap();
        std::fs::write(&ca, made.certificate).unwrap();
        std::fs::write(&ca_key, made.key).unwrap();

        let issued = server("one", &["host".to_owned()], 1, (&ca, &ca_key)).unwrap();
        assert_eq!(KeyPair::from_pem(&issued.key).unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        let server = load(folder.path(), &issued);
        assert!(!uses_p384(&server).await);

        // Python and curl offer all curves.
        let other = super::super::client_builder().with_root_certificates(server.authorities().roots.clone());
        assert!(!shake_hands(other.with_no_client_auth(), &server).await.1);
    }
}

//! A server's chain beside its CAs: when it ends, and which CAs a pool's workers get.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

use super::{Authorities, PeerCertificate, pem, provider};

/// The CAs in one environment variable. Linux allows 128 KiB, and each pod's definition repeats them.
pub const VARIABLE_BYTES_MAX: usize = 32 << 10;

/// The CAs that verify `chain`, as PEM.
pub(super) fn issuers<'a>(
    chain: &[CertificateDer<'_>],
    authorities: &'a Authorities,
    now: UnixTime,
) -> Vec<&'a str> {
    let verifies = |block: &str| {
        let roots = Authorities::from_pem(block).ok()?.roots;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build().ok()?;
        verifier.verify_client_cert(chain.first()?, &chain[1..], now).ok()
    };
    authorities.blocks().filter(|block| verifies(block).is_some()).collect()
}

/// The earliest end in `chain` and of its longest-lived issuer, in seconds since the Unix epoch.
pub(super) fn expiry(chain: &[CertificateDer<'_>], issuers: &[&str], now: UnixTime) -> i64 {
    let end = |der: &CertificateDer<'_>| PeerCertificate::new(der).ok().map(|parsed| parsed.expires_at);
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    // A valid chain can carry an expired cross-signature that no client needs.
    let intermediates = chain.iter().skip(1).filter_map(end).filter(|end| *end > now);
    let issuer = issuers.iter().filter_map(|block| end(pem::certificates(block).ok()?.first()?)).max();
    intermediates.chain(chain.first().and_then(end)).chain(issuer).min().unwrap_or(i64::MAX)
}

/// As many CAs as fit into a variable: the issuers, then the last of the file, where a renewal adds its CA.
pub(super) fn for_workers(authorities: &Authorities, issuers: &[&str]) -> String {
    let (mut text, blocks) = (String::new(), Vec::from_iter(authorities.blocks()));
    for block in issuers.iter().chain(blocks.iter().rev()) {
        if text.len() + block.len() <= VARIABLE_BYTES_MAX && !text.contains(block) {
            text.push_str(block);
        }
    }
    text
}

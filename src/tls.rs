//! TLS for the API and between servers, by rustls.

pub use slotkeeper_base::tls::{Authorities, TlsError, TlsMode};

/// Makes a CA and the certificates of servers. Keys are ECDSA P-256.
pub mod issue {
    pub use slotkeeper_base::tls::issue::{Issued, authority, server};
}

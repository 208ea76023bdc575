//! A client's token, and the CAs that it trusts.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use slotkeeper_api::access::tokens::{Secret, SecretError};
use slotkeeper_base::files::decode_text;
use slotkeeper_base::sockets::is_loopback;
use slotkeeper_base::tls::{Authorities, TlsError};

/// A token or CA that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// The file or variable with the token.
    #[error("{source_name}: {problem}")]
    Token {
        /// The file or variable.
        source_name: String,
        /// What is wrong.
        problem: String,
    },
    /// The CAs.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// What a client needs for a secured cluster. The default has no token, and trusts the system's CAs.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    token: Option<Arc<Mutex<Secret>>>,
    token_file: Option<PathBuf>,
    authorities: Option<Authorities>,
}

impl Credentials {
    /// From `SLOTKEEPER_TOKEN_FILE` or `SLOTKEEPER_TOKEN`, and `SLOTKEEPER_TLS_CA` (a path) or
    /// `SLOTKEEPER_TLS_CA_PEM`.
    ///
    /// # Errors
    /// A variable is set and cannot be used.
    pub fn from_env() -> Result<Self, CredentialsError> {
        let path = |name| variable(name).map(PathBuf::from);
        Self::from_files_or_env(
            path("SLOTKEEPER_TOKEN_FILE").as_deref(),
            path("SLOTKEEPER_TLS_CA").as_deref(),
        )
    }

    /// From these files; for one that is not given, from the variable that holds the text itself.
    #[doc(hidden)] // Internal.
    pub fn from_files_or_env(token: Option<&Path>, ca: Option<&Path>) -> Result<Self, CredentialsError> {
        let mut credentials = match (token, variable("SLOTKEEPER_TOKEN")) {
            (Some(path), _) => Self::default().with_token_file(path)?,
            (None, Some(text)) => {
                Self::default().with_token(text.parse().map_err(|error: SecretError| {
                    CredentialsError::Token {
                        source_name: "SLOTKEEPER_TOKEN".to_owned(),
                        problem: error.to_string(),
                    }
                })?)
            }
            (None, None) => Self::default(),
        };
        let inline = || variable("SLOTKEEPER_TLS_CA_PEM").map(|pem| Authorities::from_pem(&pem));
        credentials.authorities = ca.map(Authorities::from_file).or_else(inline).transpose()?;
        Ok(credentials)
    }

    /// Sets the token. An address beyond loopback without a scheme then means `https`.
    #[must_use]
    pub fn with_token(self, token: Secret) -> Self {
        Self { token: Some(Arc::new(Mutex::new(token))), token_file: None, ..self }
    }

    /// Uses the token in this file. The file is read for each request, so a new token needs no restart.
    ///
    /// # Errors
    /// The file holds no token now.
    pub fn with_token_file(self, path: &Path) -> Result<Self, CredentialsError> {
        Ok(Self { token_file: Some(path.to_owned()), ..self.with_token(read_token(path)?) })
    }

    /// Trusts only these CAs. An address without a scheme then means `https`.
    #[must_use]
    pub fn with_authorities(self, authorities: Authorities) -> Self {
        Self { authorities: Some(authorities), ..self }
    }

    /// The CAs, unless they are the system's.
    pub fn authorities(&self) -> Option<&Authorities> {
        self.authorities.as_ref()
    }

    /// The file from which the token is read, if any.
    pub fn token_file(&self) -> Option<&Path> {
        self.token_file.as_deref()
    }

    /// The current token. While its file is being replaced, it is the last one that was read.
    #[doc(hidden)] // Internal.
    pub fn token(&self) -> Option<Secret> {
        let mut token = self.token.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        // A pipe can be read only once.
        if let Some(Ok(current)) = self.token_file.as_deref().filter(|path| path.is_file()).map(read_token) {
            *token = current;
        }
        Some(token.clone())
    }

    pub(crate) fn tls_config(&self) -> rustls::ClientConfig {
        self.authorities.clone().unwrap_or_else(Authorities::of_system).client_config()
    }

    /// `address` with the scheme that it means.
    #[doc(hidden)] // Internal.
    pub fn with_scheme(&self, address: &str) -> String {
        if !address.contains("://") && self.needs_tls(address.trim().trim_end_matches('/')) {
            return format!("https://{}", address.trim());
        }
        address.to_owned()
    }

    /// Whether `HOST:PORT` means `https`. A token leaves the machine in plain text only if the user writes
    /// `http://`.
    pub(crate) fn needs_tls(&self, address: &str) -> bool {
        self.authorities.is_some() || (self.token.is_some() && !is_loopback(address))
    }
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// The token in a file.
pub fn read_token(path: &Path) -> Result<Secret, CredentialsError> {
    let refused = |problem: String| {
        let is_token = path.to_string_lossy().starts_with("sk_");
        let source_name = if is_token {
            "the token file (give a path, not the token)".to_owned()
        } else {
            path.display().to_string()
        };
        CredentialsError::Token { source_name, problem }
    };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(4_096).read_to_end(&mut bytes))
        .map_err(|error| refused(error.to_string()))?;
    let text = decode_text(&bytes).map_err(|error| refused(error.to_string()))?;
    text.parse().map_err(|error: SecretError| refused(error.to_string()))
}

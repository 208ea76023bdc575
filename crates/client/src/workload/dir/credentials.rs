//! Recognises Slotkeeper's own contexts and credentials, which no upload of a folder contains.
//!
//! `clients/python/slotkeeper` has the same rules.

use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};

use slotkeeper_api::access::invitations::InvitationLine;
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::files::decode_text;

use crate::Credentials;
use crate::access::contexts::Contexts;

/// No file with a token or an invitation is larger.
const FILE_BYTES_MAX: u64 = 4 << 10;

pub struct OwnCredentials {
    /// Canonical paths.
    places: Vec<PathBuf>,
    /// An admin's token can have any form.
    token: Option<Secret>,
}

impl OwnCredentials {
    pub fn of(credentials: &Credentials) -> Self {
        let places = [
            Contexts::of_user().map(|contexts| contexts.0),
            std::env::home_dir().map(|home| home.join(".config/slotkeeper")),
            credentials.token_file().map(Path::to_owned),
            std::env::var_os("SLOTKEEPER_TOKEN_FILE").map(PathBuf::from),
        ];
        let places = places.into_iter().flatten().filter_map(|path| path.canonicalize().ok()).collect();
        Self { places, token: credentials.token() }
    }

    /// Whether `path` leads to credentials, or into a folder of them. Blocks.
    pub fn are_at(&self, path: &Path) -> bool {
        let Ok(real) = path.canonicalize() else { return false };
        real.ancestors().any(|part| part.metadata().is_ok_and(|found| self.include(part, &found)))
    }

    /// For an entry of a folder that is known to be none of them. Blocks.
    pub(super) fn include(&self, path: &Path, metadata: &Metadata) -> bool {
        if self.places.iter().any(|place| path.starts_with(place)) {
            return true;
        }
        if metadata.is_dir() {
            return is_folder_of_credentials(path);
        }

        let is_small_file = metadata.is_file() && (1..=FILE_BYTES_MAX).contains(&metadata.len());
        is_small_file
            && fs::read(path)
                .is_ok_and(|bytes| decode_text(&bytes).is_ok_and(|text| self.is_credential(&text)))
    }

    fn is_credential(&self, text: &str) -> bool {
        let is_token = |token: Secret| token.is_generated() || self.token.as_ref() == Some(&token);
        InvitationLine::is_one(text) || text.parse().is_ok_and(is_token)
    }
}

/// Those of another home, of an agent's work directory, and of a server's data directory.
fn is_folder_of_credentials(path: &Path) -> bool {
    path.ends_with(".config/slotkeeper")
        || (path.ends_with("credentials") && path.with_file_name("agent.lock").exists())
        || (path.ends_with("tls")
            && path.join("ca-key.pem").exists()
            && path.with_file_name("identity").exists())
}

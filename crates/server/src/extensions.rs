//! What a program adds to a server: strategies and kinds of providers, and the providers that the
//! configuration file makes of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use slotkeeper_client::normalized_address;
use slotkeeper_provider::{Kinds, Provider};
use slotkeeper_scheduler::Registry;
use slotkeeper_state::Name;
use toml::Spanned;

use crate::ServerOptions;
use crate::config::{ConfigError, ServerConfig};
use crate::invited::GivenInvitation;
use crate::security::SecurityOptions;
use crate::text_file;

/// The key of the providers' tables in the configuration file.
pub(crate) const PROVIDERS: &str = "providers";

/// The pluggable parts of a server. The default has those that come with the program.
#[derive(Clone, Default)]
pub struct Extensions {
    /// Placement strategies.
    pub strategies: Registry,
    /// What `kind` may be in `[providers.NAME]`.
    pub provider_kinds: Kinds,
    /// Tokens and TLS. They override those of the configuration file.
    pub security: SecurityOptions,
    /// Whether the server may run at other addresses than before.
    pub has_moved: bool,
    pub(crate) providers: BTreeMap<Name, Configured>,
    pub(crate) receiver: Option<crate::notifications::Configured>,
    pub store: crate::StoreOptions,
    pub invitations: crate::InvitationOptions,
}

/// One `[providers.NAME]`.
#[derive(Clone)]
pub(crate) struct Configured {
    pub(crate) provider: Arc<dyn Provider>,
    /// Where its workers reach the cluster; empty is the members' advertised addresses.
    pub(crate) servers: Vec<String>,
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    providers: BTreeMap<Spanned<String>, toml::Table>,
}

impl From<Registry> for Extensions {
    fn from(strategies: Registry) -> Self {
        Self { strategies, ..Self::default() }
    }
}

impl Extensions {
    /// Adds a provider without a configuration file.
    pub fn add_provider(&mut self, name: Name, provider: Arc<dyn Provider>) {
        self.providers.insert(name, Configured { provider, servers: Vec::new() });
    }

    /// Reads and checks all options of a server.
    pub(crate) fn read(
        &mut self,
        options: ServerOptions,
    ) -> Result<(ServerConfig, GivenInvitation), ConfigError> {
        // First, because only this names a misspelled key.
        options.clone().with_file()?;
        self.read_file(options.config.as_deref())?;
        self.invitations.config(options)
    }

    /// Adds the providers, the store, the receiver and the security options of a server's configuration file.
    pub(crate) fn read_file(&mut self, path: Option<&Path>) -> Result<(), ConfigError> {
        self.security = self.security.clone().with_file(path)?;
        self.store = self.store.clone().with_file(path)?;
        self.invitations = self.invitations.clone().with_file(path)?;

        let Some(path) = path else { return Ok(()) };
        self.receiver = crate::notifications::read(path)?;
        self.read_providers(path)
    }

    fn read_providers(&mut self, path: &Path) -> Result<(), ConfigError> {
        let refused = |problem: String| ConfigError::File { path: path.to_owned(), problem };
        let text = text_file::read(path).map_err(refused)?;
        for (name, keys) in text_file::from_toml::<File>(&text).map_err(refused)?.providers {
            let line = text_file::line_at(&text, name.span().start);
            let located = |problem: String| {
                refused(format!("line {line}: `{PROVIDERS}.{}`: {problem}", name.get_ref()))
            };
            let valid = Name::new(name.get_ref()).map_err(|error| located(error.to_string()))?;
            self.providers.insert(valid, self.configure(keys).map_err(located)?);
        }
        Ok(())
    }

    fn configure(&self, mut keys: toml::Table) -> Result<Configured, String> {
        let kind = keys.remove("kind");
        let kind = kind
            .as_ref()
            .and_then(toml::Value::as_str)
            .ok_or("`kind` is needed, for example `kind = \"process\"`")?;
        let servers: Vec<String> = match keys.remove("servers") {
            None => Vec::new(),
            Some(toml::Value::String(list)) => {
                list.split(',').map(|server| server.trim().to_owned()).collect()
            }
            Some(list) => list.try_into().map_err(|_| "`servers` is a list of addresses")?,
        };
        for server in &servers {
            normalized_address(server).map_err(|error| format!("`servers`: {error}"))?;
        }
        let provider = self.provider_kinds.create(kind, keys).map_err(|error| error.to_string())?;
        Ok(Configured { provider, servers })
    }
}

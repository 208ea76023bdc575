//! The security options of a server, and the reload of its certificates and its admin token.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;
use slotkeeper_base::sockets::is_loopback;
use slotkeeper_base::tls::{ServerTls, TlsFiles, TlsMode};
use slotkeeper_client::{Credentials, read_token};
use slotkeeper_http::{AuditLog, AuthMode, CREDENTIAL_TTL, Security};
use slotkeeper_telemetry::Metrics;

use crate::config::{ConfigError, ServerConfig};
use crate::own_ca::Issuer;
use crate::{InvitationOptions, exposure, text_file, values};

const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// The keys of [`SecurityOptions`] in the configuration file.
pub(crate) const KEYS: [&str; 10] = [
    "auth",
    "admin_token_file",
    "join_token_file",
    "audit_log",
    "tls_cert",
    "tls_key",
    "tls_ca",
    "tls_public_cert",
    "tls_public_key",
    "tls_mode",
];

/// Tokens and TLS, as flags, variables and keys like those of [`ServerOptions`](crate::ServerOptions). The
/// default is an open server.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SecurityOptions {
    /// Whether requests need a token; `permissive` checks those that are sent [default: required with a token
    /// file, otherwise off; to found an open cluster beyond loopback, write `off`]
    #[arg(long, env = "SLOTKEEPER_AUTH", value_name = "MODE", value_parser = one_of::<AuthMode>(["off", "permissive", "required"]))]
    pub auth: Option<AuthMode>,
    /// File whose text, 32 to 256 random characters, is an admin token on this server; it turns the bootstrap
    /// off
    #[arg(long, env = "SLOTKEEPER_ADMIN_TOKEN_FILE", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub admin_token_file: Option<PathBuf>,
    /// File with the admin token for --join and --replace [default: that of --admin-token-file]
    #[arg(long, env = "SLOTKEEPER_JOIN_TOKEN_FILE", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub join_token_file: Option<PathBuf>,
    /// Audit log: a file, `-` for standard output, or `off` [default: audit.log in the data directory, unless
    /// --auth is off]
    #[arg(long, env = "SLOTKEEPER_AUDIT_LOG", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub audit_log: Option<PathBuf>,
    /// This server's certificate chain, as PEM; it turns TLS on
    #[arg(long, env = "SLOTKEEPER_TLS_CERT", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub tls_cert: Option<PathBuf>,
    /// Its private key, as PEM
    #[arg(long, env = "SLOTKEEPER_TLS_KEY", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub tls_key: Option<PathBuf>,
    /// The CAs that sign the servers' certificates, as PEM
    #[arg(long, env = "SLOTKEEPER_TLS_CA", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub tls_ca: Option<PathBuf>,
    /// A second certificate chain, such as a public CA's, for API clients that ask for one of its names
    #[arg(long, env = "SLOTKEEPER_TLS_PUBLIC_CERT", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub tls_public_cert: Option<PathBuf>,
    /// The private key of --tls-public-cert, as PEM
    #[arg(long, env = "SLOTKEEPER_TLS_PUBLIC_KEY", value_name = "FILE")]
    #[serde(deserialize_with = "values::optional_path")]
    pub tls_public_key: Option<PathBuf>,
    /// Step of a change-over to TLS: `allow` accepts it, `prefer` also connects with it, `require` refuses
    /// plain text [default: require]
    #[arg(long, env = "SLOTKEEPER_TLS_MODE", value_name = "MODE", value_parser = one_of::<TlsMode>(["allow", "prefer", "require"]))]
    pub tls_mode: Option<TlsMode>,
    /// Set by a development cluster that runs commands.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) serves_only_own_user: bool,
}

fn one_of<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: [&'static str; 3],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(names)
        .try_map(|name| T::deserialize(StrDeserializer::<Error>::new(&name.to_ascii_lowercase())))
}

fn refused<E: ToString>(option: &'static str) -> impl Fn(E) -> ConfigError {
    move |error| ConfigError::Option { option, problem: error.to_string() }
}

impl SecurityOptions {
    /// Fills unset options from the configuration file.
    pub(crate) fn with_file(self, path: Option<&Path>) -> Result<Self, ConfigError> {
        let Some(path) = path else { return Ok(self) };
        let file = text_file::read(path).and_then(|text| text_file::from_toml::<Self>(&text));
        let file = file.map_err(|problem| ConfigError::File { path: path.to_owned(), problem })?;
        Ok(Self {
            auth: self.auth.or(file.auth),
            admin_token_file: self.admin_token_file.or(file.admin_token_file),
            join_token_file: self.join_token_file.or(file.join_token_file),
            audit_log: self.audit_log.or(file.audit_log),
            tls_cert: self.tls_cert.or(file.tls_cert),
            tls_key: self.tls_key.or(file.tls_key),
            tls_ca: self.tls_ca.or(file.tls_ca),
            tls_public_cert: self.tls_public_cert.or(file.tls_public_cert),
            tls_public_key: self.tls_public_key.or(file.tls_public_key),
            tls_mode: self.tls_mode.or(file.tls_mode),
            ..self
        })
    }

    /// An operator that gives an admin token does not expect an open server.
    pub(crate) fn auth_mode(&self) -> AuthMode {
        let has_token = self.admin_token_file.is_some() || self.join_token_file.is_some();
        self.auth.unwrap_or(if has_token { AuthMode::Required } else { AuthMode::Off })
    }

    /// Where the audit log goes.
    pub(crate) fn audit_path(&self, config: &ServerConfig) -> Option<PathBuf> {
        let default = || (self.auth_mode() != AuthMode::Off).then(|| config.data_dir.join("audit.log"));
        self.audit_log.clone().or_else(default).filter(|path| path != Path::new("off"))
    }

    /// Reads and checks the files, and changes nothing.
    pub(crate) fn load(
        &self,
        config: &ServerConfig,
        clock: &Arc<dyn Clock>,
    ) -> Result<Security, ConfigError> {
        let mut security = Security::new(self.auth_mode(), self.load_tls(config, clock)?.map(Arc::new));
        security.is_exposed = exposure::network_address(config).is_some();
        security.serves_only_own_user = self.serves_only_own_user;
        if security.auth != AuthMode::Required && is_loopback(&config.api.listen) {
            security.local_api_addr = Some(config.api.advertise.clone());
        }

        let folder =
            self.audit_log.as_deref().and_then(Path::parent).filter(|folder| !folder.as_os_str().is_empty());
        if let Some(folder) = folder.filter(|folder| !folder.is_dir() && *folder != config.data_dir) {
            return Err(refused("--audit-log")(format!("{} is not a directory", folder.display())));
        }
        if let Some(path) = &self.admin_token_file {
            security.set_admin_token(&read_token(path).map_err(refused("--admin-token-file"))?);
        }
        Ok(security)
    }

    fn load_tls(
        &self,
        config: &ServerConfig,
        clock: &Arc<dyn Clock>,
    ) -> Result<Option<ServerTls>, ConfigError> {
        if self.tls_public_cert.is_some() != self.tls_public_key.is_some() {
            return Err(refused("--tls-public-cert")("it and --tls-public-key need each other"));
        }
        let public = self.tls_public_cert.clone().zip(self.tls_public_key.clone());
        let files = match (self.tls_cert.clone(), self.tls_key.clone(), self.tls_ca.clone()) {
            // A CA alone may be in the environment for clients.
            (None, None, _) if self.tls_mode.is_none() && public.is_none() => return Ok(None),
            (Some(certificate), Some(key), Some(ca)) => {
                let addresses = [config.api.advertise.clone(), config.peer.advertise.clone()];
                TlsFiles { certificate, key, ca, public, addresses }
            }
            _ => return Err(refused("--tls-cert")("TLS needs all of --tls-cert, --tls-key and --tls-ca")),
        };
        ServerTls::load(files, self.tls_mode.unwrap_or_default(), clock.clone())
            .map(Some)
            .map_err(refused("TLS"))
    }

    /// Like [`Self::load`], with the audit log open and the alarms logged. The data directory must exist.
    pub(crate) fn start(
        &self,
        config: &ServerConfig,
        invitations: &InvitationOptions,
        metrics: &Metrics,
        clock: &Arc<dyn Clock>,
    ) -> Result<(Arc<Security>, Option<Issuer>), ConfigError> {
        let ttl = invitations.credential_ttl.map_or(CREDENTIAL_TTL, |ttl| ttl.0);
        let issuer = invitations
            .ca
            .clone()
            .map(|ca| Issuer::new(ca, config, &invitations.tls_name, ttl, clock.clone()));
        if issuer.is_none() && !invitations.tls_name.is_empty() {
            return Err(refused("--tls-name")(
                "needs a cluster from --init; otherwise put the name into the certificate of --tls-cert",
            ));
        }
        // The last certificate may have ended, or name an earlier address. If it cannot be replaced, it may still do.
        let issued = issuer.as_ref().map_or(Ok(()), Issuer::issue).map_err(refused("TLS"));
        let mut security = self.load(config, clock).map_err(|error| issued.err().unwrap_or(error))?;
        security.credential_ttl = Some(ttl);
        let key = issuer.as_ref().map(|issuer| std::fs::read_to_string(issuer.ca.key_file()));
        security.ca_key_pem = key.transpose().map_err(refused("TLS"))?;
        if let Some(path) = self.audit_path(config) {
            let opened = AuditLog::open(&path, metrics.http.audit_lines_lost.clone());
            security.audit =
                Some(opened.map_err(|error| refused("--audit-log")(format!("{}: {error}", path.display())))?);
        }
        for (alarm, detail) in security.alarms(clock.wall_ms()) {
            logging::warn!(alarm, "THIS SERVER IS NOT SAFE: {detail}");
        }
        Ok((Arc::new(security), issuer))
    }

    /// What this server calls the API of its cluster with.
    pub(crate) fn credentials(&self, security: &Security) -> Result<Credentials, ConfigError> {
        let mut credentials = Credentials::default();
        if let Some(tls) = security.tls.as_ref().filter(|tls| tls.connects_securely()) {
            credentials = credentials.with_authorities(tls.authorities());
        }
        match self.join_token_file.as_ref().or(self.admin_token_file.as_ref()) {
            Some(path) => credentials.with_token_file(path).map_err(refused("--join-token-file")),
            None => Ok(credentials),
        }
    }

    /// Reloads the files periodically. It polls, because Kubernetes and cert-manager replace files without a
    /// signal. With an `issuer` it also renews the certificate.
    pub(crate) async fn reload(self, security: Arc<Security>, issuer: Option<Issuer>, clock: Arc<dyn Clock>) {
        let mut known = Ok(());
        // A pipe can be read only once.
        let token_file = self.admin_token_file.filter(|path| path.is_file());
        while security.tls.is_some() || token_file.is_some() {
            tokio::time::sleep(RELOAD_EVERY).await;
            let shared = security.clone();
            let token_file = token_file.clone();
            let now = i64::try_from(clock.wall_ms() / 1_000).unwrap_or(i64::MAX);
            let expires_at = security.tls.as_ref().map_or(now, |tls| tls.own_expires_at());
            let due = issuer.clone().filter(|issuer| known.is_err() || issuer.is_due(expires_at, now));
            let reloaded = tokio::task::spawn_blocking(move || {
                let renewed = due.map_or(Ok(()), |issuer| issuer.issue());
                reload_once(&shared, token_file.as_deref()).and(renewed)
            })
            .await;
            let Ok(result) = reloaded else { return };
            if let Some(error) = result.as_ref().err().filter(|_| result != known) {
                logging::warn!(%error, "a changed file cannot be used; the former content stays in use");
            }
            // A certificate and its key are replaced one after the other, so one failure raises no alarm.
            security.set_unusable_file(result.as_ref().err().filter(|_| known.is_err()).cloned());
            known = result;
        }
    }
}

fn reload_once(security: &Security, token_file: Option<&Path>) -> Result<(), String> {
    let token = token_file.map(|path| read_token(path).map(|token| security.set_admin_token(&token)));
    if let Some(tls) = &security.tls
        && tls.reload().map_err(|error| error.to_string())?
    {
        logging::info!("new TLS files are in use");
    }
    token.unwrap_or(Ok(())).map_err(|error| error.to_string())
}

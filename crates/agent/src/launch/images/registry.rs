//! Reads manifests and blobs from a registry, and tells a refusal from an outage.
//!
//! The library verifies each manifest and each blob against its digest.

use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::time::Duration;

use futures::{Stream, TryStreamExt as _};
use oci_client::client::{BlobResponse, Certificate, CertificateEncoding, ClientConfig, ClientProtocol};
use oci_client::errors::{DigestError, OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};
use ring::digest;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use slotkeeper_api::workload::images::{ImageName, is_digest};

use super::Access;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Configuration of an image.
const CONFIG_BYTES_MAX: u64 = 4 << 20;
/// Layers of an image. An overlay has at most 500.
const LAYERS_MAX: usize = 256;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum PullError {
    /// Waiting may help.
    #[error("the registry is away: {0}")]
    Away(String),
    /// The registry does not have or give a usable image.
    #[error("{0}")]
    Refused(String),
    /// This machine is at fault.
    #[error("{0}")]
    Local(String),
}

impl From<io::Error> for PullError {
    fn from(error: io::Error) -> Self {
        Self::Local(error.to_string())
    }
}

/// The parts of a manifest and its configuration that a start needs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Description {
    /// The lowest first.
    pub(super) layers: Vec<Blob>,
    pub(super) defaults: Defaults,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Blob {
    pub(super) digest: String,
    pub(super) bytes: u64,
}

impl Blob {
    pub(super) fn damaged(&self) -> PullError {
        PullError::Refused(format!("the blob {} does not match its digest or size", self.digest))
    }

    /// Whether `file` has its digest. Blocks.
    pub(super) fn matches(&self, file: File) -> io::Result<bool> {
        let mut hasher = digest::Context::new(if self.digest.starts_with("sha512") {
            &digest::SHA512
        } else {
            &digest::SHA256
        });
        let mut reader = BufReader::with_capacity(1 << 20, file);
        while !reader.fill_buf()?.is_empty() {
            hasher.update(reader.buffer());
            reader.consume(reader.buffer().len());
        }
        Ok(self.digest.ends_with(&hex::encode(hasher.finish())))
    }
}

/// What an image says of its process. Builders write null for what is not set.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(in crate::launch) struct Defaults {
    pub(in crate::launch) env: Option<Vec<String>>,
    pub(in crate::launch) entrypoint: Option<Vec<String>>,
    pub(in crate::launch) cmd: Option<Vec<String>>,
    pub(in crate::launch) working_dir: Option<String>,
    pub(in crate::launch) user: Option<String>,
}

#[derive(Deserialize)]
struct Configuration {
    architecture: String,
    os: String,
    config: Option<Defaults>,
}

pub(super) fn certificates(pem: &[u8]) -> Vec<Certificate> {
    let all = CertificateDer::pem_slice_iter(pem).flatten();
    all.map(|der| Certificate { encoding: CertificateEncoding::Der, data: der.to_vec() }).collect()
}

fn innermost(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn of_status(status: u16) -> PullError {
    match status {
        408 | 429 | 500.. => PullError::Away(format!("it answers with status {status}")),
        401 | 403 => login_refused(),
        404 => not_found(),
        _ => PullError::Refused(format!("the registry answers with status {status}")),
    }
}

/// The library keeps only the body of the answer. In doubt the job waits: a refusal fails all its tasks.
fn of_token_service(body: &str) -> PullError {
    const REFUSALS: [&str; 8] = [
        "unauthorized",
        "authenticat",
        "denied",
        "forbidden",
        "password",
        "credential",
        "invalid",
        "not found",
    ];
    let body = body.to_lowercase();
    let mentions = |words: &[&str]| words.iter().any(|word| body.contains(word));
    if mentions(&REFUSALS) && !mentions(&["unavailable", "gateway", "server error", "too many"]) {
        login_refused()
    } else {
        PullError::Away("its token service fails, or refuses the login without a reason".to_owned())
    }
}

fn login_refused() -> PullError {
    // Registries hide a private repository in the same way as a missing one.
    PullError::Refused(
        "the registry refuses the launcher's login (`registry_auth_file`), or has no such repository"
            .to_owned(),
    )
}

fn not_found() -> PullError {
    PullError::Refused("the registry has no such image".to_owned())
}

fn is_about_tls(cause: &str) -> bool {
    ["certificate", "corrupt message"].iter().any(|words| cause.contains(words))
}

impl From<OciDistributionError> for PullError {
    fn from(error: OciDistributionError) -> Self {
        match error {
            OciDistributionError::RequestError(error) => match (error.status(), innermost(&error)) {
                (Some(status), _) => of_status(status.as_u16()),
                (_, cause) if is_about_tls(&cause) => Self::Refused(format!(
                    "TLS fails ({cause}); see `registry_ca_file` and `insecure_registries`"
                )),
                // The words of glibc and of musl for a name that does not exist, unlike those for an outage.
                (_, cause) if cause.contains("not known") || cause.contains("does not resolve") => {
                    Self::Refused("the registry's host name does not exist".to_owned())
                }
                (_, cause) => Self::Away(cause),
            },
            OciDistributionError::ServerError { code, .. } => of_status(code),
            OciDistributionError::UnauthorizedError { .. } => login_refused(),
            OciDistributionError::AuthenticationFailure(body) => of_token_service(&body),
            OciDistributionError::RegistryError { envelope, .. } => {
                match envelope.errors.first().map(|first| &first.code) {
                    Some(OciErrorCode::Toomanyrequests) => of_status(429),
                    Some(OciErrorCode::Denied | OciErrorCode::Unauthorized) => login_refused(),
                    Some(
                        OciErrorCode::ManifestUnknown | OciErrorCode::NameUnknown | OciErrorCode::NotFound,
                    ) => not_found(),
                    _ => Self::Refused(envelope.to_string()),
                }
            }
            OciDistributionError::ImageManifestNotFoundError(_) => {
                Self::Refused(format!("it has no variant for linux/{}", architecture()))
            }
            other => Self::Refused(other.to_string()),
        }
    }
}

/// This machine's, as images name it.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// One repository, as one launcher sees it. Clones share the connections and the token.
#[derive(Clone)]
pub(super) struct Repository {
    client: Client,
    auth: RegistryAuth,
    reference: Reference,
}

/// Blocks while it reads the machine's CAs.
fn new_client(protocol: ClientProtocol, access: &Access) -> Result<Client, PullError> {
    let _installed_already =
        std::sync::Arc::unwrap_or_clone(slotkeeper_base::tls::provider()).install_default();
    // The library panics without any.
    if rustls_native_certs::load_native_certs().certs.is_empty() {
        return Err(PullError::Local("this machine has no CAs; install `ca-certificates`".to_owned()));
    }
    let config = ClientConfig {
        protocol,
        extra_root_certificates: access.ca_pem.as_deref().map(certificates).unwrap_or_default(),
        connect_timeout: Some(CONNECT_TIMEOUT),
        read_timeout: Some(READ_TIMEOUT),
        user_agent: concat!("slotkeeper/", env!("CARGO_PKG_VERSION")),
        ..ClientConfig::default()
    };
    Client::try_from(config).map_err(|error| PullError::Local(error.to_string()))
}

impl Repository {
    /// Tries TLS first, also where plain HTTP is allowed.
    pub(super) async fn connect(image: &ImageName, access: &Access) -> Result<Self, PullError> {
        let secure = Self::log_in(ClientProtocol::Https, image, access).await;
        let may_be_plain = match &secure {
            // Some plain servers only close the connection. Any other outage says nothing against TLS.
            Err(PullError::Away(cause)) => cause.contains("handshake eof") || cause.contains("reset"),
            Err(PullError::Refused(cause)) => cause.contains("corrupt message"),
            _ => false,
        };
        if may_be_plain && access.allows_plain_http {
            Self::log_in(ClientProtocol::Http, image, access).await
        } else {
            secure
        }
    }

    async fn log_in(protocol: ClientProtocol, image: &ImageName, access: &Access) -> Result<Self, PullError> {
        let own = access.clone();
        let client = tokio::task::spawn_blocking(move || new_client(protocol, &own))
            .await
            .map_err(io::Error::from)??;
        let auth = access
            .login
            .clone()
            .map_or(RegistryAuth::Anonymous, |(user, password)| RegistryAuth::Basic(user, password));
        let reference = Reference::with_tag(image.registry.clone(), image.repository.clone(), String::new());
        let repository = Self { client, auth, reference };
        repository.renew_login().await?;
        Ok(repository)
    }

    /// The library would renew a token by itself, but report an outage of the token service as a refusal.
    pub(super) async fn renew_login(&self) -> Result<(), PullError> {
        Ok(self.client.auth(&self.reference, &self.auth, RegistryOperation::Pull).await.map(drop)?)
    }

    pub(super) async fn digest_of(&self, tag: &str) -> Result<String, PullError> {
        let (registry, repository) = (self.reference.registry(), self.reference.repository());
        let tagged = Reference::with_tag(registry.to_owned(), repository.to_owned(), tag.to_owned());
        checked(self.client.fetch_manifest_digest(&tagged, &self.auth).await?)
    }

    /// Of an index, it describes the variant for this machine.
    pub(super) async fn describe(&self, digest: &str) -> Result<Description, PullError> {
        let pinned = self.reference.clone_with_digest(digest.to_owned());
        let (manifest, _) = self.client.pull_image_manifest(&pinned, &self.auth).await?;
        let blob_of = |described: &oci_client::manifest::OciDescriptor| {
            Ok(Blob {
                digest: checked(described.digest.clone())?,
                bytes: described.size.try_into().unwrap_or(0),
            })
        };
        let config: Blob = blob_of(&manifest.config)?;
        if config.bytes > CONFIG_BYTES_MAX || manifest.layers.len() > LAYERS_MAX {
            return Err(PullError::Refused(format!(
                "it has more than {LAYERS_MAX} layers, or 4 MiB of configuration"
            )));
        }
        let bytes = self.read(&config, 0).await?.1.map_ok(|chunk| chunk.to_vec()).try_concat().await?;
        let Configuration { architecture: built_for, os, config } =
            serde_json::from_slice(&bytes).map_err(|_| {
                PullError::Refused(format!("it is no container image, but `{}`", manifest.config.media_type))
            })?;
        if (os.as_str(), built_for.as_str()) != ("linux", architecture()) {
            return Err(PullError::Refused(format!(
                "it is for {os}/{built_for}, not for linux/{}",
                architecture()
            )));
        }
        let layers = manifest.layers.iter().map(blob_of).collect::<Result<_, PullError>>()?;
        Ok(Description { layers, defaults: config.unwrap_or_default() })
    }

    /// Fails unless the registry would give this launcher the blob. Any manifest can name a private layer.
    pub(super) async fn check_right_to(&self, blob: &Blob) -> Result<(), PullError> {
        if self.client.blob_exists(&self.reference, &blob.digest).await.is_ok_and(|exists| exists) {
            return Ok(());
        }

        // Some registries refuse HEAD for a blob that they serve.
        match self.read(blob, 0).await {
            Err(PullError::Refused(_)) => {
                Err(PullError::Refused(format!("the repository lacks its layer {}", blob.digest)))
            }
            answer => answer.map(drop),
        }
    }

    /// Also returns where the stream starts: at `offset`, or at 0 if the registry cannot resume. A stream
    /// from 0 fails at its end if the digest differs. It follows no URL of a manifest.
    pub(super) async fn read(
        &self,
        blob: &Blob,
        offset: u64,
    ) -> Result<(u64, impl Stream<Item = Result<bytes::Bytes, PullError>> + Unpin + use<>), PullError> {
        let digest = blob.digest.as_str();
        let (start, stream) = if offset == 0 {
            (0, self.client.pull_blob_stream(&self.reference, digest).await?)
        } else {
            match self.client.pull_blob_stream_partial(&self.reference, digest, offset, None).await? {
                BlobResponse::Full(stream) => (0, stream),
                BlobResponse::Partial(stream) => (offset, stream),
            }
        };

        let damaged = blob.damaged();
        let mut left = blob.bytes - start;
        Ok((
            start,
            futures::StreamExt::map(stream, move |chunk| match chunk {
                Ok(chunk) => {
                    left = left.checked_sub(chunk.len() as u64).ok_or_else(|| damaged.clone())?;
                    Ok(chunk)
                }
                Err(error) if error.get_ref().is_some_and(|inner| inner.is::<DigestError>()) => {
                    Err(damaged.clone())
                }
                Err(error) => Err(PullError::Away(innermost(&error))),
            }),
        ))
    }
}

/// A digest becomes part of a URL.
fn checked(digest: String) -> Result<String, PullError> {
    if is_digest(&digest) {
        Ok(digest)
    } else {
        Err(PullError::Refused("the registry names an invalid digest".to_owned()))
    }
}

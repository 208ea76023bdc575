//! Verifies the ID tokens of single sign-on against the provider's signing keys.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};
use slotkeeper_base::oidc::{IdentityProvider, OidcError, SERVER_TIMEOUT};
use slotkeeper_state::sso::SsoSettings;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// A key that the provider has withdrawn is accepted for at most this long.
const KEYS_KEPT: Duration = Duration::from_secs(60);
/// Any client can send a token with an unknown key, so requests to the provider are rate-limited.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How far the provider's clock may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// Google documents both as the issuer of its tokens.
const GOOGLE: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum IdTokenError {
    #[error(transparent)]
    Provider(#[from] OidcError),
    #[error("the ID token is refused, because {0}")]
    Invalid(&'static str),
}

/// The claims of a verified token.
#[derive(Deserialize)]
pub(crate) struct Claims {
    pub(crate) sub: String,
    /// The client to which it was issued, if it has several audiences.
    azp: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Claims {
    pub(crate) fn text(&self, claim: &str) -> Option<&str> {
        self.others.get(claim)?.as_str()
    }

    /// `None` if the claim is missing. A dot leads into an object, as in `realm_access.roles`. Some providers
    /// send a single group as a text.
    pub(crate) fn list(&self, claim: &str) -> Option<Vec<String>> {
        let nested = || {
            let (first, rest) = claim.split_once('.')?;
            rest.split('.').try_fold(self.others.get(first)?, |object, member| object.get(member))
        };
        match self.others.get(claim).or_else(nested)? {
            Value::String(only) => Some(vec![only.clone()]),
            Value::Array(items) => Some(items.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
            _ => None,
        }
    }

    /// Entra ID puts a reference in place of more than 200 groups.
    pub(crate) fn has_too_many(&self, claim: &str) -> bool {
        self.list(claim).is_none()
            && self.others.get("_claim_names").is_some_and(|names| names.get(claim).is_some())
    }

    /// Adds the claims that the provider gives only at `userinfo`, as Okta and GitLab do with groups.
    pub(crate) async fn add_user_info(
        &mut self,
        settings: &SsoSettings,
        access_token: &str,
    ) -> Result<(), IdTokenError> {
        let provider = IdentityProvider::new(&settings.issuer, settings.ca_pem.as_deref(), SERVER_TIMEOUT)?;
        let Some(endpoint) = provider.discover().await?.userinfo_endpoint else { return Ok(()) };

        let more: Self = provider.get_as_user(&endpoint, access_token).await?;
        if more.sub != self.sub {
            return Err(IdTokenError::Invalid("the access token is of another user"));
        }
        for (claim, value) in more.others {
            self.others.entry(claim).or_insert(value);
        }
        Ok(())
    }
}

/// The provider's keys, as this server has last read them.
#[derive(Default)]
pub(crate) struct SigningKeys(Mutex<Option<Fetched>>);

struct Fetched {
    settings: Arc<SsoSettings>,
    at: Instant,
    keys: Result<Vec<Jwk>, OidcError>,
}

impl SigningKeys {
    pub(crate) async fn verify(
        &self,
        settings: &Arc<SsoSettings>,
        token: &str,
    ) -> Result<Claims, IdTokenError> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| IdTokenError::Invalid("it is no JSON Web Token with a supported algorithm"))?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(IdTokenError::Invalid(
                "its algorithm needs a shared secret; use RS256, PS256 or ES256",
            ));
        }

        let mut refusal = IdTokenError::Invalid("the provider has no such key for its algorithm");
        for key in self.keys_for(settings, &header).await? {
            match verify_with(&key, settings, &header, token) {
                Ok(claims) => return Ok(claims),
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Reads the keys again if none fits, because the provider may have rotated them.
    async fn keys_for(
        &self,
        settings: &Arc<SsoSettings>,
        header: &Header,
    ) -> Result<Vec<DecodingKey>, OidcError> {
        let arrived = Instant::now();
        let mut cache = self.0.lock().await;
        if let Some(fetched) = cache.as_ref().filter(|fetched| fetched.settings == *settings) {
            let found = fetched.keys_for(header);
            let has_fresh_key =
                fetched.at.elapsed() < KEYS_KEPT && found.as_ref().is_ok_and(|keys| !keys.is_empty());
            let was_fetched_meanwhile = fetched.at > arrived;
            if has_fresh_key || was_fetched_meanwhile {
                return found;
            }
            tokio::time::sleep_until(fetched.at + FETCH_INTERVAL_MIN).await;
        }

        let keys = fetch(settings).await;
        cache.insert(Fetched { settings: Arc::clone(settings), at: Instant::now(), keys }).keys_for(header)
    }
}

impl Fetched {
    fn keys_for(&self, header: &Header) -> Result<Vec<DecodingKey>, OidcError> {
        let fits = |key: &&Jwk| {
            let key = &key.common;
            let is_for_signatures =
                key.public_key_use.as_ref().is_none_or(|purpose| *purpose == PublicKeyUse::Signature);
            let has_algorithm = key.key_algorithm.is_none_or(|own| own.to_string().parse() == Ok(header.alg));
            is_for_signatures && has_algorithm && (header.kid.is_none() || header.kid == key.key_id)
        };

        let keys = self.keys.as_ref().map_err(OidcError::clone)?.iter().filter(fits);
        let keys = keys.filter_map(|key| DecodingKey::from_jwk(key).ok());
        Ok(keys.filter(|key| key.family() == header.alg.family()).collect())
    }
}

async fn fetch(settings: &SsoSettings) -> Result<Vec<Jwk>, OidcError> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }

    let provider = IdentityProvider::new(&settings.issuer, settings.ca_pem.as_deref(), SERVER_TIMEOUT)?;
    let KeySet { keys } = provider.get(&provider.discover().await?.jwks_uri).await?;
    // A key of an unknown kind must not hide the others.
    Ok(keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect())
}

fn verify_with(
    key: &DecodingKey,
    settings: &SsoSettings,
    header: &Header,
    token: &str,
) -> Result<Claims, IdTokenError> {
    let mut validation = Validation::new(header.alg);
    validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
    if &*settings.issuer == GOOGLE[0] {
        validation.set_issuer(&GOOGLE);
    } else {
        validation.set_issuer(&[&settings.issuer]);
    }
    validation.set_audience(&[&settings.client_id]);
    validation.validate_nbf = true;
    // The second setting takes the leeway back for the expiry.
    validation.leeway = CLOCK_SKEW_SECONDS;
    validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW_SECONDS;

    super::signatures::install();
    let decoded = jsonwebtoken::decode::<Claims>(token, key, &validation);
    let claims = decoded.map_err(|error| IdTokenError::Invalid(refusal_cause(error.kind())))?.claims;
    if claims.azp.as_ref().is_some_and(|client| **client != *settings.client_id) {
        return Err(IdTokenError::Invalid(refusal_cause(&ErrorKind::InvalidAudience)));
    }
    Ok(claims)
}

fn refusal_cause(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::InvalidSignature => "its signature is wrong",
        ErrorKind::InvalidIssuer => "it is from another issuer",
        ErrorKind::InvalidAudience => "its audience is another client",
        ErrorKind::ExpiredSignature => "it has expired",
        ErrorKind::ImmatureSignature => "it is not valid yet; check the clocks",
        _ => "one of the claims `iss`, `aud`, `sub` and `exp` is missing or malformed",
    }
}

//! JSON types for single sign-on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotkeeper_state::sso as domain;
use utoipa::ToSchema;

use super::tokens::Secret;
use crate::ids::QueueName;

/// The most bytes of an ID token. One with 200 groups has about 12,000.
pub const ID_TOKEN_BYTES_MAX: usize = 128 << 10;

/// The OpenID Connect provider that the cluster trusts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"issuer": "https://id.example.org/realms/staff", "client_id": "slotkeeper", "groups": {"research": ["default"]}}))]
pub struct SsoSettings {
    /// The provider's URL, exactly as its ID tokens have it in `iss`.
    #[schema(max_length = 1_024)]
    pub issuer: String,
    /// The id of a public client with the device flow.
    #[schema(max_length = 1_024)]
    pub client_id: String,
    /// The queues that each group gives. A user without any of these groups cannot sign in.
    #[serde(deserialize_with = "crate::unique_map")]
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub groups: BTreeMap<String, Vec<QueueName>>,
    /// The claim of the ID token that lists the groups; missing is `groups`.
    #[serde(default = "groups_claim")]
    #[schema(max_length = 1_024)]
    pub groups_claim: String,
    /// The scopes to request, separated by spaces; missing is `openid profile email`.
    #[serde(default = "scope")]
    #[schema(max_length = 1_024)]
    pub scope: String,
    /// The CAs of the provider as PEM; missing is those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 65_536)]
    pub ca_pem: Option<String>,
    /// For a provider that requires one. Answers have `<hidden>` in its place, and a request with that text
    /// keeps the secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1_024)]
    pub client_secret: Option<String>,
    /// The URL at which the device flow starts, if the provider does not list it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1_024)]
    pub device_endpoint: Option<String>,
}

pub fn groups_claim() -> String {
    "groups".to_owned()
}

pub fn scope() -> String {
    "openid profile email".to_owned()
}

impl From<SsoSettings> for domain::SsoSettings {
    fn from(settings: SsoSettings) -> Self {
        Self {
            issuer: settings.issuer.into(),
            client_id: settings.client_id.into(),
            groups: settings.groups,
            groups_claim: settings.groups_claim,
            scope: settings.scope,
            ca_pem: settings.ca_pem,
            client_secret: settings.client_secret,
            device_endpoint: settings.device_endpoint,
        }
    }
}

impl From<domain::SsoSettings> for SsoSettings {
    fn from(settings: domain::SsoSettings) -> Self {
        Self {
            issuer: settings.issuer.to_string(),
            client_id: settings.client_id.to_string(),
            groups: settings.groups,
            groups_claim: settings.groups_claim,
            scope: settings.scope,
            ca_pem: settings.ca_pem,
            client_secret: settings.client_secret,
            device_endpoint: settings.device_endpoint,
        }
    }
}

/// The state of single sign-on.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Sso {
    /// Null if single sign-on is off.
    pub settings: Option<SsoSettings>,
    /// The SHA-256 of the cluster's CA, which `login --sso` asks each user to confirm.
    pub ca_fingerprint: Option<String>,
}

/// What a client needs to get an ID token with the device flow.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SsoProvider {
    /// The provider's URL.
    pub issuer: String,
    /// The id of the client.
    pub client_id: String,
    /// The scopes to request.
    pub scope: String,
    /// The CAs of the provider; null is those of the system.
    pub ca_pem: Option<String>,
    /// Whether the client has a secret. The device flow then goes through `/v1/sso/device`.
    #[serde(default)]
    pub has_client_secret: bool,
    /// It replaces the device endpoint that the provider lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_endpoint: Option<String>,
    /// Whether a login may have an `access_token`. The command line of 0.7.0 sends one only if this is true.
    #[serde(default)]
    pub takes_access_token: bool,
}

/// The provider's codes for one device flow, as in RFC 8628.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceCodes {
    /// The code with which the client asks for the tokens.
    pub device_code: String,
    /// The code that the user confirms.
    pub user_code: String,
    /// The page on which the user confirms it.
    // The alias is Google's name.
    #[serde(alias = "verification_url")]
    pub verification_uri: String,
    /// That page, with the code filled in.
    pub verification_uri_complete: Option<String>,
    /// The seconds for which the codes are valid.
    pub expires_in: u32,
    /// The seconds between two requests for the tokens; null is 5.
    pub interval: Option<u32>,
}

/// Asks whether the user has confirmed the code.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DevicePoll {
    /// The `device_code` from the start of the flow.
    #[schema(max_length = 131_072)]
    pub device_code: String,
}

/// The provider's tokens, or why it gives none.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceTokens {
    /// The ID token for `POST /v1/sso/login`.
    pub id_token: Option<String>,
    /// The access token for `POST /v1/sso/login`.
    pub access_token: Option<String>,
    /// A code of RFC 8628. After `authorization_pending` or `slow_down`, ask again.
    pub error: Option<String>,
    /// The provider's words for the error.
    pub error_description: Option<String>,
}

/// Exchanges an ID token for a login of one day.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SsoLogin {
    /// The ID token from the provider.
    #[schema(max_length = 131_072)]
    pub id_token: String,
    /// If the ID token has no groups, the leader asks the provider's `userinfo` endpoint with this token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 131_072)]
    pub access_token: Option<String>,
    /// The new token, made from at least 128 random bits.
    #[schema(value_type = String)]
    pub token: Secret,
}

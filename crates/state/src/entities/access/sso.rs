//! Single sign-on: the identity provider, and the person behind each of its subjects.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_7;
use crate::collections::cow_map::CowMap;
use crate::{Name, NewToken, QueueName, State};

/// The life of a login. A change of a person's groups takes effect at the latest then.
pub const SSO_LOGIN_MS: u64 = 86_400_000;
/// Beyond it, a further login revokes the person's oldest.
pub(crate) const SSO_LOGINS_MAX: usize = 20;
pub const SSO_GROUPS_MAX: usize = 1_000;
/// An issuer, a client id, a subject, or the name of a group or a claim.
pub const SSO_TEXT_BYTES_MAX: usize = 1_024;
pub const SSO_CA_BYTES_MAX: usize = 64 << 10;

/// The OpenID Connect provider that the cluster trusts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsoSettings {
    pub issuer: Arc<str>,
    pub client_id: Arc<str>,
    /// The queues that each group gives.
    pub groups: BTreeMap<String, Vec<QueueName>>,
    pub groups_claim: String,
    /// Separated by blanks.
    pub scope: String,
    /// The CAs of the provider, if the system lacks them.
    pub ca_pem: Option<String>,
    /// Every client can read it.
    #[serde(with = "level_7")]
    pub client_secret: Option<String>,
    /// For a provider whose discovery document has none.
    #[serde(with = "level_7")]
    pub device_endpoint: Option<String>,
}

/// An issuer and its subject. Only both together identify a person.
pub type Identity = (Arc<str>, Arc<str>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Sso {
    pub settings: Option<Arc<SsoSettings>>,
    /// A person has at most one identity.
    pub people: CowMap<Identity, Name>,
}

/// A sign-in whose ID token the leader has verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignIn {
    pub identity: Identity,
    /// The name that a new person gets.
    pub name: Name,
    /// The queues that the person's groups give. Without any, the person's logins are revoked.
    pub queues: Vec<QueueName>,
    pub token: NewToken,
}

/// Append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SsoCommand {
    /// `None` turns single sign-on off.
    Configure(Option<Arc<SsoSettings>>),
    SignIn(SignIn),
    /// Lets an existing person sign in as this subject of the present issuer.
    Link(Name, Arc<str>),
}

/// Why a verified identity gets no login.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignInRefused {
    #[error("the cluster's single sign-on has just changed; try again")]
    OtherIssuer,
    #[error("`{0}` is disabled in this cluster")]
    Disabled(Name),
    #[error(
        "the cluster has a user or an account `{name}` already; if that is you, an admin links the two with \
         `slotkeeper users set {name} --sso-subject {subject}`"
    )]
    NameTaken { name: Name, subject: String },
}

impl State {
    pub fn sso(&self) -> &Sso {
        &self.sso
    }

    /// The person who signs in with this identity, who need not exist yet.
    pub fn person_signing_in(&self, identity: &Identity, new_name: &Name) -> Result<Name, SignInRefused> {
        if self.sso().settings.as_ref().is_none_or(|settings| settings.issuer != identity.0) {
            return Err(SignInRefused::OtherIssuer);
        }

        match self.sso().people.get(identity) {
            Some(name) if self.is_disabled(name) => Err(SignInRefused::Disabled(name.clone())),
            Some(name) => Ok(name.clone()),
            None if self.is_name_taken(new_name) => {
                Err(SignInRefused::NameTaken { name: new_name.clone(), subject: format!("{:?}", identity.1) })
            }
            None => Ok(new_name.clone()),
        }
    }

    /// A person without single sign-on who has one of these names, in any case and with or without a domain.
    pub fn unlinked_namesake(&self, names: &[&str]) -> Option<&Name> {
        let without_domain = |name: &str| name.split('@').next().unwrap_or(name).to_ascii_lowercase();
        let is_namesake = |person: &&Name| {
            names.iter().any(|name| {
                let have_two_domains = name.contains('@') && person.as_str().contains('@');
                name.eq_ignore_ascii_case(person.as_str())
                    || (!have_two_domains && without_domain(name) == without_domain(person.as_str()))
            })
        };
        let is_linked = |person: &Name| self.sso().people.values().any(|linked| linked == person);
        self.people().keys().filter(is_namesake).find(|person| !is_linked(person))
    }

    /// A person's name is also the default Unix account, so another person's account is taken too.
    fn is_name_taken(&self, name: &Name) -> bool {
        self.people().contains_key(name)
            || self.people().values().any(|person| person.unix_user.as_ref() == Some(name))
    }
}

impl SsoSettings {
    /// The existing queues that these groups give. Keycloak can put a slash before the name of a group.
    pub fn queues_of(&self, groups: &[String], state: &State) -> Vec<QueueName> {
        let is_member = |wanted: &str| {
            groups.iter().any(|group| group.trim_start_matches('/') == wanted.trim_start_matches('/'))
        };

        let mut queues = Vec::new();
        for (_, given) in self.groups.iter().filter(|(group, _)| is_member(group)) {
            for queue in given {
                if state.queues().contains_key(queue) && !queues.contains(queue) {
                    queues.push(queue.clone());
                }
            }
        }
        queues
    }
}

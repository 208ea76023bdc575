//! `slotkeeper sso`: the settings of single sign-on.

use std::collections::BTreeMap;
use std::path::PathBuf;

use slotkeeper_api::access::sso::{self, SsoSettings};
use slotkeeper_api::ids::QueueName;
use slotkeeper_base::tls::Authorities;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Details;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Sso {
    /// Turn single sign-on on, or replace all its settings
    Set(Box<Set>),
    /// Show the settings, and the fingerprint that users must confirm
    Get,
    /// Turn single sign-on off; existing logins work until they expire
    Remove,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    /// The provider's URL, for example `https://id.example.org/realms/staff`
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// The id of a public client that may use the device flow
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// The client's secret, for a provider that requires one in the device flow; it stays on the servers
    #[arg(long, value_name = "SECRET")]
    client_secret: Option<String>,
    /// The URL at which the device flow starts [default: the one that the provider lists]
    #[arg(long, value_name = "URL")]
    device_endpoint: Option<String>,
    /// Give the members of a group these queues, for example `research=gpu,cpu`; may be repeated
    #[arg(long = "group", value_name = "GROUP=QUEUE,...", required = true, value_parser = group)]
    groups: Vec<(String, Vec<QueueName>)>,
    /// The claim of the ID token or of `userinfo` that lists the groups
    #[arg(long, value_name = "CLAIM", default_value_t = sso::groups_claim())]
    groups_claim: String,
    /// The scopes to request, separated by spaces
    #[arg(long, value_name = "SCOPES", default_value_t = sso::scope())]
    scope: String,
    /// The provider's CAs, as PEM [default: the system's]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("write a group and its queues as in `research=gpu,cpu`")]
struct InvalidGroup;

/// The name of a group can have `=`, as in LDAP.
fn group(text: &str) -> Result<(String, Vec<QueueName>), InvalidGroup> {
    let (group, queues) = text.rsplit_once('=').ok_or(InvalidGroup)?;
    let queues = queues.split(',').map(|queue| QueueName::new(queue.trim()).map_err(|_| InvalidGroup));
    Ok((group.trim().to_owned(), queues.collect::<Result<_, _>>()?))
}

impl Set {
    fn settings(&self) -> Result<SsoSettings, Failure> {
        let authorities = self.ca_file.as_deref().map(Authorities::from_file).transpose();
        let authorities = authorities.map_err(|error| Failure::usage(error.to_string()))?;

        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (group, queues) in &self.groups {
            groups.entry(group.clone()).or_default().extend_from_slice(queues);
        }

        Ok(SsoSettings {
            issuer: self.issuer.trim().to_owned(),
            client_id: self.client_id.trim().to_owned(),
            groups,
            groups_claim: self.groups_claim.clone(),
            scope: self.scope.clone(),
            ca_pem: authorities.map(|authorities| authorities.pem().to_owned()),
            client_secret: self.client_secret.as_deref().map(|secret| secret.trim().to_owned()),
            device_endpoint: self.device_endpoint.as_deref().map(|url| url.trim().to_owned()),
        })
    }
}

pub(crate) async fn run(verb: &Sso, context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    match verb {
        Sso::Set(set) => {
            let new = set.settings()?;
            let earlier = client.sso().await?.settings;
            printer.data(&client.set_sso(&new).await?, described);
            if earlier
                .is_some_and(|earlier| earlier.issuer == new.issuer && earlier.client_id != new.client_id)
            {
                printer.talk(
                    "warning: Entra ID and some other providers give a user another subject for each client; an \
                     admin must then link each user again with `users set --sso-subject`",
                );
            }
        }
        Sso::Get => printer.data(&client.sso().await?, described),
        Sso::Remove => {
            context.confirm("Turn single sign-on off?")?;
            printer.done(
                &client.remove_sso().await?,
                "single sign-on is off; existing logins work until they expire",
            );
        }
    }
    Ok(())
}

fn described(sso: &sso::Sso) -> String {
    let Some(settings) = &sso.settings else { return "single sign-on is off\n".to_owned() };
    let mut details = Details::default()
        .with("issuer", &settings.issuer)
        .with("client id", &settings.client_id)
        .with_some("client secret", settings.client_secret.as_ref().map(|_| "set"))
        .with_some("device endpoint", settings.device_endpoint.as_ref())
        .with("scope", &settings.scope)
        .with("groups claim", &settings.groups_claim);

    for (group, queues) in &settings.groups {
        let queues: Vec<_> = queues.iter().map(QueueName::as_str).collect();
        details = details.with("group", format!("{group}={}", queues.join(",")));
    }
    details.with_some("cluster's CA", sso.ca_fingerprint.as_ref()).render()
}

//! `slotkeeper login --sso`: exchanges an ID token for a login, and stores it as a context.

use slotkeeper_api::access::invitations::InvitationAccepted;
use slotkeeper_api::access::sso::SsoLogin;
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::files::write_private;
use slotkeeper_base::tls::{Authorities, sent_ca_fingerprint};
use slotkeeper_client::Credentials;
use slotkeeper_client::access::contexts::Contexts;
use slotkeeper_client::access::saved::SavedCluster;

use super::login::{contexts, default_names, report_login};
use super::{device_flow, named_addresses, unwritable};
use crate::context::{Context, client_of};
use crate::exit::Exit;
use crate::failure::Failure;

/// The file in a context that names its user, if single sign-on has made it. A later login replaces its
/// token.
const SSO_USER_FILE: &str = "sso";

/// Where the cluster is, and whom to trust there.
struct Target {
    servers: Vec<String>,
    authorities: Authorities,
}

pub(super) async fn run(name: Option<&str>, context: &Context) -> Result<(), Failure> {
    let all = contexts()?;
    if let Some(name) = name.filter(|name| all.named(name).exists() && sso_user(&all.named(name)).is_none()) {
        let hint = format!("choose another name, or run `slotkeeper logout {name}`");
        return Err(Failure::new(Exit::Refused, format!("the context `{name}` exists")).with_hint(hint));
    }

    let target = target(&all, name, context).await?;
    let credentials = Credentials::default().with_authorities(target.authorities.clone());
    let addresses = target.servers.iter().map(|server| credentials.with_scheme(server)).collect();
    let client = client_of(addresses, context.deadline, credentials)?;

    let provider = client.sso_provider().await?;
    let device_flow::Tokens { id_token, access_token } =
        device_flow::tokens(&provider, &client, context).await?;
    let token = Secret::generate();
    let accepted = client.sso_login(&SsoLogin { id_token, access_token, token: token.clone() }).await;
    let mut accepted = accepted.map_err(device_flow::without_hint)?;
    // A proxy with TLS of its own has another CA than the servers.
    if !target.authorities.pem().is_empty() {
        target.authorities.pem().clone_into(&mut accepted.ca_pem);
    }

    let name = name.map_or_else(|| context_for(&all, &accepted), str::to_owned);
    save(&all.named(&name), &target, &accepted, &token)
        .and_then(|()| all.choose(&name))
        .map_err(unwritable)?;
    report_login(&all, name, &accepted, context);
    Ok(())
}

/// The named servers, or else those of an existing context.
async fn target(all: &Contexts, name: Option<&str>, context: &Context) -> Result<Target, Failure> {
    if context.named_servers.is_empty() {
        let saved = name.map(str::to_owned).or_else(|| all.current_name()).map(|name| all.named(&name));
        let saved = saved.filter(SavedCluster::exists).ok_or_else(|| {
            Failure::usage("the first login needs the cluster's address")
                .with_hint("run `slotkeeper --servers HOST:PORT login --sso`")
        })?;
        let authorities =
            Authorities::from_file(&saved.ca_file()).map_err(|error| Failure::usage(error.to_string()))?;
        return Ok(Target {
            servers: saved.servers().map_err(|error| Failure::usage(error.to_string()))?,
            authorities,
        });
    }

    let servers = named_addresses(context)?;
    let authorities = match context.client.credentials().authorities() {
        Some(given) => given.clone(),
        None => confirmed_ca(all, &servers, context).await?,
    };
    Ok(Target { servers, authorities })
}

/// As SSH does with a host key, it asks the user about a CA that no context has yet.
async fn confirmed_ca(all: &Contexts, servers: &[String], context: &Context) -> Result<Authorities, Failure> {
    let fingerprint = sent_ca(servers, context).await?;
    let mut known =
        all.names().into_iter().filter_map(|name| Authorities::from_file(&all.named(&name).ca_file()).ok());

    if !known.any(|authorities| authorities.has_fingerprint(fingerprint)) {
        context.printer.talk(&format!("The cluster's CA has the fingerprint {}.", hex::encode(fingerprint)));
        context.confirm("Is that the fingerprint which your operator has given you?")?;
    }
    Ok(Authorities::pinned(fingerprint))
}

async fn sent_ca(servers: &[String], context: &Context) -> Result<[u8; 32], Failure> {
    let mut cause = String::new();
    for server in servers {
        match tokio::time::timeout(context.deadline, sent_ca_fingerprint(server)).await {
            Ok(Ok(Some(fingerprint))) => return Ok(fingerprint),
            Ok(Ok(None)) => {
                return Err(Failure::new(
                    Exit::Refused,
                    format!("{server} has no TLS, or does not send its CA"),
                )
                .with_hint("single sign-on needs TLS; `--tls-ca FILE` names the CA"));
            }
            Ok(Err(error)) => cause = format!("{server}: {error}"),
            Err(_) => cause = format!("{server}: no answer"),
        }
    }
    Err(Failure::new(Exit::Unavailable, format!("no server can be reached; {cause}")))
}

fn sso_user(saved: &SavedCluster) -> Option<String> {
    std::fs::read_to_string(saved.0.join(SSO_USER_FILE)).ok()
}

/// The context of this user's earlier login to this cluster, or else a free name.
fn context_for(all: &Contexts, accepted: &InvitationAccepted) -> String {
    let is_earlier_login = |name: &String| {
        let saved = all.named(name);
        sso_user(&saved).is_some_and(|user| user == accepted.details.name.as_str())
            && std::fs::read_to_string(saved.ca_file()).is_ok_and(|pem| pem == accepted.ca_pem)
    };
    let earlier = all.current_name().into_iter().chain(all.names()).find(is_earlier_login);

    let cluster = blake3::hash(accepted.ca_pem.as_bytes());
    let mut names = default_names(accepted, cluster.as_bytes());
    earlier.or_else(|| names.find(|name| !all.named(name).exists())).unwrap_or_default()
}

fn save(
    saved: &SavedCluster,
    target: &Target,
    accepted: &InvitationAccepted,
    token: &Secret,
) -> std::io::Result<()> {
    // Any other address is a tunnel or a load balancer, which the context keeps.
    let names_member = target.servers.iter().any(|server| accepted.servers.contains(server));
    saved.set_servers(&target.servers, !names_member)?;
    write_private(&saved.0.join(SSO_USER_FILE), accepted.details.name.as_str())?;
    saved.save(accepted, token)
}

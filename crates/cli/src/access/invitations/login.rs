//! `slotkeeper login`, `logout` and `contexts`.

use std::io::{BufRead as _, IsTerminal as _};
use std::path::PathBuf;

use serde::Serialize;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::invitations::{
    AcceptInvitation, InvitationAccepted, InvitationKind, InvitationLine, LineError,
};
use slotkeeper_api::access::tokens::Role;
use slotkeeper_client::Client;
use slotkeeper_client::Credentials;
use slotkeeper_client::access::contexts::{Contexts, context_name};
use slotkeeper_client::access::saved::stored_secret;
use slotkeeper_server::{given_invitation, text_file};
use utoipa::ToSchema;

use super::{not_accepted, unwritable};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Table;

/// Log in with an invitation or with single sign-on, and store the cluster as the current context
///
/// With an invitation and `--servers`, the context keeps that address: a tunnel or a load balancer.
#[derive(Debug, clap::Args)]
pub(crate) struct Login {
    /// Sign in at the cluster's identity provider, for one day; the first login needs `--servers`
    #[arg(long)]
    sso: bool,
    /// File with the invitation [default: the text of SLOTKEEPER_INVITE, or else standard input]
    #[arg(long, env = "SLOTKEEPER_INVITE_FILE", value_name = "FILE")]
    invite_file: Option<PathBuf>,
    /// Name of the context [default: the user, and the start of the CA's fingerprint]
    #[arg(long, value_parser = context_name)]
    name: Option<String>,
    /// Other users can read a command line, so an invitation in it is refused.
    #[arg(hide = true)]
    misplaced: Option<String>,
}

/// Revoke the token of a context, and remove the context
#[derive(Debug, clap::Args)]
pub(crate) struct Logout {
    /// The context [default: the current one]
    #[arg(value_parser = context_name)]
    name: Option<String>,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ContextsVerb {
    /// List the clusters that you have logged in to
    List,
    /// Give the current context other addresses, as after a restore; it keeps its CA and token
    SetServers {
        /// The addresses
        #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = super::secured_address)]
        addresses: Vec<String>,
        /// Keep them, for a tunnel or a load balancer [default: follow the cluster's members]
        #[arg(long)]
        fixed: bool,
    },
    /// Make a context the current one; SLOTKEEPER_CONTEXT does so for one command
    Use {
        /// The context
        #[arg(value_parser = context_name)]
        name: String,
    },
}

#[derive(Serialize, ToSchema)]
struct Listed {
    name: String,
    current: bool,
    servers: Vec<String>,
}

pub(super) fn contexts() -> Result<Contexts, Failure> {
    Contexts::of_user().ok_or_else(|| Failure::usage("contexts need HOME or XDG_CONFIG_HOME"))
}

fn listed(all: &Contexts, name: String) -> Listed {
    let servers = all.named(&name).servers().unwrap_or_default();
    Listed { current: all.current_name().as_ref() == Some(&name), name, servers }
}

fn current_name(all: &Contexts) -> Result<String, Failure> {
    let name = all.current_name().and_then(|name| context_name(&name).ok());
    name.ok_or_else(|| Failure::new(Exit::Refused, "there is no current context"))
}

fn check_exists(all: &Contexts, name: &str) -> Result<(), Failure> {
    let unknown = || Failure::new(Exit::Refused, format!("there is no context `{name}`"));
    all.named(name)
        .exists()
        .then_some(())
        .ok_or_else(|| unknown().with_hint("`slotkeeper contexts list` shows them"))
}

fn from_input(context: &Context) -> Result<InvitationLine, String> {
    let parse = |text: &str| InvitationLine::parse(text, InvitationKind::User);
    if !std::io::stdin().is_terminal() {
        return parse(&text_file::read_from(std::io::stdin())?).map_err(|error| error.to_string());
    }
    context.printer.ask("Paste the invitation: ");
    let mut text = String::new();
    // A mail program may have wrapped it.
    for line in std::io::stdin().lock().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        text.push_str(&line);
        if parse(&text) != Err(LineError::CutOff) {
            break;
        }
        context.printer.ask("The rest of it, or an empty line: ");
    }
    parse(&text).map_err(|error| error.to_string())
}

fn warn_if_hidden(name: &str, context: &Context) {
    for variable in ["SLOTKEEPER_SERVERS", "SLOTKEEPER_CONTEXT", "SLOTKEEPER_TOKEN", "SLOTKEEPER_TOKEN_FILE"]
    {
        if std::env::var(variable).is_ok_and(|value| !value.trim().is_empty() && value != name) {
            context.printer.talk(&format!("warning: {variable} is set, and overrides this context"));
        }
    }
}

pub(crate) async fn login(verb: &Login, context: &Context) -> Result<(), Failure> {
    if verb.misplaced.is_some() {
        return Err(Failure::usage("`login` takes no argument, because other users can read a command line")
            .with_hint("run `slotkeeper login`, and paste the invitation"));
    }
    if verb.sso {
        return super::sso_login::run(verb.name.as_deref(), context).await;
    }

    let file = verb.invite_file.as_deref();
    let given = given_invitation(file, InvitationKind::User)
        .filter(|_| file.is_none_or(|file| file.as_os_str() != "-"));
    let mut line = given.unwrap_or_else(|| from_input(context)).map_err(Failure::usage)?;
    // The variable may be left from another cluster, so it only gives a warning.
    let is_variable =
        std::env::var("SLOTKEEPER_SERVERS").is_ok_and(|value| value == context.named_servers.join(","));
    let is_fixed = !context.named_servers.is_empty() && !is_variable;
    if is_fixed {
        line.servers = super::named_addresses(context)?;
    }

    let all = contexts()?;
    if let Some(name) = verb.name.as_ref().filter(|name| all.named(name).exists()) {
        let hint = format!("choose another name, or run `slotkeeper logout {name}`");
        return Err(Failure::new(Exit::Refused, format!("the context `{name}` exists")).with_hint(hint));
    }
    let pending = all.0.join(format!("pending-{}", line.secret.token_id()));
    let token = stored_secret(&pending).map_err(unwritable)?;
    let accepted =
        Client::accept_invitation(&line, &AcceptInvitation::new(&line, token.clone()), context.deadline)
            .await;
    let accepted = accepted.map_err(|error| not_accepted(error, Exit::Refused)).inspect_err(|failure| {
        if failure.exit == Exit::Refused {
            let _ = std::fs::remove_file(&pending);
        }
    })?;

    // A second token of the same person may have fewer rights than the first.
    let free = || default_names(&accepted, &line.fingerprint).find(|name| !all.named(name).exists());
    let name = verb.name.clone().or_else(free).unwrap_or_default();
    all.named(&name).set_servers(&line.servers, is_fixed).map_err(unwritable)?;
    all.named(&name).save(&accepted, &token).and_then(|()| all.choose(&name)).map_err(unwritable)?;
    std::fs::remove_file(&pending).map_err(unwritable)?;
    report_login(&all, name, &accepted, context);
    Ok(())
}

/// `alice-1a2b3c4d`, `alice-1a2b3c4d-2` and so on, without an end.
pub(super) fn default_names(
    accepted: &InvitationAccepted,
    fingerprint: &[u8; 32],
) -> impl Iterator<Item = String> + use<> {
    let person = &accepted.details.name;
    let cluster = hex::encode(&fingerprint[..4]);
    let first = context_name(&format!("{person}-{cluster}").replace('@', "-")).unwrap_or(cluster);
    std::iter::once(first.clone()).chain((2..).map(move |number| format!("{first}-{number}")))
}

pub(super) fn report_login(all: &Contexts, name: String, accepted: &InvitationAccepted, context: &Context) {
    let details = &accepted.details;
    let until = details.expires_at.map(|date| format!(" until {date}")).unwrap_or_default();
    let sentence = format!(
        "logged in as `{}` ({}){until}; the context is `{name}`",
        details.name,
        details.role.as_str()
    );
    warn_if_hidden(&name, context);
    context.printer.done(&listed(all, name), &sentence);
}

pub(crate) async fn logout(verb: &Logout, context: &Context) -> Result<(), Failure> {
    let all = contexts()?;
    let name = verb.name.clone().map_or_else(|| current_name(&all), Ok)?;
    check_exists(&all, &name)?;
    match context.of_saved(all.named(&name), Credentials::default()) {
        Ok(own) => revoke(&own).await?,
        Err(failure) => {
            context.printer.talk(&format!("warning: the token is not revoked: {}", failure.message))
        }
    }
    let removed = listed(&all, name.clone());
    all.remove(&name).map_err(unwritable)?;
    context.printer.done(&removed, &format!("the context `{name}` is removed"));
    if all.current_name().is_none() && !all.names().is_empty() {
        context.printer.talk("no context is current now; `slotkeeper contexts use NAME` chooses one");
    }
    Ok(())
}

/// A cluster that is gone must not keep its context from being removed.
async fn revoke(context: &Context) -> Result<(), Failure> {
    let own = context.client.whoami().await;
    if own.as_ref().is_ok_and(|own| own.role == Role::Admin) {
        context.confirm("This revokes an admin's token, which may be the last one. Log out?")?;
    }
    let revoked = match own {
        Ok(_) => context.client.revoke_own_token().await.map(drop),
        Err(error) => Err(error),
    };
    if let Some(error) = revoked.err().filter(|error| error.code() != Some(ProblemCode::Unauthenticated)) {
        let id = context.client.credentials().token().map(|token| token.token_id()).unwrap_or_default();
        context
            .printer
            .talk(&format!("warning: token {id} is not revoked, so ask an admin to do that: {error}"));
    }
    Ok(())
}

pub(crate) fn run(verb: &ContextsVerb, context: &Context) -> Result<(), Failure> {
    let all = contexts()?;
    match verb {
        ContextsVerb::List => {
            let items: Vec<_> = all.names().into_iter().map(|name| listed(&all, name)).collect();
            context.printer.list(&items, |items| {
                let mut table = Table::new(&["CONTEXT", "CURRENT", "SERVERS"]);
                for Listed { name, current, servers } in items {
                    table.row([name.as_str(), if *current { "yes" } else { "" }, &servers.join(",")]);
                }
                table.render()
            });
        }
        ContextsVerb::SetServers { addresses, fixed } => {
            let name = current_name(&all)?;
            check_exists(&all, &name)?;
            all.named(&name).set_servers(addresses, *fixed).map_err(unwritable)?;
            context.printer.done(
                &listed(&all, name.clone()),
                &format!("the context `{name}` uses {}", addresses.join(",")),
            );
        }
        ContextsVerb::Use { name } => {
            check_exists(&all, name)?;
            all.choose(name).map_err(unwritable)?;
            warn_if_hidden(name, context);
            context.printer.done(&listed(&all, name.clone()), &format!("the context is `{name}`"));
        }
    }
    Ok(())
}

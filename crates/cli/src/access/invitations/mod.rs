//! `slotkeeper invite` and `invitations`. `login` and `worker` accept what they make.

mod device_flow;
pub(crate) mod login;
mod sso_login;
pub(crate) mod worker;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::invitations::{
    CreateInvitation, InvitationDetails, InvitationKind, InvitationLine,
};
use slotkeeper_api::access::tokens::Role;
use slotkeeper_api::capacity::queues::QueueSpec;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::units::DurationText;
use slotkeeper_client::{ClientError, ConnectError};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Table;

/// Print an invitation: one line with which a machine or a person joins
#[derive(Debug, clap::Args)]
pub(crate) struct Invite {
    #[command(subcommand)]
    invitee: Invitee,
    /// How long the invitation is valid [default: 24h]
    #[arg(long, global = true, value_name = "DURATION", value_parser = DurationText::parse)]
    ttl: Option<DurationText>,
}

#[derive(Debug, clap::Subcommand)]
enum Invitee {
    /// For any number of `slotkeeper server`; it gives all rights in the cluster
    Server,
    /// For any number of `slotkeeper agent`
    #[command(alias = "agent")]
    Worker,
    /// For one `slotkeeper login`
    User {
        /// The owner of the person's jobs; with `as_owner`, also the Unix user
        #[arg(value_parser = Name::of_person)]
        name: Name,
        /// A queue, with the queues below it; repeatable. The user keeps all other queues; a missing queue is created
        #[arg(long = "queue", value_name = "QUEUE", value_delimiter = ',', required_unless_present = "role")]
        queues: Vec<QueueName>,
        /// viewer, tenant, operator or admin [default: tenant]
        #[arg(long, value_parser = super::tokens::role)]
        role: Option<Role>,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Invitations {
    /// List invitations, without their secrets
    List,
    /// Revoke an invitation; those who have joined with it stay
    Revoke {
        /// The invitation's id, or at least four digits of its start
        #[arg(value_name = "INVITATION_ID")]
        id: String,
    },
}

pub(crate) async fn invite(verb: &Invite, context: &Context) -> Result<(), Failure> {
    let (kind, user, role, queues) = match &verb.invitee {
        Invitee::Server => (InvitationKind::Server, None, None, Vec::new()),
        Invitee::Worker => (InvitationKind::Worker, None, None, Vec::new()),
        Invitee::User { name, queues, role } => {
            (InvitationKind::User, Some(name.clone()), *role, queues.clone())
        }
    };

    let request = CreateInvitation {
        kind,
        user,
        role,
        queues,
        ttl: verb.ttl,
        secret: Some(InvitationLine::new_secret()),
    };
    let created = context.client.invite(&request).await?;
    for queue in &request.queues {
        match context.client.queue(queue.as_str()).await {
            Err(error) if error.code() == Some(ProblemCode::UnknownQueue) => {
                let client = context.client_of(context.servers.clone())?;
                client.replace_queue(queue.as_str(), &QueueSpec::default(), false).await?;
                context.printer.talk(&format!("queue `{queue}` is created, without limits"));
            }
            found => drop(found?),
        }
    }
    context.printer.data(&created, |created| format!("{}\n", created.invitation));
    let InvitationDetails { invitation_id, expires_at, .. } = &created.details;
    let uses = if kind == InvitationKind::User { "once" } else { "for any number of machines" };
    context
        .printer
        .talk(&format!("invitation {invitation_id} works {uses}, until {expires_at}; keep it secret"));
    Ok(())
}

pub(crate) async fn run(verb: &Invitations, context: &Context) -> Result<(), Failure> {
    let mut all = context.client.all_invitations().await?;
    all.sort_by_key(|invitation| invitation.created_at.unix_ms);
    match verb {
        Invitations::List => context.printer.list(&all, table),
        Invitations::Revoke { id } => {
            let id = id_of(id, &all)?;
            let revoked = context.client.revoke_invitation(&id).await?;
            context.printer.done(&revoked, &format!("invitation {id} is revoked"));
            if let (Some(name), false) = (&revoked.name, revoked.queues.is_empty()) {
                context.printer.talk(&format!(
                    "`{name}` keeps its queues; `slotkeeper users set {name} --queue QUEUE` changes them"
                ));
            }
        }
    }
    Ok(())
}

/// `given` may also be the whole line, so no error repeats it.
fn id_of(given: &str, all: &[InvitationDetails]) -> Result<String, Failure> {
    let kinds = [InvitationKind::Server, InvitationKind::Worker, InvitationKind::User];
    let line = kinds.into_iter().find_map(|kind| InvitationLine::parse(given, kind).ok());
    let start = line.map_or_else(|| given.trim().to_ascii_lowercase(), |line| line.secret.token_id());
    let mut ids =
        all.iter().map(|known| &known.invitation_id).filter(|id| start.len() >= 4 && id.starts_with(&start));
    let only = ids.next().filter(|_| ids.next().is_none()).cloned();
    only.ok_or_else(|| {
        Failure::new(Exit::Refused, "that is not the start of exactly one invitation's id")
            .with_hint("`slotkeeper invitations list` shows the ids; give at least four digits")
    })
}

fn table(invitations: &[InvitationDetails]) -> String {
    let mut table =
        Table::new(&["INVITATION ID", "KIND", "NAME", "ROLE", "QUEUES", "STATUS", "USES", "EXPIRES"]);
    for own in invitations {
        table.row([
            own.invitation_id.clone(),
            own.kind.clone(),
            own.name.clone().unwrap_or_default(),
            own.role.map(Role::as_str).unwrap_or_default().to_owned(),
            own.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(","),
            own.status.clone(),
            own.uses.to_string(),
            own.expires_at.to_string(),
        ]);
    }
    table.render()
}

/// Why an invitation gave nothing. `refused` is the exit status of a refusal.
fn not_accepted(error: ConnectError, refused: Exit) -> Failure {
    match error {
        ConnectError::Cluster(ClientError::Refused(problem))
            if problem.code == ProblemCode::Unauthenticated =>
        {
            Failure::new(refused, problem.detail)
                .with_hint("an admin makes a new one with `slotkeeper invite`")
        }
        ConnectError::Cluster(ClientError::Refused(problem)) => Failure::new(refused, problem.detail),
        ConnectError::Cluster(error) => Failure::from(error).with_hint(
            "the servers that the invitation names must be running, and this machine's clock must be right; \
             `--servers` names a tunnel or a load balancer, whose host the servers need as `--tls-name`",
        ),
        other => Failure::usage(other.to_string()),
    }
}

fn unwritable(error: std::io::Error) -> Failure {
    Failure::new(Exit::Unavailable, error.to_string())
}

/// An address as a context stores it.
fn secured_address(text: &str) -> Result<String, &'static str> {
    let address = text.trim().trim_start_matches("https://").trim_end_matches('/');
    let has_port =
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    let is_valid = has_port && !address.contains(['/', ' ']);
    is_valid
        .then(|| address.to_owned())
        .ok_or("a server of a cluster with invitations is HOST:PORT or https://HOST:PORT")
}

fn named_addresses(context: &Context) -> Result<Vec<String>, Failure> {
    context.named_servers.iter().map(|server| secured_address(server).map_err(Failure::usage)).collect()
}

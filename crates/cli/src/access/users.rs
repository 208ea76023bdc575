//! `slotkeeper users`: lists, changes and disables people.

use slotkeeper_api::access::users::{PatchUser, User, UserDetails};
use slotkeeper_api::ids::{Name, QueueName};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// The person
    #[arg(value_parser = Name::of_person)]
    name: Name,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Users {
    /// List people
    List,
    /// Show a user, with the tokens, jobs, schedules and applications of that user
    Get(Named),
    /// Change the queues, the Unix account or the single sign-on identity of a user
    Set {
        #[command(flatten)]
        person: Named,
        /// All queues of the user, the default one first; repeatable. Logins get them, and other tokens lose all other queues
        #[arg(
            long = "queue",
            value_name = "QUEUE",
            value_delimiter = ',',
            required_unless_present_any = ["unix_user", "sso_subject"]
        )]
        queues: Option<Vec<QueueName>>,
        /// The account under which a launcher with `as_owner` runs the user's work
        #[arg(long, value_name = "USER", value_parser = Name::of_person)]
        unix_user: Option<Name>,
        /// Let the user sign in as this subject of the identity provider, which a refused `login --sso` names
        #[arg(long, value_name = "SUBJECT", conflicts_with_all = ["queues", "unix_user"])]
        sso_subject: Option<String>,
    },
    /// Revoke a user's tokens and invitations, close the user's streams, and pause the user's schedules
    Disable {
        #[command(flatten)]
        person: Named,
        /// Also cancel the user's batches, and stop the user's other jobs and applications
        #[arg(long)]
        cancel_jobs: bool,
    },
    /// Let a disabled user be invited or sign in again
    Enable(Named),
}

pub(crate) async fn run(verb: &Users, context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    let mut patch = PatchUser::default();
    let Named { name } = match verb {
        Users::List => {
            printer.list(&client.all_users().await?, table);
            return Ok(());
        }
        Users::Get(person) => {
            printer.data(&client.user(person.name.as_str()).await?, described);
            return Ok(());
        }
        Users::Set { person, queues, unix_user, sso_subject } => {
            patch.sso_subject.clone_from(sso_subject);
            patch.queues.clone_from(queues);
            patch.unix_user.clone_from(unix_user);
            person
        }
        Users::Disable { person, cancel_jobs } => {
            context.confirm(&format!(
                "Revoke all tokens of `{}`? The user's Flink applications cannot run without them.",
                person.name
            ))?;
            patch.disabled = Some(true);
            patch.cancel_jobs = *cancel_jobs;
            person
        }
        Users::Enable(person) => {
            patch.disabled = Some(false);
            person
        }
    };

    let changed = client.patch_user(name.as_str(), &patch).await?;
    printer.data(&changed, described);
    match patch.disabled {
        Some(true) if changed.jobs_active == 0 => {}
        Some(true) if patch.cancel_jobs => printer.talk("these jobs are cancelled"),
        Some(true) => printer.talk(&format!(
            "these jobs go on, without tokens; `slotkeeper users disable {name} --cancel-jobs` cancels them"
        )),
        Some(false) if changed.tokens.is_empty() => {
            printer.talk("the user needs a new invitation from `slotkeeper invite user`, or `login --sso`")
        }
        _ => {}
    }
    Ok(())
}

/// For the revocation of one of a user's tokens.
pub(super) async fn warn_of_remaining_access(name: &str, context: &Context) {
    let remaining = match context.client.user(name).await {
        Ok(user) => acting_for(&user),
        Err(error) => format!("any other tokens and jobs, which cannot be listed: {error}\n"),
    };
    if !remaining.is_empty() {
        context.printer.talk(&format!(
            "warning: these still act for `{name}`, until `slotkeeper users disable {name}`:"
        ));
        remaining.lines().for_each(|line| context.printer.talk(&format!("  {line}")));
    }
}

fn line(what: &str, items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("{what}: {}\n", items.join(", ")) }
}

fn acting_for(user: &UserDetails) -> String {
    [
        line("tokens", &user.tokens),
        line("invitations", &user.invitations),
        line(&format!("jobs ({})", user.jobs_active), &user.jobs),
        line("schedules", &user.schedules),
        line("Flink applications", &user.applications),
    ]
    .concat()
}

fn described(user: &UserDetails) -> String {
    let subject = Vec::from_iter(user.sso_subject.as_deref().map(slotkeeper_base::terminal::printable));
    let record = table(std::slice::from_ref(&user.user));
    [record, line("single sign-on subject", &subject), acting_for(user), line("elections", &user.elections)]
        .concat()
}

fn table(users: &[User]) -> String {
    let mut table = Table::new(&["NAME", "STATE", "QUEUES", "UNIX USER"]);
    for user in users {
        table.row([
            user.name.as_str(),
            if user.disabled { "disabled" } else { "enabled" },
            &user.queues.join(","),
            &user.unix_user,
        ]);
    }
    table.render()
}

//! `slotkeeper tokens`: creates, lists and revokes tokens.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::tokens::{CreateToken, Role, Secret, TokenCreated, TokenDetails};
use slotkeeper_api::ids::{Name, QueueName, TaskManagerId};
use slotkeeper_api::units::DurationText;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Tokens {
    /// Create the first admin token and print it; it works once
    Bootstrap,
    /// Create a token and print it; it cannot be shown again
    Create {
        /// Its name in the audit log
        #[arg(value_parser = Name::new)]
        name: Name,
        /// viewer, tenant, worker, operator or admin
        #[arg(long, value_parser = role)]
        role: Role,
        /// For a tenant: a queue, with the queues below it; repeatable
        #[arg(long = "queue", alias = "queues", value_name = "QUEUE", value_delimiter = ',')]
        queues: Vec<QueueName>,
        /// For a worker: its TaskManager
        #[arg(long, alias = "task-manager-id", value_name = "TASK_MANAGER")]
        task_manager: Option<TaskManagerId>,
        /// Lifetime of the token [default: until it is revoked]
        #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
        ttl: Option<DurationText>,
        /// Requests per second on each server [default: no limit]
        #[arg(long, value_name = "COUNT")]
        rate_limit: Option<u32>,
        /// The person who owns its jobs; a launcher with `as_owner` runs them as this Unix user
        #[arg(long, value_name = "NAME", value_parser = Name::of_person)]
        user: Option<Name>,
    },
    /// List tokens, without their texts
    List,
    /// Revoke a token, and close its open streams
    #[command(alias = "delete")]
    Revoke {
        /// The token's id, or at least four digits of its start
        #[arg(value_name = "TOKEN_ID")]
        id: String,
    },
    /// Show the token in use
    Whoami,
}

pub(crate) fn role(text: &str) -> Result<Role, &'static str> {
    let known = Role::ALL.into_iter().find(|role| role.as_str().eq_ignore_ascii_case(text));
    known.ok_or("a role is viewer, tenant, worker, operator or admin")
}

pub(crate) async fn run(verb: &Tokens, context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    let print = |created: TokenCreated| {
        printer.data(&created, |created| format!("{}\n", created.token.expose()));
        printer.talk(&format!("token {} is created; it cannot be shown again", created.details.token_id));
    };
    // The text differs in each run, so an earlier run's key does not fit.
    let failed = |error| Failure {
        hint: Some("`slotkeeper tokens list` shows whether it was created".to_owned()),
        ..Failure::from(error)
    };
    match verb {
        Tokens::Bootstrap => print(client.bootstrap_token().await?),
        Tokens::Create { name, role, queues, task_manager, ttl, rate_limit, user } => {
            let (queues, task_manager_id) = (queues.clone(), task_manager.clone());

            let mut request = CreateToken::new(name.clone(), *role);
            request.queues = queues;
            request.task_manager_id = task_manager_id;
            request.ttl = *ttl;
            request.rate_limit = *rate_limit;
            request.user = user.clone();
            print(
                client
                    .create_token(&request)
                    .await
                    .map_err(|error| if error.code().is_some() { error.into() } else { failed(error) })?,
            );
            warn_of_unknown_queues(&request.queues, context).await;
        }
        Tokens::List => printer.list(&client.all_tokens().await?, table),
        Tokens::Revoke { id } => {
            // A token that is given in the place of its id must not go into a URL.
            let id = id.parse::<Secret>().map_or_else(|_| id.clone(), |secret| secret.token_id());
            let id = crate::prefix::token(&id, context).await?;
            context.confirm(&format!("Revoke token {id}?"))?;
            let known = client.all_tokens().await?.into_iter().find(|token| token.token_id == id);
            printer.done(&client.revoke_token(&id).await?, &format!("token {id} is revoked"));
            if let Some(user) = known.and_then(|token| token.user) {
                super::users::warn_of_remaining_access(&user, context).await;
            }
        }
        Tokens::Whoami => printer.data(&client.whoami().await?, |token| table(std::slice::from_ref(token))),
    }
    Ok(())
}

/// A token for an unknown queue is allowed, because the queue may come later.
async fn warn_of_unknown_queues(queues: &[QueueName], context: &Context) {
    for queue in queues {
        let found = context.client.queue(queue.as_str()).await;
        if found.is_err_and(|error| error.code() == Some(ProblemCode::UnknownQueue)) {
            context
                .printer
                .talk(&format!("warning: there is no queue `{queue}`, so the token cannot use it yet"));
        }
    }
}

fn table(tokens: &[TokenDetails]) -> String {
    let mut header = vec!["TOKEN ID", "NAME", "ROLE", "SCOPE", "RATE LIMIT", "EXPIRES"];
    header.extend(tokens.iter().any(|token| token.user.is_some()).then_some("USER"));
    let mut table = Table::new(&header);
    for token in tokens {
        let scope = token
            .queues
            .iter()
            .map(QueueName::as_str)
            .chain(token.task_manager_id.iter().map(TaskManagerId::as_str));
        let cells = [
            token.token_id.clone(),
            token.name.clone(),
            token.role.as_str().to_owned(),
            scope.collect::<Vec<_>>().join(","),
            token.rate_limit.map(|limit| format!("{limit}/s")).unwrap_or_default(),
            token.expires_at.map(|at| at.to_string()).unwrap_or_default(),
            token.user.clone().unwrap_or_default(),
        ];
        table.row(&cells[..header.len()]);
    }
    table.render()
}

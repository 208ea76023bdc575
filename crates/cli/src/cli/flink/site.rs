//! The queue, the launcher, the Flink version and the TLS that `flink up` uses where its options name none.

use std::collections::BTreeSet;

use slotkeeper_agent::agent::flink::{self, LAUNCHER, VERSION_LABEL};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::jobs::DEFAULT_QUEUE;
use slotkeeper_api::launchers::LauncherOffers;
use slotkeeper_api::task_managers::TaskManagerState;
use slotkeeper_client::client::{Client, TaskManagerFilter};

use super::options::Up;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;

pub(super) struct Site {
    pub(super) queue: QueueName,
    pub(super) launcher: Name,
    /// `None` with an image, which has its own.
    pub(super) version: Option<String>,
    /// `None` on a cluster without tokens, unless the user has chosen.
    pub(super) tls: Option<bool>,
}

impl Site {
    pub(super) async fn choose(up: &Up, client: &Client) -> Result<Self, Failure> {
        let queue = match &up.queue {
            Some(queue) => queue.clone(),
            None => default_queue(client).await?,
        };
        let offers = match client.launchers(Some(&queue)).await {
            // A server of release 0.2 lacks the route.
            Err(error) if error.code() == Some(ProblemCode::NotFound) => None,
            offers => Some(offers?),
        };
        let version = match (&up.flink_version, &offers) {
            _ if up.image.is_some() => None,
            (Some(version), _) => Some(version.clone()),
            (None, Some(offers)) => Some(only_version(&offers.flink_versions)?),
            (None, None) => Some(only_version(&versions_of_fleet(client).await?)?),
        };
        let launcher = up.launcher.clone().map_or_else(|| only_launcher(&offers.unwrap_or_default()), Ok)?;
        let tls = up.tls.or(client.credentials().token().map(|_| true));
        Ok(Self { queue, launcher, version, tls })
    }
}

async fn default_queue(client: &Client) -> Result<QueueName, Failure> {
    let default = QueueName::new(DEFAULT_QUEUE).expect("the default queue has a valid name");
    if client.credentials().token().is_none() {
        return Ok(default);
    }
    let token = client.whoami().await?;
    match token.queues.as_slice() {
        _ if let Some(own) = token.default_queue => Ok(own),
        [only] => Ok(only.clone()),
        own if own.is_empty() || own.contains(&default) => Ok(default),
        _ => Err(Failure::usage("this token has several queues").with_hint("choose one with `--queue`")),
    }
}

fn only_launcher(offers: &LauncherOffers) -> Result<Name, Failure> {
    let names: Vec<_> =
        offers.items.iter().map(|item| &item.name).filter(|name| flink::is_launcher_name(name)).collect();
    let default = flink::name(LAUNCHER);
    match names.as_slice() {
        [only] => Ok((*only).clone()),
        [first, second, ..] if !names.contains(&&default) => {
            Err(Failure::usage(format!("the queue may use the launchers `{first}` and `{second}`"))
                .with_hint("choose one with `--launcher`"))
        }
        _ => Ok(default),
    }
}

fn only_version(versions: &[String]) -> Result<String, Failure> {
    match versions {
        [version] => Ok(version.clone()),
        [] => Err(Failure::new(Exit::Refused, "no agent offers Flink")
            .with_hint("start `slotkeeper agent` or `slotkeeper dev` with `--flink-home DIR`, or put a pool with `--flink-version`")),
        several => Err(Failure::usage(format!("the agents offer Flink {}", several.join(" and ")))
            .with_hint("choose one with `--flink-version`")),
    }
}

async fn versions_of_fleet(client: &Client) -> Result<Vec<String>, Failure> {
    let agents =
        client.all_task_managers(TaskManagerFilter::default()).await.map_err(|error| match error.code() {
            Some(ProblemCode::Forbidden) => {
                Failure::from(error).with_hint("a tenant cannot see the agents; give `--flink-version`")
            }
            _ => error.into(),
        })?;
    let active = agents.iter().filter(|agent| agent.state == TaskManagerState::Active);
    let pools = client.all_pools().await?;
    let templates = pools.iter().filter(|pool| !pool.deleting).map(|pool| &pool.template.labels);
    let labels = active.map(|agent| &agent.labels).chain(templates);
    let versions: BTreeSet<_> = labels.filter_map(|labels| labels.get(&flink::name(VERSION_LABEL))).collect();
    Ok(versions.into_iter().cloned().collect())
}

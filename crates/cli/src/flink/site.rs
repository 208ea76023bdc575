//! The queue, the launcher, the Flink version and the TLS that `flink up` uses where its options name none.

use slotkeeper_agent::flink::{self, LAUNCHER};
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::workload::jobs::DEFAULT_QUEUE;
use slotkeeper_api::workload::launchers::LauncherOffers;
use slotkeeper_client::Client;

use super::options::Up;
use crate::exit::Exit;
use crate::failure::Failure;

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
        let offers = client.launchers(Some(&queue)).await?;
        let version = match &up.flink_version {
            _ if up.image.is_some() => None,
            Some(version) => Some(version.clone()),
            None => Some(only_version(&offers.flink_versions)?),
        };
        let launcher = up.launcher.clone().map_or_else(|| only_launcher(&offers), Ok)?;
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

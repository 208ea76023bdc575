//! `slotkeeper agent --refresh-ca`: an agent whose CAs came from a variable follows those of the cluster.
//!
//! The answer comes over a connection that the present CAs have verified. Flink's processes follow a copy in
//! the work directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_agent::LaunchConfig;
use slotkeeper_api::units::DurationText;
use slotkeeper_base::files;
use slotkeeper_base::logging;
use slotkeeper_base::tls::Authorities;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::failure::Failure;

pub(crate) fn interval(text: &str) -> Result<Duration, String> {
    match DurationText::parse(text)?.ms {
        0..1_000 => Err("the interval is at least 1s".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// The CAs, unless they follow a file or an answer could come in plain text.
fn refreshed(context: &Context) -> Option<&Authorities> {
    let is_secure = context.servers.iter().all(|server| server.starts_with("https://"));
    context.client.credentials().authorities().filter(|authorities| authorities.file.is_none() && is_secure)
}

fn copy_path(launch: &LaunchConfig) -> Option<PathBuf> {
    launch.launchers.values().find(|launcher| launcher.is_flink)?;
    std::path::absolute(launch.work_dir.join("ca.pem")).ok()
}

/// Tells Flink's processes where the copy is.
pub(crate) fn name_copy(launch: &mut LaunchConfig, context: &Context) {
    let Some(path) = refreshed(context).and(copy_path(launch)) else { return };
    for launcher in launch.launchers.values_mut().filter(|launcher| launcher.is_flink) {
        launcher.env.insert("SLOTKEEPER_TLS_CA".to_owned(), path.display().to_string());
    }
}

fn write_copy(path: Option<&Path>, pem: &str) -> io::Result<()> {
    let Some(path) = path else { return Ok(()) };
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Flink may run as another user.
    files::replace(path, pem, 0o644)
}

/// Fetches the CAs at this interval, until the returned task is dropped.
pub(crate) fn refresh(
    interval: Option<Duration>,
    flink: Option<&LaunchConfig>,
    context: &Context,
) -> Result<JoinSet<()>, Failure> {
    let mut task = JoinSet::new();
    let Some((interval, trusted)) = interval.zip(refreshed(context).cloned()) else { return Ok(task) };
    let (copy, mut known) = (flink.and_then(copy_path), trusted.pem().to_owned());
    write_copy(copy.as_deref(), &known).map_err(|error| {
        Failure::usage(format!("the CAs cannot be written into the work directory: {error}"))
    })?;
    let client = context.client.with_stale_reads();
    task.spawn(
        async move {
            loop {
                tokio::time::sleep(interval).await;
                let changed = client.authorities().await.ok().filter(|answer| answer.pem != known);
                let Some(newer) = changed.and_then(|answer| Authorities::from_pem(&answer.pem).ok()) else {
                    continue;
                };
                trusted.renew(&newer);
                logging::info!("the cluster's new CAs are in use");
                match write_copy(copy.as_deref(), newer.pem()) {
                    Ok(()) => known = newer.pem().to_owned(),
                    Err(error) => logging::warn!(%error, "Flink's processes do not get the new CAs"),
                }
            }
        }
        .boxed(),
    );
    Ok(task)
}

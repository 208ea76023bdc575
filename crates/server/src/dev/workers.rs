//! The provider `local` of a development cluster: its workers are processes of this program, with the same
//! launchers as its TaskManagers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use slotkeeper_agent::Launcher;
use slotkeeper_base::logging;
use slotkeeper_provider::Provider;
use slotkeeper_state::{ClusterId, Name};
use toml::{Table, Value};

use crate::{Extensions, ServerError};

/// Adds the provider.
pub(super) fn add_provider(
    extensions: &mut Extensions,
    data_dir: &Path,
    flink_home: Option<&Path>,
    launchers: &BTreeMap<Name, Launcher>,
) -> Result<Arc<dyn Provider>, ServerError> {
    let unavailable =
        |error: &dyn std::error::Error| ServerError::Unavailable(format!("the provider `local`: {error}"));
    let absolute = |path: &Path| {
        std::path::absolute(path).map(|path| path.display().to_string()).map_err(|error| unavailable(&error))
    };
    // The profiles of a template are made up, so they are not enforced.
    let mut config = "isolation = \"off\"\n".to_owned();
    for (name, launcher) in launchers {
        let [command, allowed, images] = [&launcher.command, &launcher.env_allowed, &launcher.images]
            .map(|list| Value::from(list.clone()));
        let keys = format!(
            "command = {command}\nenv_allowed = {allowed}\nimages = {images}\nany_command = {}",
            launcher.any_command
        );
        config.push_str(&format!("[launchers.'{name}']\n{keys}\n"));
    }
    let file = data_dir.join("worker.toml");
    std::fs::write(&file, config).map_err(|error| unavailable(&error))?;
    let mut env = Table::from_iter([("SLOTKEEPER_AGENT_CONFIG".to_owned(), Value::from(absolute(&file)?))]);
    if let Some(home) = flink_home {
        env.insert("SLOTKEEPER_FLINK_HOME".to_owned(), absolute(home)?.into());
        env.insert("SLOTKEEPER_FLINK_STORAGE".to_owned(), absolute(&data_dir.join("flink"))?.into());
    }
    let keys = Table::from_iter([
        ("env".to_owned(), Value::Table(env)),
        ("work_dir".to_owned(), absolute(&data_dir.join("workers"))?.into()),
    ]);
    let provider = extensions.provider_kinds.create("process", keys).map_err(|error| unavailable(&error))?;
    extensions.add_provider(Name::new("local").expect("the name is valid"), provider.clone());
    Ok(provider)
}

/// Workers outlive their servers, but not a development cluster.
pub(super) async fn stop_all(provider: &dyn Provider, cluster: ClusterId) {
    let mark = cluster.0.to_string();
    let workers = provider.list(&mark).await.unwrap_or_default();
    for error in
        join_all(workers.keys().map(|id| provider.stop(&mark, id))).await.into_iter().filter_map(Result::err)
    {
        logging::warn!(%error, "a worker could not be ended");
    }
}

//! Reads the files of `--env-file`, and sends their values to the store. No message contains a value.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use slotkeeper_agent::flink::{env_file_doubt, read_env_file};
use slotkeeper_api::ids::{JobId, QueueName};
use slotkeeper_api::workload::launchers::is_variable_name;
use slotkeeper_api::workload::secrets::{EnvFile, NewSecret, SECRETS_MAX};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;

use super::warnings::refuse_unless_confirmed;
use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, thiserror::Error)]
#[error("write NAME=PATH, with a file that holds only the value of that variable")]
pub(crate) struct InvalidEnvFile;

pub(crate) fn env_file(text: &str) -> Result<(String, PathBuf), InvalidEnvFile> {
    match text.split_once('=') {
        Some((name, path)) if is_variable_name(name) && !path.is_empty() => {
            Ok((name.to_owned(), path.into()))
        }
        _ => Err(InvalidEnvFile),
    }
}

/// The flags by the names of their variables.
pub(crate) fn by_name(flags: &[(String, PathBuf)]) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let mut files = BTreeMap::new();
    for (name, path) in flags {
        // A shell does not expand `~` after `NAME=` in an argument.
        let path = match (path.strip_prefix("~"), std::env::home_dir()) {
            (Ok(below), Some(home)) => home.join(below),
            _ => path.clone(),
        };
        if files.insert(name.clone(), path).is_some() {
            return Err(Failure::usage(format!("`--env-file {name}` is given twice")));
        }
    }
    Ok(files)
}

/// The canonical paths, which an upload must leave out. A missing file is refused when it is read.
pub(crate) fn local_paths<'a>(files: impl IntoIterator<Item = &'a PathBuf>) -> Vec<PathBuf> {
    files.into_iter().filter_map(|path| path.canonicalize().ok()).collect()
}

/// The files that the secrets of a job or a schedule came from.
pub(crate) fn recorded_paths(env_files: &BTreeMap<String, EnvFile>) -> Vec<PathBuf> {
    env_files.values().filter_map(|file| file.path.as_ref()).map(PathBuf::from).collect()
}

/// Input files enter the replicated state, and so every backup.
pub(crate) fn check_not_among(secret_files: &[PathBuf], input_files: &[PathBuf]) -> Result<(), Failure> {
    let uploads = local_paths(input_files);
    let Some(secret) =
        secret_files.iter().find(|secret| uploads.iter().any(|upload| secret.starts_with(upload)))
    else {
        return Ok(());
    };
    let shown = printable(&secret.display().to_string());
    Err(Failure::usage(format!(
        "`--file` would send the secret `{shown}`, which every backup would then contain"
    )))
}

/// A secret that is read and checked.
#[derive(Clone)]
pub(crate) struct LocalSecret {
    pub(crate) name: String,
    path: PathBuf,
    value: String,
    /// Whether the servers give it to the owner of the schedule that it is for.
    pub(crate) goes_to_owner: bool,
}

pub(crate) fn check_count(count: usize) -> Result<(), Failure> {
    if count > SECRETS_MAX {
        return Err(Failure::usage(format!("a job has at most {SECRETS_MAX} secrets, not {count}")));
    }
    Ok(())
}

pub(crate) fn read_all(
    files: &BTreeMap<String, PathBuf>,
    context: &Context,
) -> Result<Vec<LocalSecret>, Failure> {
    check_count(files.len())?;
    files.iter().map(|(name, path)| read(name, path, context)).collect()
}

fn read(name: &str, path: &Path, context: &Context) -> Result<LocalSecret, Failure> {
    // The path is not shown, because a user may have typed the value in its place.
    if !path.exists() {
        return Err(Failure::usage(format!(
            "the file of the secret `{name}` does not exist, or cannot be reached"
        ))
        .with_hint(InvalidEnvFile.to_string()));
    }

    let source = printable(&format!("the secret `{name}` in `{}`", path.display()));
    let value = read_env_file(name, path).map_err(|error| Failure::usage(format!("{source}: {error}")))?;
    if value.is_empty() {
        return Err(Failure::usage(format!("{source}: the file is empty")));
    }

    if let Some(doubt) = env_file_doubt(&value) {
        refuse_unless_confirmed(format!("{source}: {doubt}"), context)?;
    }
    Ok(LocalSecret { name: name.to_owned(), path: path.to_owned(), value, goes_to_owner: false })
}

/// `job` names a job that may exist, and whose owner then owns the secrets.
pub(crate) async fn upload(
    secrets: &[LocalSecret],
    queue: Option<&QueueName>,
    job: Option<&JobId>,
    context: &Context,
) -> Result<BTreeMap<String, EnvFile>, ClientError> {
    let mut uploaded = BTreeMap::new();
    for LocalSecret { name, path, value, goes_to_owner } in secrets {
        let secret = NewSecret { value: value.clone(), job_id: job.cloned() };
        let stored = context.client.store_secret(&secret, queue).await?;
        if stored.owner.is_none() && !goes_to_owner && context.client.credentials().token().is_some() {
            context
                .printer
                .talk(&format!("warning: your token has no user, so the whole queue can use `{name}`"));
        }

        let mut file = EnvFile::new(stored.secret_id);
        file.path = path.canonicalize().ok().and_then(|path| path.into_os_string().into_string().ok());
        uploaded.insert(name.clone(), file);
    }
    Ok(uploaded)
}

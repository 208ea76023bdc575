//! Gives work the environment that its `setup` builds, once for each owner and hash.
//!
//! `key` hashes the key files, `build` runs the command, and `seal` protects the result. Environments are
//! entries of the image cache, named `setup-HASH-NUMBER[-SUBMISSION]`. Each build has a new number, because
//! an environment cannot move, and running tasks may still use the one before.

mod build;
mod key;
mod seal;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::setup::{SETUP_FAILED, Setup};
use slotkeeper_base::sync::locked;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use self::build::Build;
use self::key::Key;
use super::Launches;
use super::container::Mount;
use super::images::Image;
use super::images::cache::{Cache, Entry};
use super::process::protocol::{Plan, SetupPlan};
use super::start::Materials;
use crate::work::Work;

const VARIABLE: &str = "SLOTKEEPER_SETUP_DIR";
/// The output of the build, in its entry.
const LOG: &str = "log";
/// Installers read their options from the variables that begin so.
const INSTALLER_PREFIXES: [&str; 4] = ["PIP_", "UV_", "CONDA_", "MAMBA_"];
/// How many hashes of key files, and how many submissions that have had the output, the agent remembers.
const REMEMBERED_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error("{SETUP_FAILED}the job has no key file `{0}`; send it with `--dir` or `--file`")]
    MissingKey(PathBuf),
    #[error("{SETUP_FAILED}{0}")]
    Command(String),
    /// The machine may be at fault for this one and the next.
    #[error("its set-up cannot run: {0}")]
    Start(String),
    #[error("its environment cannot be prepared: {0}")]
    Files(#[from] io::Error),
}

#[derive(Default)]
pub(super) struct Setups {
    /// One lock for each hash that is being built.
    turns: Mutex<BTreeMap<String, Weak<Turn>>>,
    /// By the allocation in whose slot each runs.
    builds: Mutex<BTreeMap<Uuid, Build>>,
    /// The hashes of key files, by the uploads and the set-up. The newest is first.
    keys: tokio::sync::Mutex<VecDeque<(String, Key)>>,
    /// The submissions of which a task has the output of the build.
    shown: Mutex<VecDeque<String>>,
}

/// It holds the last failure, so that the waiting tasks of a job do not each repeat the build.
type Turn = tokio::sync::Mutex<Option<Failure>>;

struct Failure {
    submission: String,
    at: Instant,
    cause: String,
}

/// A whole environment. It stays in the cache while this lives.
pub(super) struct Environment {
    entry: Entry,
    has_log: bool,
}

impl Environment {
    pub(super) fn add_to(&self, plan: &mut Plan) {
        let log = self.has_log.then(|| self.entry.path.join(LOG));
        add_environment(plan, SetupPlan { entry: self.entry.path.clone(), built_for: None, log });
    }
}

fn add_environment(plan: &mut Plan, setup: SetupPlan) {
    let dir = setup.dir().display().to_string();
    if let Some(path) = plan.env.get_mut("PATH") {
        *path = format!("{dir}/bin:{path}");
    }
    plan.env.insert(VARIABLE.to_owned(), dir);

    if let Some(container) = &mut plan.container {
        let mount = Mount::writable(setup.tree());
        container.mounts.push(Mount { is_read_only: setup.built_for.is_none(), ..mount });
    }
    plan.setup = Some(setup);
}

/// The names that the entries of one set-up have.
#[derive(Clone)]
struct Names {
    prefix: String,
    /// Only a fresh set-up has one, so that its tasks accept no earlier build.
    suffix: String,
}

enum Search {
    Intact(Entry),
    /// With the newest entry, if a task has changed it.
    Missing(Option<PathBuf>),
}

impl Names {
    /// Blocks.
    fn search(&self, cache: &Cache) -> Search {
        let names = cache.names_with(&self.prefix);
        let newest =
            names.iter().rev().filter(|name| name.ends_with(&self.suffix)).find_map(|name| cache.get(name));
        match newest {
            Some(entry) if seal::is_intact(&entry.path) => Search::Intact(entry),
            changed => Search::Missing(changed.map(|entry| entry.path)),
        }
    }

    /// Blocks.
    fn next(&self, cache: &Cache) -> String {
        let number_of = |name: &String| name[self.prefix.len()..].split('-').next()?.parse::<u32>().ok();
        let last = cache.names_with(&self.prefix).iter().filter_map(number_of).max();
        format!("{}{:06}{}", self.prefix, last.unwrap_or(0) + 1, self.suffix)
    }
}

/// Puts `item` first, and forgets the oldest.
fn remember<T>(items: &mut VecDeque<T>, item: T) {
    items.push_front(item);
    items.truncate(REMEMBERED_MAX);
}

impl Launches {
    /// Finds the environment of `launch`, waits for its build, or builds it. After a failure or a
    /// cancellation, the caller must call [`Self::abandon_setup`].
    pub(super) async fn environment_of(
        &self,
        work: &Work,
        launch: &Launch,
        materials: &Materials,
    ) -> Result<Option<Environment>, SetupError> {
        let Some(setup) = launch.terms().setup() else { return Ok(None) };
        let began = Instant::now();
        self.results.begin_setup(work);

        let names = self.names_of(work, launch, &setup, materials).await?;
        if let Search::Intact(entry) = self.search(&names).await? {
            return Ok(Some(self.reuse(work, entry)));
        }

        let turn = self.setups.turn_for(&names.prefix);
        let mut last_failure = turn.lock().await;
        let changed = match self.search(&names).await? {
            Search::Intact(entry) => return Ok(Some(self.reuse(work, entry))),
            Search::Missing(changed) => changed,
        };
        let submission = work.submission();
        if let Some(failure) = last_failure.as_ref().filter(|it| it.submission == submission && it.at > began)
        {
            return Err(SetupError::Command(failure.cause.clone()));
        }

        let cache = Arc::clone(&self.images.cache);
        let name = spawn_blocking(move || names.next(&cache)).await.map_err(io::Error::from)?;
        let entry = self.build(work, launch, &setup, materials, name).await.inspect_err(|error| {
            if let SetupError::Command(cause) = error {
                *last_failure = Some(Failure { submission, at: Instant::now(), cause: cause.clone() });
            }
        })?;

        if let Some(changed) = changed {
            let cache = Arc::clone(&self.images.cache);
            spawn_blocking(move || cache.remove_if_unused(&changed));
        }
        remember(&mut locked(&self.setups.shown), work.submission());
        Ok(Some(Environment { entry, has_log: true }))
    }

    /// One task of a batch on each machine gets the output of the build, which is enough for `logs`.
    fn reuse(&self, work: &Work, entry: Entry) -> Environment {
        let Some(task) = work.task() else { return Environment { entry, has_log: true } };

        let submission = work.submission();
        let mut shown = locked(&self.setups.shown);
        let has_log = task.batch && !shown.contains(&submission);
        if has_log {
            remember(&mut shown, submission);
        }
        Environment { entry, has_log }
    }

    async fn search(&self, names: &Names) -> io::Result<Search> {
        let cache = Arc::clone(&self.images.cache);
        let names = names.clone();
        Ok(spawn_blocking(move || names.search(&cache)).await?)
    }

    async fn names_of(
        &self,
        work: &Work,
        launch: &Launch,
        setup: &Setup,
        materials: &Materials,
    ) -> Result<Names, SetupError> {
        let key = self.key_of(work, setup, materials).await?;
        let layers = materials.image.as_ref().map(Image::layers).unwrap_or_default();
        let is_read = |name: &String| {
            key.names.contains(name) || INSTALLER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        };
        let variables: Vec<_> = launch.terms().plain_variables().filter(|(name, _)| is_read(name)).collect();

        let owner = (work.owner(), &materials.identity.user, &launch.launcher);
        let inputs =
            serde_json::json!([owner, setup.run, variables, format!("{layers:?}"), key.hash.to_string()]);
        let hash = |text: &str| blake3::hash(text.as_bytes()).to_hex();
        Ok(Names {
            prefix: format!("setup-{:.32}-", hash(&inputs.to_string()).as_str()),
            suffix: if setup.fresh {
                format!("-{:.12}", hash(&work.submission()).as_str())
            } else {
                String::new()
            },
        })
    }

    /// The tasks of a batch share one pass over its folder.
    async fn key_of(&self, work: &Work, setup: &Setup, materials: &Materials) -> Result<Key, SetupError> {
        let chunks = materials.dir_chunks();
        let source =
            blake3::hash(format!("{:?} {chunks:?} {setup:?}", work.files_id()).as_bytes()).to_string();
        let mut known = self.setups.keys.lock().await;
        if let Some((_, key)) = known.iter().find(|(other, _)| *other == source) {
            return Ok(key.clone());
        }

        let setup = setup.clone();
        let files = materials.files.clone();
        let key =
            spawn_blocking(move || key::read(&setup, &files, &chunks)).await.map_err(io::Error::from)??;
        remember(&mut known, (source, key.clone()));
        Ok(key)
    }
}

impl Setups {
    fn turn_for(&self, prefix: &str) -> Arc<Turn> {
        let mut turns = locked(&self.turns);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(prefix).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(prefix.to_owned(), Arc::downgrade(&turn));
        turn
    }
}

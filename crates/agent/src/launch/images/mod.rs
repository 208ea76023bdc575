//! Pulls the images of launched work.
//!
//! `access` has a launcher's rights, and `registry` reads with them. `pull` fills the `cache`, and `unpack`
//! turns a blob into a layer. This file agrees with the cluster on the digest and on the start.

mod access;
pub(super) mod cache;
mod pull;
mod registry;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod unpack;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use slotkeeper_api::workload::images::{
    ImageName, PULL_DETAIL_BYTES_MAX, PullAnswer, PullReport, UNUSABLE_IMAGE,
};
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_base::backoff::Backoff;
use slotkeeper_base::sync::locked;
use tokio::time::{Instant, sleep};

pub(super) use self::access::Access;
use self::cache::{Cache, Entry};
use self::pull::Pull;
pub(super) use self::registry::Defaults;
use self::registry::{PullError, Repository};
use super::Launches;
use super::plan::owner::Identity;
use super::plan::token::until_answered;
use super::user::User;
use crate::work::Work;

/// The directory with a layer's files, in its entry of the cache.
pub(super) const LAYER_TREE: &str = "tree";
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a start waits for a registry. After that it frees its slot, as a failed start.
const OUTAGE_MAX: Duration = Duration::from_secs(30 * 60);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

pub(super) struct Images {
    pub(super) cache: Arc<Cache>,
    /// By registry and repository. Making a client takes longer than starting a container.
    repositories: Mutex<BTreeMap<(String, Access), Repository>>,
    /// The bytes that have arrived of each layer that is being pulled, for all starts that wait for it.
    progress: Arc<Mutex<BTreeMap<String, u64>>>,
}

/// An image on this machine. Its layers stay while this lives.
pub(super) struct Image {
    pub(super) defaults: Defaults,
    /// The lowest first.
    layers: Vec<Entry>,
}

impl Image {
    /// The top layer first. An overlay takes a layer only once, and its highest place decides.
    pub(super) fn layers(&self) -> Vec<PathBuf> {
        let lowest = self.layers.iter().rposition(|layer| layer.hides_lower).unwrap_or(0);
        let mut seen = BTreeSet::new();
        self.layers[lowest..]
            .iter()
            .rev()
            .map(|layer| layer.path.clone())
            .filter(|path| seen.insert(path.clone()))
            .collect()
    }
}

impl Images {
    /// Blocks.
    pub(super) fn open(dir: PathBuf, budget_bytes: u64) -> Self {
        Self {
            cache: Arc::new(Cache::open(dir, budget_bytes)),
            repositories: Mutex::default(),
            progress: Arc::default(),
        }
    }

    /// Blocks.
    pub(super) fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Blocks.
    pub(super) fn remove_unused(&self) {
        self.cache.shrink_to(0);
    }
}

impl Launches {
    /// Pulls the image of `launch`, if it has one.
    pub(super) async fn image_of(
        &self,
        work: &Work,
        launch: &Launch,
        identity: &Identity,
    ) -> Result<Option<Image>, String> {
        let Some(name) = launch.terms().image() else { return Ok(None) };
        let pull = self.prepare_pull(launch, identity, ImageName::parse(name)?)?;
        let image = tokio::select! {
            biased;
            image = self.pull(work, &pull) => image?,
            never = self.keep_reporting(work, &pull) => match never {},
        };
        Ok(Some(image))
    }

    /// Waits until all ranks of a gang have their images and their environments.
    pub(super) async fn wait_for_gang(&self, work: &Work) -> Result<(), String> {
        let ready = PullReport {
            is_ready: true,
            detail: Some("waiting for the other ranks".to_owned()),
            digest: None,
        };
        let mut backoff = Backoff::new(Duration::from_millis(10), REPORT_INTERVAL);
        let is_rank = work.task().is_some_and(|task| task.count > 1 && task.master_port.is_some());
        while is_rank && self.report(work, &ready).await?.waits_for_gang {
            sleep(backoff.step()).await;
        }
        Ok(())
    }

    fn prepare_pull(
        &self,
        launch: &Launch,
        identity: &Identity,
        name: ImageName,
    ) -> Result<Pull<'_>, String> {
        let launchers = locked(&self.launchers);
        let (launcher, _) = launchers.get(&launch.launcher)?;
        if let Some(problem) = self.advertised_rule(launcher).refusal_of_image(launch.terms().image()) {
            return Err(format!("launcher `{}`: {problem}", launch.launcher));
        }
        if identity.user.is_some() {
            self.work_dir.admit_users().map_err(|error| error.to_string())?;
        }
        let with_images = launchers.0.values().filter(|(launcher, _)| !launcher.images.is_empty());
        let uid_of = |user: &Option<User>| user.as_ref().map(|user| user.uid);
        let users: BTreeSet<_> = with_images.map(|(_, resolved)| uid_of(&resolved.identity.user)).collect();
        Ok(Pull {
            images: &self.images,
            access: Access::of(launcher, Some(&name))?,
            name,
            user: identity.user.clone(),
            keeps_blobs: users.len() > 1 || launcher.as_owner || launcher.work_users.is_some(),
            status: Mutex::default(),
        })
    }

    async fn pull(&self, work: &Work, pull: &Pull<'_>) -> Result<Image, String> {
        let name = &pull.name;
        let failed = |error: PullError| format!("the image cannot be pulled: {error}: `{name}`");
        let mut digest = self.report(work, &PullReport::default()).await?.digest;
        if digest.is_none() {
            // Only now is a refusal the job's fault. Later, another machine has shown that the image exists.
            let resolved = through_outages(pull, || pull.resolve()).await.map_err(|error| match error {
                PullError::Refused(cause) => format!("{UNUSABLE_IMAGE}{cause}: `{name}`"),
                other => failed(other),
            })?;
            digest = self
                .report(work, &PullReport { digest: Some(resolved), ..PullReport::default() })
                .await?
                .digest;
        }
        let digest = digest.ok_or("the cluster has not taken the image's digest")?;
        through_outages(pull, || pull.fetch(&digest)).await.map_err(failed)
    }

    async fn report(&self, work: &Work, report: &PullReport) -> Result<PullAnswer, String> {
        let allocation = work.allocation_id.to_string();
        let answer =
            until_answered(|| self.client.report_pull(&self.task_manager_id, &allocation, report)).await;
        answer.map_err(|error| format!("the cluster names no digest for the image: {error}"))
    }

    async fn keep_reporting(&self, work: &Work, pull: &Pull<'_>) -> Infallible {
        loop {
            sleep(REPORT_INTERVAL).await;
            let mut detail = pull.detail();
            detail.truncate(detail.floor_char_boundary(PULL_DETAIL_BYTES_MAX));
            let _only_for_people =
                self.report(work, &PullReport { detail: Some(detail), ..PullReport::default() }).await;
        }
    }
}

/// Repeats `step` while the registry is away.
async fn through_outages<T, Step: Future<Output = Result<T, PullError>>>(
    pull: &Pull<'_>,
    step: impl Fn() -> Step,
) -> Result<T, PullError> {
    let mut away_since = None;
    let mut backoff = Backoff::new(Duration::from_millis(250), RETRY_PAUSE_MAX);
    loop {
        match step().await {
            Err(away @ PullError::Away(_))
                if away_since.get_or_insert_with(Instant::now).elapsed() < OUTAGE_MAX =>
            {
                pull.note_outage(&away);
            }
            done => return done,
        }
        // Machines that have lost the registry together do not return together.
        sleep(backoff.pause(rand::random(), None)).await;
    }
}

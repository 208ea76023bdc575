//! One pull: from the name of an image to its layers in the cache.
//!
//! - A description is cached for one login, so it proves that this login may have the image.
//! - A layer is cached for one registry and one user. Its files are that user's, and closed to all others.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::workload::images::ImageName;
use slotkeeper_base::sync::locked;
use tokio::io::AsyncWriteExt as _;

use super::cache::{Draft, Entry, Found};
use super::registry::{Blob, Description, PullError, Repository};
use super::{Access, Image, Images, LAYER_TREE, unpack};
use crate::launch::user::{User, as_user};

/// The file of a description or a blob, in its entry of the cache.
const CONTENT: &str = "content";
const LAYERS_AT_ONCE: usize = 3;
const REPOSITORIES_MAX: usize = 64;
const WRITE_BYTES: usize = 1 << 20;

pub(super) struct Pull<'a> {
    pub(super) images: &'a Images,
    pub(super) name: ImageName,
    pub(super) access: Access,
    pub(super) user: Option<User>,
    /// Whether another user may need to unpack the same blobs.
    pub(super) keeps_blobs: bool,
    pub(super) status: Mutex<Status>,
}

#[derive(Default)]
pub(super) struct Status {
    outage: Option<String>,
    /// Each layer, with whether it is unpacked.
    layers: Vec<(Blob, bool)>,
}

fn entry_name(kind: &str, parts: &[&str]) -> String {
    format!("{kind}-{:.40}", blake3::hash(parts.join("\0").as_bytes()).to_hex())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, PullError> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(io::Error::from)??)
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

impl Pull<'_> {
    /// For the job's owner.
    pub(super) fn detail(&self) -> String {
        let status = locked(&self.status);
        let progress = locked(&self.images.progress);
        let arrived = |(blob, is_done): &(Blob, bool)| {
            if *is_done { blob.bytes } else { progress.get(&blob.digest).copied().unwrap_or(0) }
        };
        let arrived = status.layers.iter().map(arrived).fold(0, u64::saturating_add);
        let all = status.layers.iter().map(|(blob, _)| blob.bytes).fold(0, u64::saturating_add);
        match &status.outage {
            Some(outage) => outage.clone(),
            None if status.layers.is_empty() => "asking the registry".to_owned(),
            None if arrived == all => "unpacking".to_owned(),
            None => format!("{} of {} MiB", arrived >> 20, all.div_ceil(1 << 20)),
        }
    }

    pub(super) fn note_outage(&self, outage: &PullError) {
        locked(&self.status).outage = Some(outage.to_string());
        // It may come back with another protocol.
        locked(&self.images.repositories).remove(&self.repository_key());
    }

    fn repository_key(&self) -> (String, Access) {
        (format!("{}/{}", self.name.registry, self.name.repository), self.access.clone())
    }

    async fn repository(&self) -> Result<Repository, PullError> {
        let key = self.repository_key();
        let known = locked(&self.images.repositories).get(&key).cloned();
        let repository = match known {
            Some(known) => known.renew_login().await.map(|()| known)?,
            None => Repository::connect(&self.name, &self.access).await?,
        };
        let mut repositories = locked(&self.images.repositories);
        if repositories.insert(key, repository.clone()).is_none() && repositories.len() > REPOSITORIES_MAX {
            repositories.clear();
        }
        locked(&self.status).outage = None;
        Ok(repository)
    }

    /// The digest that the name has now, if this machine could run that image.
    pub(super) async fn resolve(&self) -> Result<String, PullError> {
        let digest = match &self.name.digest {
            Some(digest) => digest.clone(),
            None => self.repository().await?.digest_of(self.name.tag.as_deref().unwrap_or_default()).await?,
        };
        self.description(&digest).await.map(|_| digest)
    }

    /// An image that this login has pulled before needs no registry.
    pub(super) async fn fetch(&self, digest: &str) -> Result<Image, PullError> {
        let Description { layers, defaults } = self.description(digest).await?;
        locked(&self.status).layers = layers.iter().map(|blob| (blob.clone(), false)).collect();
        let fetch = |(place, blob): (usize, Blob)| async move {
            let layer = self.layer(&blob).await?;
            locked(&self.status).layers[place].1 = true;
            Ok::<_, PullError>((place, layer))
        };
        let fetches = futures::stream::iter(layers.into_iter().enumerate()).map(fetch);
        let mut layers: Vec<_> = fetches.buffer_unordered(LAYERS_AT_ONCE).try_collect().await?;
        layers.sort_by_key(|(place, _)| *place);
        Ok(Image { defaults, layers: layers.into_iter().map(|(_, layer)| layer).collect() })
    }

    async fn description(&self, digest: &str) -> Result<Description, PullError> {
        let (user, password) = self.access.login.clone().unwrap_or_default();
        let name =
            entry_name("image", &[&self.name.registry, &self.name.repository, digest, &user, &password]);
        let mut draft = match self.images.cache.find(name).await? {
            Found::Entry(entry) => {
                return Ok(
                    serde_json::from_slice(&fs::read(entry.path.join(CONTENT))?).map_err(io::Error::from)?
                );
            }
            Found::Missing(draft) => draft,
        };
        let repository = self.repository().await?;
        let description = repository.describe(digest).await?;
        for blob in &description.layers {
            repository.check_right_to(blob).await?;
        }
        let bytes = serde_json::to_vec(&description).map_err(io::Error::from)?;
        blocking(move || {
            draft.reserve(bytes.len() as u64)?;
            io::Write::write_all(&mut create_private(&draft.path.join(CONTENT))?, &bytes)?;
            draft.keep(false)
        })
        .await?;
        Ok(description)
    }

    async fn layer(&self, blob: &Blob) -> Result<Entry, PullError> {
        let uid = self.user.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
        let name = entry_name("layer", &[&self.name.registry, &blob.digest, &uid.to_string()]);
        let draft = match self.images.cache.find(name).await? {
            Found::Entry(entry) => return Ok(entry),
            Found::Missing(draft) => draft,
        };
        let shown = Progress(Arc::clone(&self.images.progress), blob.digest.clone());
        let mut found =
            self.images.cache.find(entry_name("blob", &[&self.name.registry, &blob.digest])).await?;
        if let Found::Missing(draft) = found {
            let draft = self.download(blob, draft, &shown).await?;
            found = if self.keeps_blobs {
                Found::Entry(blocking(|| draft.keep(false)).await?)
            } else {
                Found::Missing(draft)
            };
        }
        shown.set(blob.bytes);
        let user = self.user.clone();
        // It goes on if this start is cancelled, because another one may wait for the layer.
        blocking(move || {
            let _shown = shown;
            let (Found::Entry(Entry { path, .. }) | Found::Missing(Draft { path, .. })) = &found;
            unpack_as(user.as_ref(), File::open(path.join(CONTENT))?, draft)
        })
        .await
    }

    /// Resumes after a cut connection, and after an outage.
    async fn download(&self, blob: &Blob, mut draft: Draft, shown: &Progress) -> Result<Draft, PullError> {
        let bytes = blob.bytes;
        let path = draft.path.join(CONTENT);
        let draft = blocking(move || {
            draft.reserve(bytes)?;
            create_private(&draft.path.join(CONTENT)).map(|_| draft)
        })
        .await?;

        loop {
            match super::through_outages(self, || self.download_more(blob, &path, shown)).await {
                Ok(true) => return Ok(draft),
                Ok(false) => {}
                // The caller must not wait as long again.
                Err(away @ PullError::Away(_)) => return Err(PullError::Local(away.to_string())),
                Err(error) => return Err(error),
            }
        }
    }

    /// Appends what one connection gives. Returns whether the file is whole, unless nothing new has arrived.
    async fn download_more(&self, blob: &Blob, path: &Path, shown: &Progress) -> Result<bool, PullError> {
        let file = tokio::fs::File::options().append(true).open(path).await?;
        let before = file.metadata().await?.len();
        // A registry refuses an empty range.
        let offset = before.min(blob.bytes.saturating_sub(1));
        let (start, mut chunks) = self.repository().await?.read(blob, offset).await?;
        file.set_len(start).await?;

        let mut file = tokio::io::BufWriter::with_capacity(WRITE_BYTES, file);
        let mut arrived = start;
        let copied = async {
            while let Some(chunk) = chunks.try_next().await? {
                file.write_all(&chunk).await?;
                arrived += chunk.len() as u64;
                shown.set(arrived);
            }
            Ok(())
        }
        .await;
        file.flush().await?;

        match copied {
            Err(PullError::Away(_)) if start > 0 && arrived > before => Ok(false),
            Ok(()) if start > 0 => {
                let (wanted, file) = (blob.clone(), File::open(path)?);
                if blocking(move || wanted.matches(file)).await? { Ok(true) } else { Err(blob.damaged()) }
            }
            copied => copied.map(|()| true),
        }
    }
}

/// One digest in [`Images::progress`], until this is dropped.
struct Progress(Arc<Mutex<std::collections::BTreeMap<String, u64>>>, String);

impl Progress {
    fn set(&self, bytes: u64) {
        locked(&self.0).insert(self.1.clone(), bytes);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        locked(&self.0).remove(&self.1);
    }
}

/// Unpacks with the rights of the work's user. Blocks.
fn unpack_as(user: Option<&User>, blob: File, draft: Draft) -> io::Result<Entry> {
    let tree = draft.path.join(LAYER_TREE);
    fs::DirBuilder::new().mode(0o700).create(&tree)?;
    let root = File::open(&tree)?;
    std::os::unix::fs::fchown(&root, user.map(|user| user.uid), user.map(|user| user.gid))?;
    let draft = Mutex::new(draft);
    let hides_lower = std::thread::scope(|scope| {
        // Only a thread with the agent's own rights can make room.
        let (ask, asked) = mpsc::channel();
        let (answer, answered) = mpsc::channel();
        let draft = &draft;
        scope.spawn(move || asked.iter().try_for_each(|bytes| answer.send(locked(draft).reserve(bytes))));
        let mut reserve = move |bytes| {
            if locked(draft).try_reserve(bytes) {
                return Ok(());
            }
            ask.send(bytes).map_err(io::Error::other)?;
            answered.recv().map_err(io::Error::other)?
        };
        as_user(user, move || unpack::unpack(blob, root, &mut reserve))
    })?;
    draft.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner).keep(hides_lower)
}

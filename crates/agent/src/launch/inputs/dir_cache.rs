//! Fetches the folders of `--dir`, and keeps their chunks for later tasks, also across a restart.
//! It also keeps the archives of `task_inputs`.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::cluster::store::ContentId;
use slotkeeper_base::files::draft_beside;
use slotkeeper_base::sync::locked;
use slotkeeper_client::Client;
use tempfile::NamedTempFile;
use tokio::sync::OnceCell;

use super::task_inputs::InputError;
use crate::launch::plan::token::until_answered;
use crate::work::Work;

/// Beyond it the chunks go that were used longest ago, unless a start needs them.
const BYTES_MAX: u64 = 2 << 30;
const LISTS_MAX: usize = 1_024;
const FETCHES_AT_ONCE: usize = 4;
const LIST_SUFFIX: &str = ".list";

/// The chunks of a folder. The servers put a folder into a launch only if the job may have it.
type List = (ContentId, Arc<OnceCell<Vec<ContentId>>>);

pub(crate) struct DirCache {
    path: PathBuf,
    state: Mutex<State>,
    /// Keeps a job from uploading a chunk with the id of another job's archive.
    salt: uuid::Uuid,
}

#[derive(Default)]
struct State {
    /// The newest first.
    lists: VecDeque<List>,
    /// Each with the number of its last use.
    chunks: BTreeMap<ContentId, (u64, Arc<Chunk>)>,
    uses: u64,
}

struct Chunk {
    id: ContentId,
    path: PathBuf,
    /// Set once the file is known to be whole.
    bytes: OnceCell<u64>,
    /// What an earlier agent has left.
    found_bytes: u64,
    /// What an archive lacks.
    warning: OnceCell<String>,
}

/// The cache keeps these chunks while this lives.
pub(crate) struct Fetched(Vec<Arc<Chunk>>);

/// A cancelled start may still be writing the same file, so each writer has its own draft.
fn create_draft(path: &Path) -> io::Result<NamedTempFile> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    draft_beside(path, 0o666)
}

impl Fetched {
    pub(crate) fn warning(&self) -> Option<String> {
        self.0.first()?.warning.get().cloned()
    }

    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.0.iter().map(|chunk| chunk.path.clone()).collect()
    }
}

impl Chunk {
    fn size(&self) -> u64 {
        self.bytes.get().copied().unwrap_or(self.found_bytes)
    }

    /// A file of an earlier agent may be cut short, because none is synced.
    async fn fetch(&self, client: &Client, agent: &str, allocation: &str) -> Result<u64, String> {
        let id = self.id;
        let path = self.path.clone();
        let kept =
            blocking(move || Ok(fs::read(path).ok().filter(|bytes| ContentId::of(bytes) == id))).await?;
        if let Some(bytes) = kept {
            return Ok(bytes.len() as u64);
        }
        let bytes = until_answered(|| client.dir_chunk_of(agent, allocation, id)).await;
        let bytes = bytes.map_err(|error| error.to_string())?;
        let path = self.path.clone();
        blocking(move || store(&path, id, &bytes)).await
    }
}

fn store(path: &Path, id: ContentId, bytes: &[u8]) -> io::Result<u64> {
    if ContentId::of(bytes) != id {
        return Err(io::Error::other(format!("chunk {id} has arrived damaged")));
    }
    write(path, bytes).map(|()| bytes.len() as u64)
}

/// With the list, a process starts from the cache while the store is away.
fn read_list(path: &Path) -> Option<List> {
    let id = path.file_name()?.to_str()?.strip_suffix(LIST_SUFFIX)?.parse().ok()?;
    let chunks: Vec<ContentId> = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    Some((id, Arc::new(chunks.into())))
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = create_draft(path)?;
    io::Write::write_all(draft.as_file_mut(), bytes)?;
    draft.persist(path)?;
    Ok(())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| error.to_string())
}

impl DirCache {
    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> Self {
        let mut state = State::default();
        for file in fs::read_dir(&path).into_iter().flatten().flatten() {
            if let Some(list) = read_list(&file.path()) {
                state.lists.push_back(list);
                continue;
            }
            let Some(id) = file.file_name().to_str().and_then(|name| name.parse().ok()) else {
                let _a_draft = fs::remove_file(file.path());
                continue;
            };
            let found_bytes = file.metadata().map_or(0, |found| found.len());
            let chunk = Chunk {
                id,
                path: file.path(),
                bytes: OnceCell::new(),
                warning: OnceCell::new(),
                found_bytes,
            };
            state.chunks.insert(id, (0, Arc::new(chunk)));
        }
        Self { path, state: Mutex::new(state), salt: uuid::Uuid::new_v4() }
    }

    /// Waits through an outage of the servers or the store. Tasks that start together share each fetch.
    pub(crate) async fn fetch(
        &self,
        work: &Work,
        id: ContentId,
        client: &Client,
        agent: &str,
    ) -> Result<Fetched, String> {
        let allocation = &work.allocation_id.to_string();
        let failed = |problem: String| format!("the job's folder cannot be fetched: {problem}");
        let list = self.list_of(id);
        let ask = || async {
            let answer = until_answered(|| client.dir_of(agent, allocation)).await;
            let ids = answer.map_err(|error| error.to_string())?.chunk_ids;
            let path = self.list_path(id);
            blocking(move || write(&path, &serde_json::to_vec(&ids)?).map(|()| ids)).await
        };
        let ids = list.get_or_try_init(ask).await.map_err(failed)?;
        let chunks = self.take(ids);
        let fetch = |chunk: Arc<Chunk>| async move {
            chunk.bytes.get_or_try_init(|| chunk.fetch(client, agent, allocation)).await.map(drop)
        };
        let fetches = futures::stream::iter(chunks.clone()).map(fetch).buffer_unordered(FETCHES_AT_ONCE);
        fetches.try_collect::<()>().await.map_err(failed)?;
        self.shrink_to(BYTES_MAX);
        Ok(Fetched(chunks))
    }

    /// The archive with this name. Tasks that start together share one `write`, which returns a warning.
    pub(crate) async fn get_or_write<Writing: Future<Output = Result<Option<String>, InputError>>>(
        &self,
        name: &str,
        write: impl FnOnce(fs::File) -> Writing,
    ) -> Result<Fetched, InputError> {
        let chunks = self.take(&[ContentId::of(format!("{} {name}", self.salt).as_bytes())]);
        let archive = &chunks[0];
        let create = || async {
            let (file, draft) = create_draft(&archive.path)?.into_parts();
            if let Some(warning) = write(file).await? {
                let _an_earlier_try_has_set_it = archive.warning.set(warning);
            }
            draft.persist(&archive.path).map_err(io::Error::from)?;
            Ok::<_, InputError>(archive.path.metadata()?.len())
        };

        archive.bytes.get_or_try_init(create).await?;
        self.shrink_to(BYTES_MAX);
        Ok(Fetched(chunks))
    }

    fn list_path(&self, id: ContentId) -> PathBuf {
        self.path.join(format!("{id}{LIST_SUFFIX}"))
    }

    fn list_of(&self, id: ContentId) -> Arc<OnceCell<Vec<ContentId>>> {
        let lists = &mut locked(&self.state).lists;
        let known = lists.iter().position(|list| list.0 == id).and_then(|at| lists.remove(at));
        let list = Arc::clone(&lists.push_front_mut(known.unwrap_or_else(|| (id, Arc::default()))).1);

        for (old, _) in lists.drain(LISTS_MAX.min(lists.len())..) {
            let _the_next_agent_tries_again = fs::remove_file(self.list_path(old));
        }
        list
    }

    fn take(&self, ids: &[ContentId]) -> Vec<Arc<Chunk>> {
        let State { chunks, uses, .. } = &mut *locked(&self.state);
        *uses += 1;
        let take = |id: &ContentId| {
            let path = self.path.join(id.to_string());
            // An operator may have emptied the cache.
            let known = chunks.remove(id).filter(|(_, known)| !known.bytes.initialized() || path.exists());
            let new = || {
                Arc::new(Chunk {
                    id: *id,
                    path,
                    bytes: OnceCell::new(),
                    warning: OnceCell::new(),
                    found_bytes: 0,
                })
            };
            let chunk = known.map_or_else(new, |(_, known)| known);
            chunks.insert(*id, (*uses, Arc::clone(&chunk)));
            chunk
        };
        ids.iter().map(take).collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        locked(&self.state).chunks.values().map(|(_, chunk)| chunk.size()).sum()
    }

    /// Removes unused chunks until the others have at most `bytes_max`.
    pub(crate) fn shrink_to(&self, bytes_max: u64) {
        let chunks = &mut locked(&self.state).chunks;
        let mut total: u64 = chunks.values().map(|(_, chunk)| chunk.size()).sum();
        if total <= bytes_max {
            return;
        }
        let unused = chunks.iter().filter(|(_, (_, chunk))| Arc::strong_count(chunk) == 1);
        let mut unused: Vec<_> = unused.map(|(id, (used, _))| (std::cmp::Reverse(*used), *id)).collect();
        unused.sort_unstable();
        while total > bytes_max
            && let Some((_, chunk)) = unused.pop().and_then(|(_, id)| chunks.remove(&id))
        {
            total -= chunk.size();
            // The next agent counts a file that stays.
            let _ = fs::remove_file(&chunk.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunk_that_was_used_longest_ago_goes_unless_a_start_needs_it() {
        let folder = tempfile::tempdir().unwrap();
        let [a, b, c] = [b"a", b"b", b"c"].map(|bytes| {
            let id = ContentId::of(bytes);
            store(&folder.path().join(id.to_string()), id, bytes).unwrap();
            id
        });
        let cache = DirCache::open(folder.path().to_owned());
        let needed = cache.take(&[a]);
        [b, c].iter().for_each(|id| drop(cache.take(&[*id])));
        let kept = || [a, b, c].map(|id| folder.path().join(id.to_string()).exists());
        cache.shrink_to(2);
        assert_eq!(kept(), [true, false, true]);
        assert_eq!(cache.bytes(), 2);
        cache.shrink_to(0);
        assert_eq!(kept(), [true, false, false]);
        drop(needed);
        assert!(store(&folder.path().join("x"), a, b"other").is_err());
    }
}

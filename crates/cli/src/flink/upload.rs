//! Brings an application's local files to the cluster: through the store, or else the storage directory.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::cluster::store::{CHUNK_BYTES_MAX, ContentId, DIR_BYTES_MAX, DirAccess, NewDir};
use slotkeeper_api::flink::FILES_VARIABLE;
use slotkeeper_api::framework::requirements::RequirementSpec;
use slotkeeper_api::ids::QueueName;
use slotkeeper_client::Client;

use super::artifact::local_folder;
use super::controller::Controller;
use super::file::Wanted;
use super::specification::{Specification, option_of};
use crate::exit::Exit;
use crate::failure::Failure;

/// Where a process finds the uploaded programs. Stored versions name them by this absolute path.
pub(super) const FOLDER: &str = "/proc/self/cwd/.slotkeeper/";
const FOLDER_IN_UPLOAD: &str = ".slotkeeper";
pub(super) const TOO_LARGE: &str = "an application's local files have at most 512 MiB together";
/// A larger file gets chunks of its own, so that it is sent once although its neighbours change.
const SMALL_BYTES_MAX: usize = 1 << 20;
const TAR_BLOCK_BYTES: usize = 512;
const UPLOADS_AT_ONCE: usize = 4;

pub(super) enum Content {
    Folder,
    File { bytes: Vec<u8>, is_executable: bool },
}

/// The way of the files. Nothing is written before [`Upload::send`].
pub(super) enum Upload {
    Nothing,
    StorageDir(PathBuf),
    Store { queue: QueueName, dir: NewDir, id: ContentId, chunks: Vec<Bytes>, has_private_files: bool },
}

impl Upload {
    /// Chooses the way, and makes the options of `wanted` name the copies.
    pub(super) async fn plan(
        wanted: &mut Wanted,
        controller: &Controller<'_>,
        queue: &QueueName,
        current: Option<&Specification>,
    ) -> Result<Self, Failure> {
        let private_field = wanted.private.fields().next().map(|(field, _)| field);
        let largest = wanted.artifacts.iter().max_by_key(|artifact| artifact.bytes);
        let Some(field) = private_field.or(largest.map(|artifact| artifact.field.as_str())) else {
            return Ok(Self::Nothing);
        };

        let obstacle = obstacle_to_store(wanted, &controller.context.client).await?;
        let folder =
            wanted.up.storage_dir.as_deref().and_then(local_folder).filter(|_| private_field.is_none());
        // A new store must not turn an unchanged file into an upgrade.
        let is_in_use =
            |folder: &Path| current.is_some_and(|current| names_all_copies(current, wanted, folder));
        if let Some(folder) =
            folder.map(PathBuf::from).filter(|folder| obstacle.is_some() || is_in_use(folder))
        {
            name_copies(wanted, &folder)?;
            return Ok(Self::StorageDir(folder));
        }

        match obstacle {
            None => Self::plan_for_store(wanted, current, controller, queue).await,
            Some(obstacle) if private_field.is_some() => Err(wanted.source.invalid(field, obstacle)),
            Some(obstacle) => Err(wanted.source.invalid(field, obstacle).with_hint(
                "give a `storage_dir` that this machine shares; or upload the file, and give its URI",
            )),
        }
    }

    async fn plan_for_store(
        wanted: &mut Wanted,
        current: Option<&Specification>,
        controller: &Controller<'_>,
        queue: &QueueName,
    ) -> Result<Self, Failure> {
        let context = controller.context;
        let mut entries: Vec<_> = std::mem::take(&mut wanted.private.entries).into_iter().collect();
        let is_private = !entries.is_empty();

        // The controller needs no jar, and stops reading at the first large program.
        wanted.artifacts.sort_by_key(|artifact| artifact.bytes);
        for artifact in &wanted.artifacts {
            let bytes =
                artifact.content().map_err(|problem| wanted.source.invalid(&artifact.field, &problem))?;
            let path = Path::new(FOLDER_IN_UPLOAD).join(&artifact.copy);
            entries.push((path, Content::File { bytes, is_executable: false }));
        }
        let chunks =
            pack(entries).map_err(|error| Failure::usage(format!("the files cannot be packed: {error}")))?;

        let mut dir = NewDir {
            chunk_ids: chunks.iter().map(|chunk| ContentId::of(chunk)).collect(),
            access: Some(DirAccess::Queue),
            job_id: controller.name.controller().parse().ok(),
            dry_run: false,
        };
        let name = async |dir: &NewDir| {
            context.client.create_dir(&NewDir { dry_run: true, ..dir.clone() }, Some(queue)).await
        };

        // A new id would turn an unchanged file into an upgrade. The servers protect the id that is in use.
        let mut named = name(&dir).await?;
        if current.and_then(|current| current.jobmanagers.dir_id.clone()) != Some(named.dir_id.to_string()) {
            dir.access = Some(DirAccess::Owner);
            named = name(&dir).await?;
        }
        if is_private {
            wanted.up.options.push(format!("{}={}", option_of("upload"), named.dir_id));
        }
        if is_private && named.owner.is_none() && context.client.credentials().token().is_some() {
            context.printer.talk(&format!(
                "warning: all tenants of `{queue}` can read `files` and `env_files`, because the token that \
                 created the application has no `user`"
            ));
        }
        Ok(Self::Store { queue: queue.clone(), dir, id: named.dir_id, chunks, has_private_files: is_private })
    }

    pub(super) fn add_to(&self, jobmanagers: &mut RequirementSpec) {
        let Self::Store { id, has_private_files, .. } = self else { return };
        jobmanagers.dir_id = Some(id.to_string());
        if let Some(launch) = &mut jobmanagers.launch
            && *has_private_files
        {
            launch.env.insert(FILES_VARIABLE.to_owned(), "1".to_owned());
        }
    }

    pub(super) async fn send(self, wanted: &Wanted, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Nothing => Ok(()),
            Self::StorageDir(folder) => {
                wanted.artifacts.iter().try_for_each(|artifact| artifact.store(&folder))
            }
            Self::Store { queue, dir, id, chunks, .. } => {
                let chunks = futures::stream::iter(dir.chunk_ids.clone().into_iter().zip(chunks));
                let uploads = chunks.map(|(id, bytes)| client.put_dir_chunk(id, bytes, Some(&queue)));
                uploads.buffer_unordered(UPLOADS_AT_ONCE).try_collect::<()>().await?;

                if client.create_dir(&dir, Some(&queue)).await?.dir_id != id {
                    let failure = Failure::new(Exit::Refused, "the store or the owner has changed meanwhile");
                    return Err(failure.with_hint("nothing has stopped; run this command again"));
                }
                Ok(())
            }
        }
    }
}

async fn obstacle_to_store(wanted: &Wanted, client: &Client) -> Result<Option<&'static str>, Failure> {
    let bytes = wanted.private.bytes + wanted.artifacts.iter().map(|artifact| artifact.bytes).sum::<u64>();
    Ok(if bytes > DIR_BYTES_MAX {
        Some(TOO_LARGE)
    } else if !client.store().await?.configured {
        Some("the cluster has no store to carry local files; its servers need the option `store`")
    } else {
        None
    })
}

fn names_all_copies(version: &Specification, wanted: &Wanted, folder: &Path) -> bool {
    let options = version.options();
    let mut copies =
        wanted.artifacts.iter().map(|artifact| folder.join(&artifact.copy).display().to_string());
    copies.all(|copy| options.values().any(|value| value.contains(&copy)))
}

/// Makes the options name the copies in the storage directory.
fn name_copies(wanted: &mut Wanted, folder: &Path) -> Result<(), Failure> {
    let plain = folder.join("").display().to_string();
    let quoted = serde_json::json!(plain).to_string();
    for option in wanted.up.options.iter_mut().filter(|option| option.contains(FOLDER)) {
        if option.starts_with(option_of("python_files")) && plain.contains(',') {
            return Err(wanted.source.invalid("python_files", "Flink cannot read a path with a comma"));
        }
        let is_json = option.starts_with(option_of("jars"));
        *option = option.replace(FOLDER, if is_json { &quoted[1..quoted.len() - 1] } else { &plain });
    }
    Ok(())
}

/// The chunks of a tar stream. Equal entries give equal chunks.
fn pack(entries: Vec<(PathBuf, Content)>) -> io::Result<Vec<Bytes>> {
    let mut chunks = Vec::new();
    let mut cut = |stream: &mut Vec<u8>| {
        let bytes = Bytes::from(std::mem::take(stream));
        chunks.extend(bytes.chunks(CHUNK_BYTES_MAX).map(|chunk| bytes.slice_ref(chunk)));
    };

    let mut archive = tar::Builder::new(Vec::new());
    let mut written = BTreeSet::from([PathBuf::new()]);
    for (path, content) in entries {
        let missing: Vec<_> = path.ancestors().filter(|part| written.insert(part.to_path_buf())).collect();
        for part in missing.into_iter().rev() {
            append(&mut archive, part, if part == path { &content } else { &Content::Folder })?;
        }

        if let Content::File { bytes, .. } = content
            && bytes.len() > SMALL_BYTES_MAX
        {
            // Its header stays in the earlier chunk, so the controller need not fetch the next.
            let stream = archive.get_mut();
            let mut own = stream.split_off(stream.len() - bytes.len().next_multiple_of(TAR_BLOCK_BYTES));
            cut(stream);
            cut(&mut own);
        }
    }
    cut(&mut archive.into_inner()?);
    Ok(chunks)
}

fn append(archive: &mut tar::Builder<Vec<u8>>, path: &Path, content: &Content) -> io::Result<()> {
    let (kind, bytes, is_executable) = match content {
        Content::Folder => (tar::EntryType::Directory, &[][..], true),
        Content::File { bytes, is_executable } => (tar::EntryType::Regular, &bytes[..], *is_executable),
    };
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(if is_executable { 0o755 } else { 0o644 });
    header.set_size(bytes.len() as u64);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, path, bytes)
}

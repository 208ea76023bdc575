//! Copies a replicated store into a backup, and checks that it has every chunk that its objects name.

use std::collections::BTreeSet;
use std::path::Path;

use futures::StreamExt as _;
use indicatif::{HumanBytes, ProgressBar};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::StoredObject;
use slotkeeper_server::store_backup::{ArchiveWriter, chunks_named_by, earlier_packs, owner_of};

use super::backup::unwritable;
use crate::context::Context;
use crate::failure::Failure;

const DOWNLOADS_AT_ONCE: usize = 8;

enum Download {
    Found(bytes::Bytes),
    Missing,
    Damaged,
}

async fn download(key: &str, context: &Context) -> Result<Download, Failure> {
    match context.client.backup_object(key).await {
        Ok(bytes) => Ok(Download::Found(bytes)),
        Err(error) if error.code() == Some(ProblemCode::NotFound) => Ok(Download::Missing),
        Err(error) if error.code() == Some(ProblemCode::OutputRemoved) => Ok(Download::Damaged),
        Err(error) => Err(error.into()),
    }
}

struct StoreCopy<'a> {
    archive: &'a mut ArchiveWriter,
    path: &'a Path,
    context: &'a Context,
    /// The objects so far of the present job or queue. Its chunks are listed before its packs and folders.
    seen: BTreeSet<String>,
    /// The chunks of jobs that no pack has named so far.
    unnamed: BTreeSet<String>,
    lost: Vec<String>,
}

/// Returns the keys of the missing and damaged objects, which it leaves out.
pub(super) async fn download_store(
    archive: &mut ArchiveWriter,
    path: &Path,
    progress: &ProgressBar,
    context: &Context,
) -> Result<Vec<String>, Failure> {
    let mut copy = StoreCopy {
        archive,
        path,
        context,
        seen: BTreeSet::new(),
        unnamed: BTreeSet::new(),
        lost: Vec::new(),
    };
    let mut total_bytes = 0;
    let mut next = Some(String::new());
    while let Some(after_key) = next {
        let page = context.client.backup_objects(&after_key).await?;
        next = page.next_after_key;

        let mut downloads = futures::stream::iter(page.items)
            .map(|object| async { (download(&object.key, context).await, object) })
            .buffered(DOWNLOADS_AT_ONCE);
        while let Some((download, object)) = downloads.next().await {
            copy.add(&object, download?).await?;
            total_bytes += object.bytes;
            progress.set_message(format!("downloading the store: {}", HumanBytes(total_bytes)));
        }
    }

    copy.find_lost_packs().await?;

    // Only the state names folders and the files of the history.
    let store = context.client.store().await?;
    for key in store.damaged_objects.into_iter().filter(|key| key.contains("/dirs/")) {
        if !matches!(download(&key, context).await?, Download::Found(_)) {
            copy.lost.push(key);
        }
    }
    let lost_files = store.lost_files.into_iter().map(|file| file.key);
    Ok(Vec::from_iter(copy.lost.into_iter().chain(lost_files).collect::<BTreeSet<_>>()))
}

impl StoreCopy<'_> {
    async fn add(&mut self, object: &StoredObject, download: Download) -> Result<(), Failure> {
        if self.seen.first().is_some_and(|earlier| owner_of(earlier) != owner_of(&object.key)) {
            self.seen.clear();
        }

        match download {
            Download::Found(bytes) => {
                if object.key.starts_with("jobs/") && object.key.contains("/chunks/") {
                    self.unnamed.insert(object.key.clone());
                }
                for chunk in chunks_named_by(&object.key, &bytes) {
                    self.unnamed.remove(&chunk);
                    self.add_named_chunk(chunk, object).await?;
                }
                self.write(&object.key, object, &bytes)?;
            }
            Download::Damaged => self.lost.push(object.key.clone()),
            // The cluster has removed it since the listing.
            Download::Missing => return Ok(()),
        }
        self.seen.insert(object.key.clone());
        Ok(())
    }

    /// A chunk that the listing lacked may have been uploaded since.
    async fn add_named_chunk(&mut self, chunk: String, named_by: &StoredObject) -> Result<(), Failure> {
        if !self.seen.insert(chunk.clone()) {
            return Ok(());
        }
        if let Download::Found(bytes) = download(&chunk, self.context).await? {
            return self.write(&chunk, named_by, &bytes);
        }

        // The cluster removes a chunk only after the object that names it.
        if !matches!(download(&named_by.key, self.context).await?, Download::Missing) {
            self.lost.push(chunk);
        }
        Ok(())
    }

    /// Nothing in the cluster names a pack, and a chunk without one may be an unfinished upload. So only the
    /// backup that this one would replace can tell that a pack is missing.
    async fn find_lost_packs(&mut self) -> Result<(), Failure> {
        if self.unnamed.is_empty() {
            return Ok(());
        }

        let jobs = self.unnamed.iter().map(|chunk| owner_of(chunk)).collect();
        for (pack, chunks) in earlier_packs(self.path, &jobs) {
            // If the chunk has gone too, the cluster has removed the job meanwhile.
            if let Some(chunk) = chunks.iter().find(|chunk| self.unnamed.contains(*chunk))
                && matches!(download(chunk, self.context).await?, Download::Found(_))
            {
                self.lost.push(pack);
            }
        }
        Ok(())
    }

    fn write(&mut self, key: &str, dated_as: &StoredObject, bytes: &[u8]) -> Result<(), Failure> {
        self.archive
            .add(key, dated_as.written_at.unix_ms, bytes)
            .map_err(|error| unwritable(self.path, &error))
    }
}

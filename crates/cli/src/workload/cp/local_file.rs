//! Writes the local copy of one file.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use slotkeeper_api::workload::output::FileEntry;
use slotkeeper_base::files;

use crate::exit::Exit;
use crate::failure::Failure;

/// Replaces an earlier file only after the last piece. Returns the number of bytes.
pub(super) async fn write(
    path: &Path,
    entry: &FileEntry,
    mut pieces: impl Stream<Item = Result<Bytes, Failure>> + Unpin,
    show_progress: impl Fn(u64),
) -> Result<u64, Failure> {
    let failed = |error| not_written(path, &error);
    // A name such as `/dev/stdout` is written through, never replaced.
    let is_replaced = !path.symlink_metadata().is_ok_and(|found| !found.is_file());
    let mode = if entry.executable { 0o777 } else { 0o666 };
    let (mut file, draft) = if is_replaced {
        let (file, draft) = files::draft_beside(path, mode).map_err(failed)?.into_parts();
        (file, Some(draft))
    } else {
        let file = File::options().write(true).create(true).truncate(true).mode(mode).open(path);
        (file.map_err(failed)?, None)
    };

    let mut bytes = 0;
    while let Some(piece) = pieces.try_next().await? {
        file.write_all(&piece).map_err(failed)?;
        bytes += piece.len() as u64;
        show_progress(bytes);
    }

    if let Some(draft) = draft {
        draft.persist(path).map_err(|failure| failed(failure.error))?;
    }
    Ok(bytes)
}

pub(super) fn not_written(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{path:?} cannot be written: {error}"))
}

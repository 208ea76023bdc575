//! Decodes text files, replaces files at once, finds a user's folders, and measures and removes directory
//! trees that other programs have written. The last two follow no symbolic link.

use std::borrow::Cow;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Bytes that are no text. The message quotes nothing, because they can be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text; save the file as UTF-8, or from a spreadsheet as \"CSV UTF-8\"")]
pub struct NotText {
    line: usize,
}

/// The text of a file that a user has written: UTF-8, or UTF-16 with a byte-order mark. It has no NUL.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    match text.find(|letter| letter == '\0' || (has_errors && letter == char::REPLACEMENT_CHARACTER)) {
        Some(offset) => Err(NotText { line: text[..offset].matches('\n').count() + 1 }),
        None => Ok(text),
    }
}

/// Reads a file with [`decode_text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&fs::read(path)?).map(Cow::into_owned).map_err(io::Error::other)
}

/// The text of a regular file, if the file belongs to this user.
pub fn read_own(path: &Path) -> Option<String> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if !metadata.is_file() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return None;
    }
    fs::read_to_string(path).ok()
}

/// Slotkeeper's folder in this user's folder for configuration.
pub fn config_dir() -> Option<PathBuf> {
    xdg_dir("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config/slotkeeper")))
}

/// Slotkeeper's folder in this user's folder for caches.
pub fn cache_dir() -> Option<PathBuf> {
    xdg_dir("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache/slotkeeper")))
}

/// The XDG specification says to ignore a relative path.
fn xdg_dir(variable: &str) -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os(variable)?);
    folder.is_absolute().then(|| folder.join("slotkeeper"))
}

/// The default place of a folder in which work runs: `name` in this user's folder for state.
pub fn state_dir(name: &str) -> Option<PathBuf> {
    if let Some(state) = xdg_dir("XDG_STATE_HOME") {
        return Some(state.join(name));
    }

    // The work of root's agents runs as other users, which cannot enter root's home.
    let in_home = std::env::home_dir()?.join(".local/state/slotkeeper").join(name);
    if rustix::process::geteuid().is_root() && in_home.starts_with("/root") && !in_home.exists() {
        return Some(Path::new("/var/lib/slotkeeper-root").join(name));
    }
    Some(in_home)
}

/// Creates the missing folders of `path`. Whatever the umask, other users can pass through them.
pub fn create_passable(path: &Path) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    missing.iter().try_for_each(|folder| fs::set_permissions(folder, Permissions::from_mode(0o711)))
}

/// A new file beside `path`, which is removed unless the caller persists it. The umask applies to `mode`.
pub fn draft_beside(path: &Path, mode: u32) -> io::Result<NamedTempFile> {
    let permissions = Permissions::from_mode(mode);
    tempfile::Builder::new().prefix(".slotkeeper-").permissions(permissions).tempfile_in(folder_of(path))
}

/// Gives a draft the name `path`, so that the file survives a power cut.
pub fn persist_durably(draft: NamedTempFile, path: &Path) -> io::Result<()> {
    draft.as_file().sync_all()?;
    draft.persist(path)?;
    fs::File::open(folder_of(path))?.sync_all()
}

/// Replaces a file at once. It gets `mode`, whatever the umask.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let mut draft = draft_beside(path, mode)?;
    draft.as_file().set_permissions(Permissions::from_mode(mode))?;
    draft.as_file_mut().write_all(content.as_ref())?;
    draft.persist(path)?;
    Ok(())
}

/// Replaces a file at once and durably. It, and any folder that is created for it, is closed to other users.
pub fn write_private(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let write = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder_of(path))?;
        let mut draft = draft_beside(path, 0o600)?;
        draft.as_file_mut().write_all(content.as_ref())?;
        persist_durably(draft, path)
    };
    write().map_err(|error| {
        io::Error::new(error.kind(), format!("{} cannot be written: {error}", path.display()))
    })
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Removes a tree, also one with read-only directories. A missing tree is no error.
pub fn remove_tree(top: &Path) -> io::Result<()> {
    let remove = || match fs::remove_dir_all(top) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    remove().or_else(|_| {
        walk(top, |path, found| {
            if found.is_dir() && found.mode() & 0o700 != 0o700 {
                // The second removal reports a directory that stays closed.
                let _ = fs::set_permissions(path, Permissions::from_mode(found.mode() | 0o700));
            }
        });
        remove()
    })
}

/// The disk space of everything in a tree that this process can see.
pub fn tree_bytes(top: &Path) -> u64 {
    let mut bytes = 0_u64;
    walk(top, |_, found| bytes = bytes.saturating_add(found.blocks().saturating_mul(BLOCK_BYTES)));
    bytes
}

/// Visits each directory before its entries.
fn walk(top: &Path, mut visit: impl FnMut(&Path, &Metadata)) {
    let mut open = vec![top.to_owned()];
    while let Some(path) = open.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        visit(&path, &found);
        if found.is_dir() {
            open.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_with_closed_directories_is_removed_and_the_target_of_a_link_stays() {
        let base = tempfile::tempdir().unwrap();
        let (top, outside) = (base.path().join("top"), base.path().join("outside"));
        for dir in [top.join("a/b"), outside.clone()] {
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("file"), vec![1; 1 << 20]).unwrap();
        }
        std::os::unix::fs::symlink(&outside, top.join("a/link")).unwrap();
        assert!((1 << 20..2 << 20).contains(&tree_bytes(&top)));
        for (dir, mode) in [(top.join("a/b"), 0), (top.join("a"), 0o555), (outside.clone(), 0o555)] {
            fs::set_permissions(dir, Permissions::from_mode(mode)).unwrap();
        }
        remove_tree(&top).unwrap();
        assert!(!top.exists() && outside.join("file").exists());
        assert_eq!(outside.metadata().unwrap().mode() & 0o777, 0o555);
        remove_tree(&top).unwrap();
        remove_tree(&outside).unwrap();
    }
}

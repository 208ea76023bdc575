//! Packs a folder of Python files as a zip archive. The same files always give the same bytes.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Below the limits of the zip format without its extensions.
const BYTES_MAX: u64 = 256 << 20;
const FILES_MAX: usize = 65_000;
/// Also ends a circle of links.
const DEPTH_MAX: usize = 32;
/// Version 2.0, names in UTF-8, no compression, and midnight of 1 January 1980.
const FIXED_FIELDS: [u16; 5] = [20, 1 << 11, 0, 0, 0x21];

/// A package keeps its name. The content of any other folder goes to the top. `skipped` is never entered.
pub(super) fn pack(folder: &Path, skipped: &Path) -> io::Result<Vec<u8>> {
    let folder = folder.canonicalize()?;
    let package = folder.file_name().filter(|_| folder.join("__init__.py").is_file());
    let prefix = package.map(|name| format!("{}/", name.to_string_lossy())).unwrap_or_default();
    let mut listing = Listing { files: Vec::new(), bytes: 0, skipped: skipped.canonicalize().ok() };
    listing.add(&folder, &prefix)?;
    if listing.files.is_empty() {
        return Err(io::Error::other("it has no files"));
    }
    listing.files.sort();
    zip(&listing.files)
}

struct Listing {
    files: Vec<(String, PathBuf)>,
    bytes: u64,
    skipped: Option<PathBuf>,
}

impl Listing {
    fn add(&mut self, folder: &Path, prefix: &str) -> io::Result<()> {
        if prefix.matches('/').count() > DEPTH_MAX {
            return Err(io::Error::other(format!("its folders are more than {DEPTH_MAX} deep")));
        }
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.starts_with('.') || name == "__pycache__" || path.join("pyvenv.cfg").exists() {
                continue;
            }
            let metadata = fs::metadata(&path)
                .map_err(|error| io::Error::new(error.kind(), format!("`{prefix}{name}`: {error}")))?;
            if metadata.is_dir() && path.canonicalize().ok() != self.skipped {
                self.add(&path, &format!("{prefix}{name}/"))?;
            } else if metadata.is_file() {
                self.bytes += metadata.len();
                self.files.push((format!("{prefix}{name}"), path));
            }
            if self.bytes > BYTES_MAX || self.files.len() > FILES_MAX {
                let limits = format!("it has more than {} MiB or {FILES_MAX} files", BYTES_MAX >> 20);
                return Err(io::Error::other(limits));
            }
        }
        Ok(())
    }
}

fn zip(files: &[(String, PathBuf)]) -> io::Result<Vec<u8>> {
    let short = |size: usize| u16::try_from(size).map(u16::to_le_bytes).map_err(io::Error::other);
    let long = |size: usize| u32::try_from(size).map(u32::to_le_bytes).map_err(io::Error::other);
    let mut archive = Vec::new();
    let mut directory = Vec::new();
    for (name, path) in files {
        let content = fs::read(path)?;
        let mut header: Vec<u8> = FIXED_FIELDS.iter().flat_map(|field| field.to_le_bytes()).collect();
        header.extend(crc32fast::hash(&content).to_le_bytes());
        header.extend(long(content.len())?.repeat(2));
        header.extend(short(name.len())?);
        header.extend([0; 2]);

        directory.extend(b"PK\x01\x02\x14\x00");
        directory.extend(&header);
        // No comment, the first disk, and no attributes.
        directory.extend([0; 10]);
        directory.extend(long(archive.len())?);
        directory.extend(name.as_bytes());

        archive.extend(b"PK\x03\x04");
        archive.extend(header);
        archive.extend(name.as_bytes());
        archive.extend(content);
    }
    let start = long(archive.len())?;
    archive.extend(&directory);
    archive.extend(b"PK\x05\x06\0\0\0\0");
    archive.extend(short(files.len())?.repeat(2));
    archive.extend(long(directory.len())?);
    archive.extend(start);
    archive.extend([0; 2]);
    Ok(archive)
}

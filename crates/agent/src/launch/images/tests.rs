//! Layers that try to leave their root, and the forms of whiteouts. `tests/system/containers` compares with
//! umoci.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use tar::EntryType::{self, Char, Directory, Link, Regular, Symlink};

/// Writes the names as they are, which the library's own checks would refuse.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (kind, name, text) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(if kind.is_dir() { 0o555 } else { 0o4111 });
        let content = if *kind == Regular { text } else { "" };
        header.set_link_name_literal(if *kind == Regular { "" } else { text }).unwrap();
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn unpacked(base: &Path, blob: &[u8], mut room: u64) -> io::Result<bool> {
    fs::write(base.join("blob"), blob).unwrap();
    slotkeeper_base::files::remove_tree(&base.join("root")).unwrap();
    fs::create_dir(base.join("root")).unwrap();
    let mut reserve =
        |bytes| room.checked_sub(bytes).map(|left| room = left).ok_or(io::Error::other("no room"));
    super::unpack::unpack(File::open(base.join("blob"))?, File::open(base.join("root"))?, &mut reserve)
}

#[test]
fn no_entry_reaches_outside_the_root() {
    let base = tempfile::tempdir().unwrap();
    let outside = base.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "kept").unwrap();
    let absolute = outside.to_str().unwrap();
    let before = outside.metadata().unwrap().mode();
    for entries in [
        &[(Regular, "../outside/x", "1")][..],
        &[(Regular, &format!("{absolute}/x"), "1")],
        &[(Symlink, "a", "../outside"), (Regular, "a/secret", "1")],
        &[(Symlink, "a", absolute), (Regular, "a/x", "1")],
        &[(Symlink, "a", absolute), (Directory, "a", "")],
        &[(Symlink, "a", "../outside/secret"), (Regular, "a", "1")],
        &[(Symlink, "a", "../outside"), (Regular, "a/.wh.secret", "")],
        &[(Symlink, "a", "../outside"), (Link, "b", "a/secret")],
        &[(Link, "b", "../outside/secret")],
        &[(Regular, ".wh...", ""), (Regular, ".wh..", ""), (Regular, ".wh.", "")],
        &[(Symlink, "a", "/proc/self/cwd"), (Regular, "a/x", "1")],
    ] {
        let _refused_or_kept_inside = unpacked(base.path(), &archive(entries), u64::MAX);
        let secret = outside.join("secret");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "{entries:?}");
        assert_eq!((fs::read(&secret).unwrap(), secret.metadata().unwrap().nlink()), (b"kept".to_vec(), 1));
        assert_eq!(outside.metadata().unwrap().mode(), before, "{entries:?}");
    }
}

#[test]
fn a_small_blob_cannot_fill_the_disk() {
    let base = tempfile::tempdir().unwrap();
    let blob = zstd::encode_all(&archive(&[(Regular, "zeros", &"0".repeat(1 << 20))])[..], 1).unwrap();
    assert!(unpacked(base.path(), &blob, 1 << 19).unwrap_err().to_string().contains("no room"));
    assert!(!base.path().join("root/zeros").exists());
    assert!(unpacked(base.path(), &archive(&[(Regular, "a/b/c/d/e/f", "")]), 5 * 4096).is_err());
}

#[test]
fn whiteouts_modes_and_compressions_take_the_form_of_an_overlay() {
    let base = tempfile::tempdir().unwrap();
    let plain = archive(&[
        (Directory, "./bin", ""),
        (Regular, "./bin/tool", "1"),
        (Link, "bin/.wh.gone", "in/a/lower/layer"),
        (Regular, "bin/.wh.tool", ""),
        (Char, "dev/null", ""),
        (Regular, "replaced/file", ""),
        (Regular, "replaced", "2"),
    ]);
    let member = |part: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap()
    };
    let parts = [&plain[..700], &plain[700..]];
    let frames = parts.map(|part| zstd::encode_all(part, 1).unwrap()).concat();
    for blob in [parts.map(member).concat(), frames, plain.clone()] {
        assert!(!unpacked(base.path(), &blob, u64::MAX).unwrap());
        let found = |path: &str| base.path().join("root").join(path).symlink_metadata();
        assert_eq!(["bin", "bin/tool"].map(|path| found(path).unwrap().mode() & 0o7777), [0o755, 0o511]);
        assert!(found("bin/gone").unwrap().file_type().is_char_device());
        assert!(found("replaced").unwrap().is_file() && found("dev/null").is_err());
    }
    assert!(unpacked(base.path(), &plain[..1024], u64::MAX).is_err());
}

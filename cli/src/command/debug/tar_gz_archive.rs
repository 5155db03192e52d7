//! Writes and reads the debug bundle format: a gzip-compressed tar (ustar) archive.

use std::io::{self, Read as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use tar::{Archive, Builder, EntryType, Header};

/// A file in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArchiveEntry {
    /// Path relative to the archive's top-level directory. The full path must not exceed 99 bytes.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
}

/// Packs `files` into an archive under the top-level directory `directory`. `mtime` is Unix time in seconds.
pub(super) fn pack(directory: &str, files: &[ArchiveEntry], mtime: u64) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for ArchiveEntry { name, content } in files {
        archive.append(&header(&format!("{directory}/{name}"), content.len(), mtime)?, content.as_slice())?;
    }
    archive.into_inner()?.finish()
}

/// Extracts the first file called `name`, in any directory. Returns `None` if `packed` is not gzip data, and
/// `Some(Ok(None))` if the archive has no such file.
pub(crate) fn extract_file(packed: &[u8], name: &str) -> Option<io::Result<Option<Vec<u8>>>> {
    packed.starts_with(&[0x1f, 0x8b]).then(|| {
        for entry in Archive::new(GzDecoder::new(packed)).entries()? {
            let mut entry = entry?;
            if entry.path_bytes().rsplit(|byte| *byte == b'/').next() == Some(name.as_bytes()) {
                let mut content = Vec::new();
                entry.read_to_end(&mut content)?;
                return Ok(Some(content));
            }
        }
        Ok(None)
    })
}

/// Builds the ustar header of a regular file.
fn header(name: &str, length: usize, mtime: u64) -> io::Result<Header> {
    let length = length as u64;
    if name.len() >= 100 || length >= 1 << 33 {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("name or size of {name} exceeds the limits of the tar format"),
        ));
    }
    let mut header = Header::new_ustar();
    header.set_path(name)?;
    header.set_entry_type(EntryType::Regular);
    // Readable and writable by the owner only.
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(length);
    header.set_mtime(mtime);
    header.set_cksum();
    Ok(header)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn archive_is_readable_by_tar_and_extract_file() {
        let file =
            |name: &str, length: usize| ArchiveEntry { name: name.into(), content: vec![b'x'; length] };
        let files =
            [file("cluster.json", 0), file("brokers/1/log.txt", 512), file("brokers/2/log.txt", 1_000_001)];
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("a.tar.gz");
        std::fs::write(&archive, pack("bundle", &files, 1_766_318_400).unwrap()).unwrap();
        let tar = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(dir.path()).output().unwrap();
        assert!(tar.status.success() && tar.stderr.is_empty(), "{tar:?}");
        for ArchiveEntry { name, content } in &files {
            assert_eq!(std::fs::read(dir.path().join("bundle").join(name)).unwrap(), *content, "{name}");
        }
        let packed = std::fs::read(&archive).unwrap();
        let extract = |name: &str| extract_file(&packed, name).unwrap().unwrap();
        assert_eq!(
            (extract("log.txt").map(|log| log.len()), extract("cluster.json")),
            (Some(512), Some(Vec::new()))
        );
        assert!(extract("facts.json").is_none() && extract_file(b"{}", "facts.json").is_none());
        assert!(extract_file(&packed[..packed.len() / 2], "facts.json").unwrap().is_err());
        assert!(pack(&"long".repeat(30), &files, 0).is_err());
    }
}

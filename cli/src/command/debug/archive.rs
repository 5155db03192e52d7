//! Writes and reads the debug bundle format: a gzip-compressed tar (ustar) archive.

use std::io::{self, Read as _, Write as _};
use std::num::ParseIntError;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// The tar block size. Headers and file contents are padded to a multiple of it.
const BLOCK_SIZE: usize = 512;

/// A file in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArchiveEntry {
    /// Path relative to the archive's top-level directory. The full path must not exceed 99 bytes.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
}

/// Packs `files` into an archive under the top-level directory `directory`. `mtime` is Unix time in seconds.
pub(super) fn pack(directory: &str, files: &[ArchiveEntry], mtime: u64) -> io::Result<Vec<u8>> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    for ArchiveEntry { name, content } in files {
        packed.write_all(&header(&format!("{directory}/{name}"), content.len(), mtime)?)?;
        packed.write_all(content)?;
        packed.write_all(&vec![0; content.len().next_multiple_of(BLOCK_SIZE) - content.len()])?;
    }
    packed.write_all(&[0; 2 * BLOCK_SIZE])?;
    packed.finish()
}

/// Extracts the first file called `name`, in any directory. Returns `None` if `packed` is not gzip data, and
/// `Some(Ok(None))` if the archive has no such file.
pub(crate) fn extract_file(packed: &[u8], name: &str) -> Option<io::Result<Option<Vec<u8>>>> {
    packed.starts_with(&[0x1f, 0x8b]).then(|| {
        let mut archive = GzDecoder::new(packed);
        let mut header = [0; BLOCK_SIZE];
        loop {
            archive.read_exact(&mut header)?;
            let read_field = |from: usize, max_len: usize| {
                let field = header.get(from..from + max_len).unwrap_or_default();
                String::from_utf8_lossy(field.split(|byte| *byte == 0).next().unwrap_or_default())
                    .into_owned()
            };
            let path = read_field(0, 100);
            if path.is_empty() {
                return Ok(None);
            }
            let invalid_data = |error: ParseIntError| io::Error::new(io::ErrorKind::InvalidData, error);
            let length = u64::from_str_radix(read_field(124, 12).trim(), 8).map_err(invalid_data)?;
            let mut content = Vec::new();
            let padded_length = length.next_multiple_of(BLOCK_SIZE as u64);
            if path.rsplit('/').next() != Some(name) {
                io::copy(&mut archive.by_ref().take(padded_length), &mut io::sink())?;
                continue;
            }
            archive.take(length).read_to_end(&mut content)?;
            return Ok(Some(content));
        }
    })
}

/// Builds a ustar header (POSIX.1-1988): text fields at fixed offsets, with numbers in octal.
///
/// | offset | field | offset | field               |
/// |--------|-------|--------|---------------------|
/// | 0      | name  | 136    | modification time   |
/// | 100    | mode  | 148    | checksum            |
/// | 108    | user  | 156    | `0`: a regular file |
/// | 116    | group | 257    | `ustar`, 0, `00`    |
/// | 124    | size  |        |                     |
fn header(name: &str, length: usize, mtime: u64) -> io::Result<[u8; BLOCK_SIZE]> {
    let length = length as u64;
    if name.len() >= 100 || length >= 1 << 33 {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("name or size of {name} exceeds the limits of the tar format"),
        ));
    }
    let mut header = [0; BLOCK_SIZE];
    let mut put = |offset: usize, text: &str| {
        for (slot, byte) in header.iter_mut().skip(offset).zip(text.bytes()) {
            *slot = byte;
        }
    };
    put(0, name);
    // Readable and writable by the owner only.
    put(100, "0000600");
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{length:011o}"));
    put(136, &format!("{mtime:011o}"));
    // The checksum is computed with its own field filled with spaces.
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\0");
    put(263, "00");
    let checksum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    for (slot, byte) in header.iter_mut().skip(148).zip(format!("{checksum:06o}\0 ").bytes()) {
        *slot = byte;
    }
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

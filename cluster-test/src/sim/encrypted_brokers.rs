//! Encryption at rest in a simulation: which brokers encrypt, their root keys, and the check that their disks
//! hold no plaintext.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError, OpenOptions};
use encryption::{RandomBytes, RootKeys, generate_key_line, read_data_dir};
use engine::runtime::Random;

/// Number of root keys. All of them stay in the key source, so that an old copy of a disk can be restored.
const ROOT_KEYS: u64 = 3;
/// Number of plaintext bytes that are searched for at each end of a file.
const SAMPLE_BYTES: usize = 6;

/// Selects no broker, all brokers or a random subset, each for a third of the seeds. Uses a separate random
/// generator so that the seed's other choices are unaffected.
pub(super) fn select(seed: u64, nodes: u32, force_all: bool) -> BTreeSet<u32> {
    let random = Random::from_seed(seed ^ 0xC1F4);
    let percent = if force_all { 100 } else { 50 * random.range(0..3) };
    (1..=nodes).filter(|_| random.range(0..100) < percent).collect()
}

/// Returns the key source for one start of a broker. Its first line changes with every second start, which makes
/// the broker rotate.
pub(super) fn key_source(boot_number: u64) -> String {
    let lines: Vec<String> =
        (0..ROOT_KEYS).map(|index| key_line((boot_number / 2 + index) % ROOT_KEYS)).collect();
    lines.join("\n")
}

/// Returns a key source that fits no data directory.
pub(super) fn wrong_key_source() -> String {
    key_line(ROOT_KEYS)
}

fn key_line(number: u64) -> String {
    generate_key_line(&(Arc::new(move || Random::from_seed(number).bytes()) as RandomBytes))
}

/// Returns the decrypted view of a broker's disk.
pub(super) fn decrypt(disk: &FaultyDisk, root: &Path) -> anyhow::Result<Arc<dyn Disk>> {
    let keys = RootKeys::parse(key_source(0).as_bytes()).map_err(anyhow::Error::msg)?;
    Ok(read_data_dir(Arc::new(disk.clone()), root, Some(&keys))?)
}

/// Returns a file of an encrypted broker whose first or last bytes are stored as plaintext. A disk that is
/// powered off or corrupt is skipped.
pub(super) fn find_plaintext(disk: &FaultyDisk, root: &Path) -> Option<String> {
    let decrypted = decrypt(disk, root).ok()?;
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in disk.list(&directory).ok()? {
            let path = directory.join(&entry.name);
            if entry.is_dir {
                directories.push(path);
            } else if !["meta.properties", "keyring"].iter().any(|name| entry.name.starts_with(name))
                && has_plaintext(disk, &*decrypted, &path).unwrap_or(false)
            {
                return Some(path.display().to_string());
            }
        }
    }
    None
}

fn has_plaintext(stored: &dyn Disk, decrypted: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    let read_ends = |disk: &dyn Disk, count: usize| {
        let file = disk.open(path, OpenOptions::default())?;
        let read = |offset| {
            let mut bytes = vec![0; count];
            file.read_at(&mut bytes, offset).map(|_| bytes)
        };
        Ok::<_, DiskError>([read(0)?, read(file.len()?.saturating_sub(count as u64))?])
    };
    // The stored range is long enough to reach past the header and the padding.
    let mut ends = read_ends(decrypted, SAMPLE_BYTES)?.into_iter().zip(read_ends(stored, 8300)?);
    Ok(ends.any(|(sample, stored)| {
        // Zeros also occur in headers, holes and padding.
        sample.iter().filter(|byte| **byte == 0).count() <= 1
            && stored.windows(SAMPLE_BYTES).any(|window| window == sample)
    }))
}

#[cfg(test)]
mod tests {
    use encryption::{system_random, unlock_data_dir};

    use super::*;

    #[test]
    fn plaintext_in_the_padding_is_found() {
        let (raw, root, path) = (FaultyDisk::new(1), Path::new("/data"), Path::new("/data/file"));
        raw.create_dir_all(root).unwrap();
        let (keys, inner) =
            (RootKeys::parse(key_source(3).as_bytes()).unwrap(), Arc::new(raw.clone()) as Arc<dyn Disk>);
        let disk = unlock_data_dir(&inner, root, Some(&keys), system_random(), 0).unwrap().unwrap();
        let write = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        disk.open(path, write).unwrap().write_at(b"plaintext", 0).unwrap();
        assert_eq!(find_plaintext(&raw, root), None);
        raw.open(path, write).unwrap().write_at(b"plaintext", 4096 + 16).unwrap();
        assert_eq!(find_plaintext(&raw, root).as_deref(), Some("/data/file"));
    }
}

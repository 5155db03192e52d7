//! Tests of the encrypted disk, of startup checks and key rotation, and of conversion.

#![expect(clippy::unwrap_used, reason = "a failed step should fail the test")]

#[macro_use]
#[path = "../../../disk/tests/conformance/suite.rs"]
mod suite;

mod conversion;
mod file_model;
mod keys;
mod support;
mod torn_headers;

use std::sync::Arc;

use disk::OpenOptions;
use disk::faulty::FaultyDisk;
use encryption::{system_random, unlock_data_dir};
use suite::TestDir;

/// Wraps the disk of `dir`. The keyring is removed, because the suite expects an empty directory.
fn encrypted(mut dir: TestDir) -> TestDir {
    let keyring_dir = dir.path("keyring-dir");
    dir.disk.create_dir_all(&keyring_dir).unwrap();
    let disk = unlock_data_dir(&dir.disk, &keyring_dir, Some(&support::keys(&[1])), system_random(), 0);
    dir.disk.remove_dir_all(&keyring_dir).unwrap();
    dir.disk = Arc::new(disk.unwrap().unwrap());
    dir
}

conformance_tests!(os, encrypted(TestDir::os()));
conformance_tests!(faulty, encrypted(TestDir::simulated(FaultyDisk::new(1))));

#[test]
fn direct_write_that_is_encrypted_in_parts_reads_back() {
    let dir = encrypted(TestDir::simulated(FaultyDisk::new(1)));
    let (path, options) =
        (dir.path("file"), OpenOptions { write: true, create: true, ..OpenOptions::default() });
    let file = dir.disk.open(&path, options).unwrap();
    let content: Vec<u8> = (0..(2_u64 << 20) + 8192).step_by(8).flat_map(u64::to_le_bytes).collect();
    let buffers: Vec<&[u8]> = content.chunks(700_001).collect();
    let direct = dir.disk.open(&path, OpenOptions { direct: true, ..options }).unwrap();
    direct.write_vectored_at(&buffers, 4096).unwrap();

    let mut read = vec![0; content.len()];
    file.read_exact_at(&mut read, 4096).unwrap();
    assert!(read == content);
}

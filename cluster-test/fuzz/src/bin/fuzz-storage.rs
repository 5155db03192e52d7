//! Fuzz target that parses arbitrary bytes as a part of a metadata snapshot and as the end marker of a WAL.

#![no_main]
#![expect(clippy::disallowed_types, reason = "`fuzz_target!` can write its input to a file")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{BlockingIoRunner, Disk as _, DiskError, OpenOptions, framed_file};
use raft_store::{Wal, WalConfig, WalError, data_dir_layout, envelope_codec};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = envelope_codec::take_part(&mut &*bytes);
    // The fuzzer cannot guess the checksum of an envelope or of a slot.
    if let Ok(envelope) = envelope_codec::encode(1, 1, &bytes) {
        let _ = envelope_codec::decode::<Vec<(String, BTreeMap<u64, Vec<u128>>)>>(&envelope, 1);
    }
    let (mut fields, mut slots) = (bytes.iter().copied().chain(std::iter::repeat(0)), Vec::new());
    for (offset, len) in [(0, 24), (512, 24), (1024, 2048)] {
        slots.resize(offset, 0);
        slots.extend(framed_file::encode(*b"ALTRWEND", 1, &fields.by_ref().take(len).collect::<Vec<_>>()));
    }
    for marker in [bytes, &slots] {
        // A marker that names file 0, which no WAL has, is refused with `NotFound`.
        let result = open_wal(marker);
        let is_refused =
            matches!(result, Err(WalError::MissingEnd { .. } | WalError::Disk(DiskError::NotFound { .. })));
        assert!(result.is_ok() || is_refused, "{result:?}");
    }
});

/// Opens an empty WAL whose end marker has this content.
fn open_wal(marker: &[u8]) -> Result<(), WalError> {
    let (disk, root) = (Arc::new(FaultyDisk::without_crashes()), Path::new("/data"));
    disk.create_dir_all(root)?;
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    disk.open(&data_dir_layout::wal_end_marker(root), options)?.write_at(marker, 0)?;
    let config = WalConfig { file_bytes: 128 << 10, reserved_bytes: 0, ..WalConfig::default() };
    Wal::open(disk, BlockingIoRunner::inline(), root, config, || 1).map(drop)
}

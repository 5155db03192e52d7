//! Compares an encrypted file with a model under random operations, power cuts and concurrent access.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use disk::{AlignedBuf, Disk, DiskFile, OpenOptions, OsDisk};
use encryption::{system_random, unlock_data_dir};
use proptest::prelude::*;

use crate::support::{ROOT, content, keys, new_disk, open, path, read, unlock, write};

#[derive(Debug, Clone)]
enum FileOperation {
    /// Appends buffers of these lengths after a gap.
    Append {
        gap: usize,
        lens: Vec<usize>,
    },
    Overwrite {
        offset: usize,
        len: usize,
    },
    DirectWrite {
        unit: usize,
        units: usize,
    },
    /// An append that fails after writing an unknown prefix.
    FailedAppend(usize),
    SetLen(usize),
    Zero {
        offset: usize,
        len: usize,
    },
    Preallocate(usize),
    Read {
        offset: usize,
        len: usize,
    },
    Sync,
    PowerCut,
}

fn operation() -> impl Strategy<Value = FileOperation> {
    let size = || prop_oneof![3 => 0..40_usize, 1 => 4070..4120_usize, 1 => 0..10_000_usize];
    prop_oneof![
        6 => (prop_oneof![3 => Just(0), 1 => size()], prop::collection::vec(size(), 1..3))
            .prop_map(|(gap, lens)| FileOperation::Append { gap, lens }),
        2 => (size(), size()).prop_map(|(offset, len)| FileOperation::Overwrite { offset, len }),
        1 => (0..4_usize, 1..3_usize).prop_map(|(unit, units)| FileOperation::DirectWrite { unit, units }),
        1 => size().prop_map(FileOperation::FailedAppend),
        3 => size().prop_map(FileOperation::SetLen),
        1 => (size(), size()).prop_map(|(offset, len)| FileOperation::Zero { offset, len }),
        1 => size().prop_map(FileOperation::Preallocate),
        3 => (size(), size()).prop_map(|(offset, len)| FileOperation::Read { offset, len }),
        3 => Just(FileOperation::Sync),
        3 => Just(FileOperation::PowerCut),
    ]
}

/// The expected content of a file.
#[derive(Default)]
struct FileModel {
    bytes: Vec<u8>,
    /// For each byte, true if it has not changed since the last sync.
    is_durable: Vec<bool>,
    next_value: u8,
}

impl FileModel {
    fn resize(&mut self, len: usize) {
        self.bytes.resize(len, 0);
        self.is_durable.resize(len, false);
    }

    fn set(&mut self, offset: usize, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.resize(self.bytes.len().max(offset + bytes.len()));
            self.bytes[offset..][..bytes.len()].copy_from_slice(bytes);
            self.is_durable[offset..][..bytes.len()].fill(false);
        }
    }

    /// Records a write of new bytes, none of which is zero, and returns them.
    fn write(&mut self, offset: usize, len: usize) -> Vec<u8> {
        self.next_value = self.next_value % 200 + 1;
        let bytes: Vec<u8> = (self.next_value..self.next_value + 53).cycle().take(len).collect();
        self.set(offset, &bytes);
        bytes
    }

    /// Checks that the durable bytes survived, and continues from the content that the file has now.
    fn recover(&mut self, found: Vec<u8>) {
        let is_lost = |&index: &usize| self.is_durable[index] && found.get(index) != Some(&self.bytes[index]);
        assert_eq!((0..self.bytes.len()).find(is_lost), None, "a durable byte was lost");
        (self.is_durable, self.bytes) = (vec![true; found.len()], found);
    }
}

/// Applies an operation that cannot lose data to both the file and the model.
fn apply(operation: FileOperation, disk: &dyn Disk, file: &dyn DiskFile, model: &mut FileModel) {
    match operation {
        FileOperation::Append { gap, lens } => {
            let offset = model.bytes.len() + gap;
            let bytes = model.write(offset, lens.iter().sum());
            let (first, second) = bytes.split_at(lens[0]);
            file.write_vectored_at(&[first, &[], second], offset as u64).unwrap();
        }
        FileOperation::Overwrite { offset, len } => {
            file.write_at(&model.write(offset, len), offset as u64).unwrap()
        }
        FileOperation::DirectWrite { unit, units } => {
            let mut bytes = AlignedBuf::with_capacity(0);
            bytes.extend_from_slice(&model.write(unit * 4096, units * 4096));
            let direct =
                disk.open(file.path(), OpenOptions { write: true, direct: true, ..OpenOptions::default() });
            direct.unwrap().write_at(bytes.as_slice(), unit as u64 * 4096).unwrap();
        }
        FileOperation::SetLen(len) => {
            model.resize(len);
            file.set_len(len as u64).unwrap();
        }
        FileOperation::Zero { offset, len } => {
            model.set(offset, &vec![0; len]);
            file.zero_range(offset as u64, len as u64).unwrap();
        }
        FileOperation::Preallocate(len) => {
            model.resize(len.max(model.bytes.len()));
            file.preallocate(len as u64).unwrap();
        }
        FileOperation::Read { offset, len } => {
            let expected = &model.bytes[offset.min(model.bytes.len())..(offset + len).min(model.bytes.len())];
            let (mut blocking, mut cached) = (vec![0xee; len], vec![0xee; len]);
            let read = file.read_at(&mut blocking, offset as u64).unwrap();
            assert_eq!(&blocking[..read], expected);
            let is_cached = file.read_nowait(&mut cached, offset as u64).unwrap();
            assert!(len == 0 || is_cached == (read == len) && (!is_cached || cached == expected));
        }
        FileOperation::Sync => {
            file.sync_data().unwrap();
            model.is_durable.fill(true);
        }
        FileOperation::FailedAppend(_) | FileOperation::PowerCut => unreachable!("the caller injects faults"),
    }
}

proptest! {
    #[test]
    fn file_matches_the_model_and_keeps_synced_bytes(seed: u64, operations in prop::collection::vec(operation(), 1..40)) {
        let raw = new_disk(seed);
        let disk = unlock(&raw, &[1]);
        if seed.is_multiple_of(2) {
            disk.enable_second_header_block();
        }
        let (mut file, mut model) = (open(&disk, "file"), FileModel::default());
        raw.sync_dir(ROOT.as_ref()).unwrap();
        for operation in operations {
            match operation {
                FileOperation::PowerCut => {
                    raw.crash();
                    file = open(&disk, "file");
                    model.recover(content(&*file));
                }
                FileOperation::FailedAppend(len) => {
                    raw.fail_write(1);
                    prop_assert!(file.write_at(&vec![9; len + 1], model.bytes.len() as u64).is_err());
                    let found = content(&*file);
                    prop_assert!(found.starts_with(&model.bytes));
                    model.set(model.bytes.len(), &found[model.bytes.len()..]);
                }
                operation => apply(operation, &disk, &*file, &mut model),
            }
            prop_assert!(content(&*file) == model.bytes);
        }
    }
}

#[test]
fn writes_and_reads_span_several_chunks() {
    let raw = new_disk(1);
    let (file, mut model) = (open(&unlock(&raw, &[1]), "file"), FileModel::default());
    for (offset, len) in [(5, 700_001), (300_003, 600_000)] {
        file.write_at(&model.write(offset, len), offset as u64).unwrap();
    }
    assert!(content(&*file) == model.bytes);
    let stored = read(&raw, "file");
    assert_eq!(stored.len(), model.bytes.len() + 4112);
    let is_plain = |(stored, plain): (&[u8], &[u8])| stored == plain;
    assert!(!stored[4096..].chunks(8).zip(model.bytes.chunks(8)).any(is_plain));
}

#[test]
fn one_valid_header_copy_is_enough_and_a_file_without_one_is_empty() {
    let raw = new_disk(1);
    let disk = unlock(&raw, &[1]);
    write(&disk, "file", b"content");
    for copy in 0..4 {
        assert_eq!(read(&disk, "file"), b"content");
        assert!(raw.flip_bit(&path("file"), copy * 1024 + 40, 0));
    }
    let reader = open(&disk, "file");
    assert_eq!(content(&*reader), b"");
    open(&disk, "file").write_at(b"x", 2).unwrap();
    assert_eq!(content(&*reader), b"\0\0x");
}

#[test]
fn either_header_block_is_enough_and_both_formats_coexist() {
    let raw = new_disk(1);
    let disk = unlock(&raw, &[1]);
    write(&disk, "dir/old", &[7; 5000]);
    disk.enable_second_header_block();
    for (name, position) in [("dir/a", 0), ("dir/b", 4096)] {
        write(&disk, name, &[7; 5000]);
        let stored = read(&raw, name);
        assert_eq!((stored.len(), &stored[..10]), (5000 + 8208, &b"ALTRCRYP\x02\0"[..]));
        assert_eq!(stored[..4096], stored[4096..8192]);
        raw.fail_read(1);
        assert_eq!(read(&disk, name), [7; 5000]);
        open(&raw, name).write_at(&[0; 4096], position).unwrap();
    }
    let disk = unlock(&raw, &[1]);
    let lens: Vec<u64> = disk.list(&path("dir")).unwrap().iter().map(|entry| entry.len).collect();
    assert_eq!(lens, [5000; 3]);
    for name in ["dir/a", "dir/b", "dir/old"] {
        assert!(read(&disk, name) == [7; 5000] && !disk.has_corrupt_header(&path(name)), "{name}");
        open(&raw, name).write_at(&[0; 8192], 0).unwrap();
        assert!(disk.has_corrupt_header(&path(name)), "{name}");
    }
}

#[test]
fn empty_files_and_truncations_need_no_disk_space() {
    let raw = new_disk(1);
    let disk = unlock(&raw, &[1]);
    write(&disk, "file", &[7; 10_000]);
    raw.set_capacity(0);
    write(&disk, "marker", b"");
    open(&disk, "file").set_len(5).unwrap();
    assert_eq!((read(&disk, "marker"), read(&disk, "file")), (vec![], vec![7; 5]));
}

/// As in a segment: one thread appends and leaves holes, another fills them through a hard link, and a third reads
/// next to both. All of them share cipher blocks.
#[test]
fn concurrent_appends_hole_filling_and_reads_do_not_disturb_each_other() {
    const RECORDS: usize = 4000;
    const RECORD_BYTES: usize = 7;
    let record = |index: usize| [u8::try_from(index % 255 + 1).unwrap(); RECORD_BYTES];
    let dir = tempfile::tempdir().unwrap();
    let os: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let disk = unlock_data_dir(&os, dir.path(), Some(&keys(&[1])), system_random(), 0).unwrap().unwrap();
    let [name, link] = ["file", "link"].map(|name| dir.path().join(name).display().to_string());
    let appender = open(&disk, &name);
    disk.hard_link(name.as_ref(), link.as_ref()).unwrap();
    let (filler, reader, written) = (open(&disk, &link), open(&disk, &name), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let write_every_second = |first: usize, file: &dyn DiskFile| {
            for index in (first..RECORDS).step_by(2) {
                file.write_at(&record(index), (index * RECORD_BYTES) as u64).unwrap();
                if first == 1 {
                    written.store(index, Ordering::Release);
                }
            }
        };
        let writers = [(1, &*appender), (0, &*filler)]
            .map(|(first, file)| scope.spawn(move || write_every_second(first, file)));
        while !writers.iter().all(|writer| writer.is_finished()) {
            let (index, mut found) = (written.load(Ordering::Acquire), [0; RECORD_BYTES]);
            if index > 0 {
                reader.read_exact_at(&mut found, (index * RECORD_BYTES) as u64).unwrap();
                assert_eq!(found, record(index));
            }
        }
    });
    assert!(content(&*reader) == (0..RECORDS).flat_map(record).collect::<Vec<_>>());
}

#[test]
fn setting_the_length_restores_a_torn_header_copy() {
    let raw = new_disk(1);
    let disk = unlock(&raw, &[1]);
    disk.enable_second_header_block();
    write(&disk, "file", &[7; 100]);
    let intact = read(&raw, "file");
    open(&raw, "file").write_at(&[0; 4096], 0).unwrap();
    open(&disk, "file").set_len(100).unwrap();
    assert!(read(&raw, "file") == intact);
}

#[test]
fn open_file_accepts_writes_after_its_stored_file_was_emptied() {
    let raw = new_disk(1);
    let file = open(&unlock(&raw, &[1]), "file");
    file.write_at(&[7; 100], 0).unwrap();
    open(&raw, "file").set_len(0).unwrap();
    file.write_at(&[8; 100], 4096).unwrap();
    assert!(content(&*file) == [&[0; 4096][..], &[8; 100]].concat());
}

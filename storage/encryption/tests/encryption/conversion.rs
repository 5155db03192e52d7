//! Conversion between unencrypted and encrypted directories, with a crash or a full disk at each step.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError};
use encryption::{ConversionReport, DataDirConversion, EncryptionError, read_data_dir, system_random};
use raft_store::NodeIdentity;

use crate::support::{
    Interruption, ROOT, keys, new_disk, open, path, save_identity, tree, unlock, unlock_at, write,
};

const MARKER: &[u8] = b"plaintext-marker";
const WAL_FILE: &str = "wal/00000000000000000001.wal";
const LINK: &str = "groups/01/replica/0.extents/1";
const SEGMENT: &str = "groups/01/replica/0.log";

/// Returns a disk with a data directory that has a hard link, a hole and files that are not copied.
fn source_dir(seed: u64, key: Option<u8>) -> FaultyDisk {
    let raw = new_disk(seed);
    let disk: Arc<dyn Disk> = match key {
        Some(key) => Arc::new(unlock(&raw, &[key])),
        None => Arc::new(raw.clone()),
    };
    save_identity(&*disk);
    write(&*disk, WAL_FILE, &MARKER.repeat(300));
    write(&*disk, SEGMENT, MARKER);
    let segment = open(&*disk, SEGMENT);
    segment.write_at(MARKER, 40_001).unwrap();
    segment.sync_data().unwrap();
    disk.create_dir_all(path(LINK).parent().unwrap()).unwrap();
    disk.hard_link(&path(WAL_FILE), &path(LINK)).unwrap();
    write(&*disk, "groups/01/replica/0.extents/empty", b"");
    write(&*disk, "wal/recycle-000001.wal", MARKER);
    write(&raw, "key-index/db", b"hashes");
    write(&raw, "LOCK", b"");
    raw
}

fn convert(
    raw: &FaultyDisk,
    [from, to]: [&str; 2],
    [key, new_key]: [Option<u8>; 2],
) -> Result<ConversionReport, EncryptionError> {
    let [key, new_key] = [key, new_key].map(|key| key.map(|key| keys(&[key])));
    let conversion = DataDirConversion::open(Arc::new(raw.clone()), Path::new(from), key.as_ref())?;
    conversion.copy_to(Path::new(to), new_key.as_ref(), system_random(), 1)
}

/// Returns the plaintext of the files that a conversion must preserve.
fn data(raw: &FaultyDisk, root: &str, key: Option<u8>) -> BTreeMap<String, Vec<u8>> {
    let disk =
        read_data_dir(Arc::new(raw.clone()), Path::new(root), key.map(|key| keys(&[key])).as_ref()).unwrap();
    let mut files = tree(&*disk, root);
    files.retain(|name, _| name.starts_with("groups/") || name == WAL_FILE);
    files
}

#[test]
fn directory_is_encrypted_reencrypted_and_decrypted() {
    let raw = source_dir(1, None);
    let (expected, identity) =
        (data(&raw, ROOT, None), NodeIdentity::load(&raw, Path::new(ROOT)).unwrap().unwrap());
    for (roots, keys, format) in [
        ([ROOT, "/a"], [None, Some(1)], 3),
        (["/a", "/b"], [Some(1), Some(2)], 3),
        (["/b", "/c"], [Some(2), None], 2),
    ] {
        let (source, used, target) = (tree(&raw, roots[0]), raw.bytes_used(), Path::new(roots[1]));
        let report = convert(&raw, roots, keys).unwrap();
        assert_eq!((report.files, report.unreadable.len()), (3, 0));
        assert!(raw.bytes_used() - used <= 9 * 4096, "the hole must not take space");
        raw.crash();
        assert_eq!(tree(&raw, roots[0]), source);
        assert_eq!(data(&raw, roots[1], keys[1]), expected);
        assert_eq!(raw.file_id(&target.join(LINK)).unwrap(), raw.file_id(&target.join(WAL_FILE)).unwrap());
        assert_eq!(
            NodeIdentity::load(&raw, target).unwrap(),
            Some(NodeIdentity { format, ..identity.clone() })
        );
        let stored = tree(&raw, roots[1]);
        assert!(!stored.keys().any(|name| name.contains("key-index") || name.contains("recycle")));
        let has_marker =
            stored.values().any(|bytes| bytes.windows(MARKER.len()).any(|window| window == MARKER));
        assert_eq!((has_marker, stored.contains_key("keyring")), (keys[1].is_none(), keys[1].is_some()));
    }
}

#[test]
fn interrupted_conversion_is_never_used_and_can_be_repeated() {
    for (interruption, keys) in
        Interruption::ALL.into_iter().flat_map(|kind| [(kind, [None, Some(1)]), (kind, [Some(1), None])])
    {
        for step in 1.. {
            let raw = source_dir(step, keys[0]);
            let (source, expected) = (tree(&raw, ROOT), data(&raw, ROOT, keys[0]));
            let converted = interruption.run(&raw, step, || convert(&raw, [ROOT, "/new"], keys).is_ok());
            assert!(tree(&raw, ROOT) == source);
            let files = if raw.exists(Path::new("/new")) { tree(&raw, "/new") } else { BTreeMap::new() };
            if files.contains_key("converting") {
                let error = unlock_at(&raw, "/new", keys[1].as_slice()).unwrap_err();
                assert!(!converted && error.to_string().contains("interrupted conversion"), "{error}");
            }
            if files.contains_key("converting") || files.keys().all(|name| name == "LOCK") {
                convert(&raw, [ROOT, "/new"], keys).unwrap();
            }
            assert!(data(&raw, "/new", keys[1]) == expected, "{interruption:?} at step {step}");
            if converted {
                assert!(step > 30, "the conversion has only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn wrong_arguments_change_nothing() {
    let raw = source_dir(1, Some(1));
    write(&raw, "/other/file", b"unrelated");
    let before = (tree(&raw, ROOT), tree(&raw, "/other"));
    for (roots, key, cause) in [
        ([ROOT, "/new"], None, "no keys were given"),
        ([ROOT, "/new"], Some(2), "needs the root key"),
        (["/other", "/new"], None, "is not a data directory"),
        ([ROOT, "/other"], Some(1), "/other is not empty"),
    ] {
        let message = convert(&raw, roots, [key, Some(3)]).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
    let _lock = raw.lock(&path("LOCK")).unwrap();
    let error = convert(&raw, [ROOT, "/new"], [Some(1), None]).unwrap_err();
    assert!(matches!(error, EncryptionError::Disk(DiskError::Locked { .. })), "{error}");
    assert!(!raw.exists(Path::new("/new")) && (tree(&raw, ROOT), tree(&raw, "/other")) == before);
}

#[test]
fn file_without_a_header_is_reported() {
    let raw = source_dir(1, Some(1));
    write(&raw, "notes.txt", b"written by an operator");
    assert_eq!(convert(&raw, [ROOT, "/new"], [Some(1), None]).unwrap().unreadable, [path("notes.txt")]);
}

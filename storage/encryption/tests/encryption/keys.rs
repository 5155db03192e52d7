//! Startup checks and key rotation, with a crash or a full disk at each step.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use disk::faulty::FaultyDisk;
use encryption::{RandomBytes, RootKeys, unlock_data_dir};
use raft_store::NodeIdentity;

use crate::support::{
    Interruption, ROOT, keys, new_disk, open, path, read, save_identity, tree, unlock, unlock_at, write,
};

const WAL_FILE: &str = "wal/00000000000000000001.wal";

/// Returns a disk whose data directory is encrypted with key 1 and has one file.
fn encrypted_dir(seed: u64) -> FaultyDisk {
    let raw = new_disk(seed);
    let disk = unlock(&raw, &[1]);
    save_identity(&disk);
    write(&disk, WAL_FILE, b"first");
    raw
}

#[track_caller]
fn assert_rejected(raw: &FaultyDisk, numbers: &[u8], cause: &str) {
    let before = raw.stats().mutations;
    let message = unlock_at(raw, ROOT, numbers).unwrap_err().to_string();
    assert!(message.contains(cause), "{message}");
    assert_eq!(raw.stats().mutations, before, "a rejected start must not write");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The expected bytes were computed with Python's `cryptography` package.
#[test]
fn keyring_and_file_match_golden_bytes() {
    let raw: Arc<dyn Disk> = Arc::new(new_disk(1));
    let keys = RootKeys::parse(b"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=").unwrap();
    let random: RandomBytes = Arc::new(|| [7; 32]);
    let disk = unlock_data_dir(&raw, Path::new(ROOT), Some(&keys), random, 1234).unwrap().unwrap();
    let keyring = "414c54524b455953010018004e4881257c00000000000000414c54525345414c010018009dfbb721\
        240000000000000079d782c807070707070707070707070707070707070707070707070707070707\
        070707074aeac3347bbcf69a8aec44afc6c4c765f94470841d8e37a1bbc67b8b121d02b5d2dfd978\
        5f5503fdde22ff34f52a8754433c2198e284f73722bfd2490c60c03a";
    assert_eq!(["keyring", "keyring.copy"].map(|name| hex(&read(&*raw, name))), [keyring, keyring]);
    open(&disk, "file").write_at(b"content", 4096).unwrap();
    let header =
        format!("414c54524352595001001800c996b10a2800000000000000{}{}", "07".repeat(40), "00".repeat(960));
    let expected = format!(
        "{}{}4a35fed1808f5789b52c5b269d69776e{}",
        header.repeat(4),
        "00".repeat(4096),
        "00".repeat(7)
    );
    assert!(hex(&read(&*raw, "file")) == expected);
    save_identity(&disk);
    assert!(read(&*raw, "meta.properties").starts_with(b"format=3\n"));
}

#[test]
fn missing_or_wrong_key_is_rejected() {
    let raw = encrypted_dir(1);
    let needed = format!("needs the root key {}, but", keys(&[1]));
    for has_identity in [true, false] {
        assert_rejected(&raw, &[], &format!("{needed} no keys were given"));
        assert_rejected(&raw, &[2, 3], &format!("{needed} the given keys are {}", keys(&[2, 3])));
        assert_eq!(raw.remove(&path("meta.properties")).is_ok(), has_identity);
    }
}

#[test]
fn keys_for_unencrypted_data_are_rejected() {
    let (raw, quarantined) = (new_disk(1), new_disk(1));
    save_identity(&raw);
    write(&quarantined, "lost+quarantine/file", b"plain");
    for raw in [raw, quarantined] {
        assert_rejected(&raw, &[1], "altair encryption convert --data-dir /data");
        assert!(unlock_at(&raw, ROOT, &[]).unwrap().is_none());
    }
}

#[test]
fn one_damaged_keyring_copy_is_repaired_and_two_are_rejected() {
    let raw = encrypted_dir(1);
    for (damaged, other) in [("keyring", "keyring.copy"), ("keyring.copy", "keyring")] {
        assert!(raw.flip_bit(&path(damaged), 100, 1));
        assert_eq!(read(&unlock(&raw, &[1]), WAL_FILE), b"first");
        assert_eq!(read(&raw, damaged), read(&raw, other));
    }
    assert!(raw.flip_bit(&path("keyring"), 50, 1));
    write(&raw, "keyring.copy", b"");
    assert_rejected(
        &raw,
        &[1],
        "both copies of the keyring are unusable (/data/keyring is corrupt: checksum",
    );
    ["keyring", "keyring.copy"].iter().for_each(|name| raw.remove(&path(name)).unwrap());
    assert_rejected(&raw, &[1], "/data/keyring does not exist");
}

#[test]
fn outdated_or_foreign_keyring_is_rejected() {
    let raw = encrypted_dir(1);
    let (outdated, foreign) = (read(&raw, "keyring"), read(&encrypted_dir(2), "keyring"));
    let disk = unlock(&raw, &[1]);
    disk.rotate(&keys(&[1]), 2).unwrap();
    write(&disk, "wal/00000000000000000002.wal", b"second");
    for keyring in [outdated, foreign] {
        ["keyring", "keyring.copy"].iter().for_each(|name| write(&raw, name, &keyring));
        assert_rejected(&raw, &[1], "does not contain the data encryption key for /data/wal/");
    }
    raw.rename(&path("wal"), &path("other")).unwrap();
    let error =
        unlock(&raw, &[1]).open(&path("other/00000000000000000002.wal"), Default::default()).unwrap_err();
    assert!(error.to_string().starts_with("decrypt /data/other/"), "{error}");
}

#[test]
fn rotation_changes_no_data_and_counts_the_bytes_under_old_keys() {
    let raw = encrypted_dir(1);
    let disk = unlock(&raw, &[1]);
    disk.hard_link(&path(WAL_FILE), &path("link")).unwrap();
    assert_eq!(disk.old_key_bytes().unwrap(), 0);
    let stored = read(&raw, WAL_FILE);
    disk.rotate(&keys(&[2, 1]), 77).unwrap();
    write(&disk, "new", b"second");
    assert_eq!((disk.key_status().root_key, disk.key_status().rotated_ms), (keys(&[2]).first().id(), 77));
    assert_eq!((disk.old_key_bytes().unwrap(), read(&raw, WAL_FILE)), (5, stored));
    assert!(disk.has_old_key(&path("link")) && !disk.has_old_key(&path("new")));
    assert_rejected(&raw, &[1], &format!("needs the root key {}", keys(&[2])));

    // A start with a new first line rotates too, and a start with the same first line does not.
    unlock(&raw, &[3, 2]);
    let files = tree(&raw, ROOT);
    let disk = unlock(&raw, &[3]);
    assert_eq!(tree(&raw, ROOT), files);
    assert_eq!([read(&disk, "link"), read(&disk, "new")].concat(), b"firstsecond");
    assert_eq!(disk.old_key_bytes().unwrap(), 11);
}

#[test]
fn wal_does_not_reuse_files_with_an_old_key() {
    let raw = new_disk(1);
    let config = raft_store::WalConfig { file_bytes: 4 << 20, ..Default::default() };
    let disk = Arc::new(unlock(&raw, &[1]));
    write(&*disk, "wal/recycle-000001.wal", b"");
    open(&*disk, "wal/recycle-000001.wal").set_len(config.file_bytes).unwrap();
    disk.rotate(&keys(&[1]), 2).unwrap();
    assert_eq!(disk.old_key_bytes().unwrap(), config.file_bytes);
    let wal =
        raft_store::Wal::open(disk.clone(), disk::BlockingIoRunner::inline(), Path::new(ROOT), config, || 7);
    assert!(wal.is_ok() && disk.exists(&path(WAL_FILE)));
    assert_eq!(disk.old_key_bytes().unwrap(), 0);
}

#[test]
fn interrupted_rotation_never_locks_the_operator_out() {
    for (interruption, seed) in
        Interruption::ALL.into_iter().flat_map(|kind| (0..8).map(move |seed| (kind, seed)))
    {
        for step in 1.. {
            let raw = encrypted_dir(seed);
            let disk = unlock(&raw, &[1]);
            let rotated = interruption.run(&raw, step, || disk.rotate(&keys(&[2, 1]), 2).is_ok());
            assert_eq!(disk.key_status().root_key, keys(&[if rotated { 2 } else { 1 }]).first().id());
            // After a full disk the broker continues. Its new file must survive the next power cut.
            let disk =
                if matches!(interruption, Interruption::FullDisk) { disk } else { unlock(&raw, &[2, 1]) };
            write(&disk, "wal/second", b"second");
            raw.crash();
            unlock(&raw, if rotated { &[2] } else { &[2, 1] });
            raw.crash();
            let disk = unlock(&raw, &[2]);
            assert_eq!([read(&disk, WAL_FILE), read(&disk, "wal/second")].concat(), b"firstsecond");
            if rotated {
                assert!(step > 10, "the rotation has only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn interrupted_first_start_can_be_repeated() {
    for (interruption, seed) in
        Interruption::ALL.into_iter().flat_map(|kind| (0..8).map(move |seed| (kind, seed)))
    {
        for step in 1.. {
            let raw = new_disk(seed);
            let created = interruption.run(&raw, step, || unlock_at(&raw, ROOT, &[1]).is_ok());
            let disk = unlock(&raw, &[1]);
            save_identity(&disk);
            write(&disk, WAL_FILE, b"first");
            raw.crash();
            assert_eq!(read(&unlock(&raw, &[1]), WAL_FILE), b"first");
            assert_eq!(NodeIdentity::load(&raw, Path::new(ROOT)).unwrap().unwrap().format, 3);
            if created {
                break;
            }
        }
    }
}

#[test]
fn broker_starts_with_its_earlier_key_on_a_full_disk() {
    let raw = encrypted_dir(1);
    raw.set_capacity(raw.bytes_used());
    let disk = unlock(&raw, &[2, 1]);
    assert_eq!(
        (disk.key_status().root_key, read(&disk, WAL_FILE)),
        (keys(&[1]).first().id(), b"first".to_vec())
    );
}

//! Tests of WAL guarantees other than crash recovery.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use futures::FutureExt;
use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use raft_store::{
    EntryData, GroupReplicaId, LocalDurabilityNotifier, LogPosition, Payload, ReplicaFlushPosition,
    ReplicaHostBroker, Vote, WalConfig, WriterStepOutcome, WriterStepWaitMode, drive_in_task, inspect,
};

use crate::common::{
    TestLog, TestTypeConfig, append, collect, entry, group_spec, open, open_with_thread, small_config,
};
use crate::sim::{ROOT, WalHarness, sim_config};

fn root() -> &'static Path {
    Path::new(ROOT)
}

#[tokio::test]
async fn failed_fsync_fails_all_later_requests() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let mut failed = wal.watch_failure();
    disk.fail_sync(1);
    assert!(append(&mut log, vec![entry(1, 0, b"lost")]).await.is_err());
    let reason = failed.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(reason.contains("fdatasync"), "{reason}");
    assert!(append(&mut log, vec![entry(1, 1, b"later")]).await.is_err());
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(wal.create_group(group_spec(2)).await.is_err());
    assert!(wal.checkpoint(Vec::new()).await.is_err());
}

#[tokio::test]
async fn failed_fsync_of_spare_file_fails_the_wal() {
    let disk = FaultyDisk::new(1);
    let syncs = std::sync::atomic::AtomicU64::new(0);
    disk.set_hook(move |op| {
        let is_spare =
            op.kind == disk::faulty::OpKind::Sync && op.path.to_string_lossy().contains("recycle-");
        // Skip the first sync: the active file also has a spare file's name until its header is synced.
        match is_spare && syncs.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 1 {
            true => disk::faulty::FaultAction::Fail,
            false => disk::faulty::FaultAction::Proceed,
        }
    });
    let (wal, _writer, _) = open(Arc::new(disk), root(), sim_config(), 1).unwrap();
    let reason = wal.watch_failure().borrow().clone().expect("the WAL should have failed");
    assert!(reason.contains("fdatasync") && reason.contains("recycle-"), "{reason}");
    assert!(wal.create_group(group_spec(1)).await.is_err());
}

#[tokio::test]
async fn own_committed_vote_is_recovered_as_uncommitted() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    for (group, voted_for) in [(1, 101), (2, 7)] {
        wal.create_group(group_spec(group)).await.unwrap();
        let mut log: TestLog = wal.log(group, group + 100).unwrap();
        log.save_vote(&Vote::new_committed(5, voted_for)).await.unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(5, voted_for)));
    }
    thread.close();
    disk.crash();
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut own: TestLog = wal.log(1, 101).unwrap();
    assert_eq!(own.read_vote().await.unwrap(), Some(Vote::new(5, 101)));
    let mut other: TestLog = wal.log(2, 102).unwrap();
    assert_eq!(other.read_vote().await.unwrap(), Some(Vote::new_committed(5, 7)));
}

#[tokio::test]
async fn commit_hint_does_not_cover_entries_of_older_terms() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    let log_id_at = |term, index| LogPosition { term, index }.log_id();
    for (group, committed) in [
        (1, log_id_at(3, 1)),
        (2, log_id_at(3, 7)),
        (3, log_id_at(4, 1)),
        (4, log_id_at(4, 7)),
        (5, log_id_at(4, 7)),
    ] {
        wal.create_group(group_spec(group)).await.unwrap();
        let mut log: TestLog = wal.log(group, group + 100).unwrap();
        append(&mut log, vec![entry(3, 0, b"a"), entry(3, 1, b"b")]).await.unwrap();
        if group == 5 {
            // This commit hint is written before the next entry and remains valid after recovery.
            log.save_committed(Some(log_id_at(3, 1))).await.unwrap();
        }
        append(&mut log, vec![entry(3, 2, b"c")]).await.unwrap();
        log.save_committed(Some(committed)).await.unwrap();
        // The committed position is written together with this vote.
        log.save_vote(&Vote::new_committed(5, 7)).await.unwrap();
    }
    thread.close();
    disk.crash();
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let expected = [Some(log_id_at(3, 1)), Some(log_id_at(3, 2)), None, None, Some(log_id_at(3, 1))];
    for (group, expected) in (1..).zip(expected) {
        let mut log: TestLog = wal.log(group, group + 100).unwrap();
        assert_eq!(log.read_committed().await.unwrap(), expected, "group {group}");
    }
}

#[tokio::test]
async fn files_are_released_only_when_older_checkpoint_no_longer_needs_them() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), root(), sim_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    for index in 0..20 {
        append(&mut log, vec![entry(1, index, &[1; 20_000])]).await.unwrap();
    }
    let file_count = || inspect::wal_files(&disk, root()).unwrap().len();
    let before = file_count();
    assert!(before > 5);
    let applied = LogPosition { term: 1, index: 19 };
    log.purge(applied.log_id()).await.unwrap();
    let mark = ReplicaFlushPosition { group: 1, replica: 101, applied, ..ReplicaFlushPosition::default() };
    assert_eq!(wal.checkpoint(vec![mark]).await.unwrap().released_files, 0);
    let before = file_count().max(before);
    let outstanding = wal.budget().outstanding();
    assert_eq!(wal.checkpoint(Vec::new()).await.unwrap().released_files, before - 1);
    assert_eq!(file_count(), 1);
    assert!(wal.budget().outstanding() < outstanding / 4);
    let checkpoints = inspect::checkpoints(&disk, root()).unwrap();
    assert_eq!((checkpoints.len(), &checkpoints[0].groups[..]), (2, &[(1, 101, Some(mark))][..]));
}

/// The writer steps only between polls. On its own thread, it could answer each request before the next one starts.
#[test]
fn concurrent_requests_share_a_checkpoint_that_has_their_marks() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = WalHarness::open(&disk, 1).unwrap();
    let wal = sim.wal.clone();
    for group in 1..=20 {
        sim.drive(wal.create_group(group_spec(group))).unwrap();
    }
    let requests = (1..=20).map(async |group| {
        let mark = ReplicaFlushPosition { group, replica: group + 100, ..ReplicaFlushPosition::default() };
        let id = wal.checkpoint(vec![mark]).await.unwrap().id;
        let newest = inspect::checkpoints(&disk, root()).unwrap().pop().unwrap();
        assert!(newest.groups.contains(&(group, group + 100, Some(mark))), "group {group}");
        id
    });
    let ids = sim.drive(futures::future::join_all(requests).map(Ok)).unwrap();
    assert!(ids.iter().all(|id| *id <= 2), "{ids:?}");
    assert!(sim.drive(wal.checkpoint(Vec::new())).unwrap().id > ids[19]);
}

#[test]
fn entries_pinning_old_file_are_relocated_and_survive_crash() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = WalHarness::open(&disk, 1).unwrap();
    let wal = sim.wal.clone();
    for group in [1, 2] {
        sim.drive(async { wal.create_group(group_spec(group)).await }).unwrap();
    }
    let write = |sim: &mut WalHarness, group: u64, index: u64, len: usize| {
        let mut log: TestLog = wal.log(group, group + 100).unwrap();
        let (sender, _receiver) = TestTypeConfig::oneshot();
        let appended = log.append(vec![entry(1, index, &vec![9; len])], IOFlushed::signal(sender));
        appended.now_or_never().unwrap().unwrap();
        while sim.step(WriterStepWaitMode::NonBlocking) != WriterStepOutcome::Idle {}
    };
    write(&mut sim, 1, 0, 10);
    for index in 0..20 {
        write(&mut sim, 2, index, 20_000);
    }
    assert!(wal.pressure().oldest_groups.contains(&1));
    let mut other: TestLog = wal.log(2, 102).unwrap();
    other.purge(LogPosition { term: 1, index: 19 }.log_id()).now_or_never().unwrap().unwrap();
    let relocated = sim.drive(async { wal.checkpoint(Vec::new()).await }).unwrap().relocated;
    assert_eq!(relocated, 1);
    assert!(sim.drive(async { wal.checkpoint(Vec::new()).await }).unwrap().released_files > 3);
    drop(sim);
    disk.crash();
    let (sim, recovery) = WalHarness::open(&disk, 2).unwrap();
    assert!(recovery.report.corrupt_groups.is_empty());
    assert_eq!(WalHarness::read_state(&sim.wal, &recovery, 1).entries, vec![(0, 1, vec![9; 10])]);
}

#[tokio::test]
async fn single_entry_does_not_block_small_wal_forever() {
    let disk = FaultyDisk::new(1);
    let config = WalConfig { max_outstanding_bytes: 512 << 10, reserved_bytes: 128 << 10, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), config);
    for group in [1, 2] {
        wal.create_group(group_spec(group)).await.unwrap();
    }
    let mut idle: TestLog = wal.log(1, 101).unwrap();
    append(&mut idle, vec![entry(1, 0, &[9; 10])]).await.unwrap();
    let mut busy: TestLog = wal.log(2, 102).unwrap();
    let mut index = 0;
    while wal.budget().available() > 0 {
        append(&mut busy, vec![entry(1, index, &[1; 20_000])]).await.unwrap();
        index += 1;
    }
    let applied = LogPosition { term: 1, index: index - 1 };
    busy.purge(applied.log_id()).await.unwrap();
    let mark = ReplicaFlushPosition { group: 2, replica: 102, applied, ..ReplicaFlushPosition::default() };
    assert_eq!(wal.checkpoint(vec![mark]).await.unwrap().relocated, 1);
    for _ in 0..2 {
        wal.checkpoint(Vec::new()).await.unwrap();
    }
    assert!(wal.budget().available() > 0, "{:?}", wal.pressure());
    assert_eq!(idle.try_get_log_entries(0..1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn full_disk_rejects_new_data_but_accepts_votes() {
    let disk = FaultyDisk::new(1);
    let config = WalConfig { tail_cache_bytes: 1 << 20, ..sim_config() };
    let (wal, writer, _) = open(Arc::new(disk.clone()), root(), config, 1).unwrap();
    // Leave no space for any file beyond the existing spare files.
    disk.set_capacity(disk.bytes_used());
    let driver = drive_in_task(writer);
    let work = async {
        wal.create_group(group_spec(1)).await.unwrap();
        let mut log: TestLog = wal.log(1, 101).unwrap();
        let mut index = 0;
        while wal.budget().try_acquire(1000).is_some() {
            append(&mut log, vec![entry(1, index, &[1; 1000])]).await.unwrap();
            index += 1;
            assert!(index < 1000, "the WAL did not detect the full disk");
        }
        assert!(wal.pressure().disk_full);
        log.save_vote(&Vote::new(9, 1)).await.unwrap();
        // Producers are accepted again once space is available.
        disk.set_capacity(1 << 40);
        wal.retry_file_creation();
        assert!(wal.budget().try_acquire(1000).is_some());
        assert!(!wal.pressure().disk_full);
        wal.close();
    };
    tokio::join!(driver, work);
}

#[tokio::test]
async fn durable_token_fires_after_fsync_and_is_not_stored() {
    let (wal, mut writer, _) = open(Arc::new(FaultyDisk::new(1)), root(), sim_config(), 1).unwrap();
    let create = wal.create_group(group_spec(1));
    let mut create = Box::pin(create);
    assert!((&mut create).now_or_never().is_none());
    writer.step(WriterStepWaitMode::NonBlocking);
    create.now_or_never().unwrap().unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let (token, mut fired) = LocalDurabilityNotifier::new();
    let mut with_token = entry(3, 0, b"x");
    with_token.payload = Payload::Normal(EntryData::with_token(bytes::Bytes::from_static(b"x"), token));
    let (sender, receiver) = TestTypeConfig::oneshot();
    log.append(vec![with_token], IOFlushed::signal(sender)).await.unwrap();
    // The entry is readable immediately, but is only reported as durable after the write.
    let read = log.try_get_log_entries(0..).await.unwrap();
    let Payload::Normal(data) = &read[0].payload else { panic!("expected a normal entry") };
    assert!(data.durable_token.is_none());
    assert!(fired.try_recv().is_err());
    writer.step(WriterStepWaitMode::NonBlocking);
    assert_eq!(fired.try_recv(), Ok(LogPosition { term: 3, index: 0 }));
    receiver.await.unwrap().unwrap();
}

#[test]
fn idle_wal_writes_exactly_one_durability_marker() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = WalHarness::open(&disk, 1).unwrap();
    let wal = sim.wal.clone();
    sim.drive(async { wal.create_group(group_spec(1)).await }).unwrap();
    assert!(sim.writer.marker_pending());
    assert!(matches!(sim.step(WriterStepWaitMode::WriteMarker), WriterStepOutcome::Wrote { .. }));
    assert!(!sim.writer.marker_pending());
    let before = disk.stats();
    assert_eq!(sim.step(WriterStepWaitMode::WriteMarker), WriterStepOutcome::Idle);
    assert_eq!(disk.stats(), before);
}

#[tokio::test]
async fn limited_reads_start_at_requested_index_or_return_nothing() {
    let disk = Arc::new(FaultyDisk::new(1));
    let config = WalConfig { file_bytes: 4 << 20, tail_cache_bytes: 0, ..small_config() };
    let (wal, _thread, _) = open_with_thread(disk, root(), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    for index in 0..30 {
        append(&mut log, vec![entry(1, index, &[index as u8; 300_000])]).await.unwrap();
    }
    let limited = log.limited_get_log_entries(2, 30).await.unwrap();
    assert_eq!(limited.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), vec![2, 3, 4]);
    assert!(log.limited_get_log_entries(30, 31).await.unwrap().is_empty());
    log.purge(LogPosition { term: 1, index: 4 }.log_id()).await.unwrap();
    assert!(log.limited_get_log_entries(4, 30).await.unwrap().is_empty());
    let all = collect(log.entries_stream(5..30).await).await;
    assert_eq!(all.len(), 25);
    for entry in all {
        let Payload::Normal(data) = entry.payload else { panic!("expected a normal entry") };
        assert!(data.body.iter().all(|byte| u64::from(*byte) == entry.log_id.index));
    }
}

#[tokio::test]
async fn stream_for_openraft_holds_no_body_and_the_loader_restores_the_entries() {
    let config = WalConfig { file_bytes: 4 << 20, tail_cache_bytes: 0, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(FaultyDisk::new(1)), root(), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let mut written: Vec<_> =
        (0..12).map(|index| entry(1 + index / 5, index, &[index as u8; 300_000])).collect();
    written[7].payload = Payload::Blank;
    written[8].payload =
        Payload::Membership(raft_store::Membership::new_with_defaults(vec![[101].into()], []));
    written[9] = entry(2, 9, &[]);
    for entry in &written {
        append(&mut log, vec![entry.clone()]).await.unwrap();
    }
    log.save_committed(Some(written[8].log_id)).await.unwrap();
    let streamed = collect(log.clone().with_placeholders().entries_stream(0..11).await).await;
    let has_body = |payload: &Payload| matches!(payload, Payload::Normal(data) if !data.body.is_empty());
    assert!(!streamed.iter().any(|entry| has_body(&entry.payload)));
    assert_eq!((streamed.len(), &streamed[7..9]), (11, &written[7..9]));
    let mut loader = raft_store::PlaceholderLoader::new(&log);
    for (streamed, written) in streamed.into_iter().zip(&written) {
        assert!(loader.load(streamed).await.unwrap() == *written, "entry {} differs", written.log_id);
    }
    assert!(loader.load(entry(9, 4, &[])).await.is_err(), "the log has an entry of another term there");
}

// Recently written entries must stay in memory for followers and the state machine, even when a file fills
// up.
#[tokio::test]
async fn recent_entries_stay_cached_across_file_rotation() {
    let disk = Arc::new(FaultyDisk::new(1));
    let config = WalConfig { tail_cache_bytes: 64 << 10, ..sim_config() };
    let (wal, _thread, _) = open_with_thread(disk.clone(), root(), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    // Fifteen entries in one write fill a quarter of a file.
    for end in (15..300).step_by(15) {
        append(&mut log, (end - 15..end).map(|index| entry(1, index, &[1; 1000])).collect()).await.unwrap();
        let before = disk.stats().reads;
        let newest = log.try_get_log_entries(end.saturating_sub(32)..).await.unwrap();
        assert_eq!(newest.len() as u64, end.min(32));
        assert_eq!(disk.stats().reads, before, "{end} entries");
    }
    let before = disk.stats().reads;
    assert_eq!(log.try_get_log_entries(0..1).await.unwrap().len(), 1);
    assert!(disk.stats().reads > before, "the oldest entries should have been evicted");
}

// While the creation of a group is in flight, a second caller must wait for it. An early success could be
// undone by a power failure.
#[test]
fn concurrent_create_group_calls_both_wait_for_durability() {
    for fails in [false, true] {
        let disk = FaultyDisk::new(1);
        let (mut sim, _) = WalHarness::open(&disk, 1).unwrap();
        let wal = sim.wal.clone();
        let mut first = Box::pin(wal.create_group(group_spec(1)));
        let mut second = Box::pin(wal.create_group(group_spec(1)));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        if fails {
            disk.fail_sync(1);
        }
        sim.step(WriterStepWaitMode::NonBlocking);
        assert_eq!(first.now_or_never().unwrap().is_err(), fails);
        assert_eq!(second.now_or_never().unwrap().is_err(), fails);
        assert_eq!(
            wal.create_group(group_spec(1)).now_or_never().is_some_and(|result| result.is_err()),
            fails
        );
    }
}

#[tokio::test]
async fn concurrent_groups_share_one_fsync() {
    let disk = FaultyDisk::new(1);
    let (wal, mut writer, _) = open(Arc::new(disk.clone()), root(), sim_config(), 1).unwrap();
    let create = futures::future::join_all((0..50).map(|group| wal.create_group(group_spec(group))));
    let mut create = Box::pin(create);
    assert!((&mut create).now_or_never().is_none());
    let before = disk.stats().syncs;
    writer.step(WriterStepWaitMode::NonBlocking);
    assert_eq!(disk.stats().syncs, before + 1);
    assert!(create.await.into_iter().all(|created| created.is_ok()));
}

#[tokio::test]
async fn close_writes_pending_requests_and_rejects_later_ones() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    let (sender, receiver) = TestTypeConfig::oneshot();
    log.append(vec![entry(1, 0, b"x")], IOFlushed::signal(sender)).await.unwrap();
    thread.close();
    receiver.await.unwrap().unwrap();
    assert!(append(&mut log, vec![entry(1, 1, b"y")]).await.is_err());
    assert!(wal.checkpoint(Vec::new()).await.is_err());
}

#[tokio::test]
async fn non_contiguous_append_is_rejected() {
    let (wal, _thread, _) = open_with_thread(Arc::new(FaultyDisk::new(1)), root(), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    append(&mut log, vec![entry(1, 0, b"x")]).await.unwrap();
    assert!(append(&mut log, vec![entry(1, 2, b"z")]).await.is_err());
    append(&mut log, vec![entry(1, 1, b"y")]).await.unwrap();
}

#[tokio::test]
async fn force_single_voter_keeps_entries_and_survives_crash() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    log.save_vote(&Vote::new_committed(5, 7)).await.unwrap();
    append(&mut log, vec![entry(4, 0, b"old"), entry(5, 1, b"perhaps committed")]).await.unwrap();
    let (target, broker) = (GroupReplicaId { group: 1, replica: 101 }, ReplicaHostBroker { broker: 2 });
    let known = LogPosition { term: 9, index: 0 };
    let commands = vec![EntryData::new("first".into())];
    let position = wal.force_single_voter(target, broker, known, commands).await.unwrap();
    assert!(position.term > 9 && position.index == 3, "{position}");
    thread.close();
    disk.crash();

    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut log: TestLog = wal.log(1, 101).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(position.term, 101)));
    let entries = log.try_get_log_entries(0..9).await.unwrap();
    assert_eq!(entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
    let Payload::Membership(membership) = &entries[3].payload else { panic!("{:?}", entries[3]) };
    assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [101]);
    assert_eq!(membership.get_node(&101), Some(&broker));

    // The state machine may be ahead of the log if a snapshot was installed and the log has not been purged
    // yet.
    let ahead = LogPosition { term: 9, index: 50 };
    assert_eq!(wal.force_single_voter(target, broker, ahead, Vec::new()).await.unwrap().index, 51);
    let other = GroupReplicaId { replica: 102, ..target };
    assert!(wal.force_single_voter(other, broker, ahead, Vec::new()).await.is_err());
}

#[tokio::test]
async fn initialize_group_succeeds_on_replica_that_has_only_voted() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(group_spec(1)).await.unwrap();
    let vote = Vote::new(1, 7);
    let mut log: TestLog = wal.log(1, 101).unwrap();
    log.save_vote(&vote).await.unwrap();
    let target = GroupReplicaId { group: 1, replica: 101 };
    let members =
        BTreeMap::from([(7, ReplicaHostBroker { broker: 1 }), (101, ReplicaHostBroker { broker: 2 })]);
    assert!(wal.initialize_group(target, members.clone()).await.unwrap());
    // The first leader's entries can arrive while the caller is closing the replica.
    assert!(!wal.initialize_group(target, members).await.expect("an initialized group is no failure"));
    thread.close();
    disk.crash();

    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut log: TestLog = wal.log(1, 101).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(vote), "the earlier vote must be preserved");
    let entries = log.try_get_log_entries(0..9).await.unwrap();
    let [first] = entries.as_slice() else { panic!("{entries:?}") };
    let Payload::Membership(membership) = &first.payload else { panic!("{first:?}") };
    assert_eq!((first.log_id.index, membership.voter_ids().collect::<Vec<_>>()), (0, vec![7, 101]));
}

/// The clock is paused, so every file fills quickly. The first file is therefore created on demand, the next
/// two are zeroed in advance, and the fourth is only preallocated.
#[tokio::test(start_paused = true)]
async fn unwritten_blocks_are_zeroed_ahead_of_small_writes_only() {
    for (body_bytes, expected) in [(10, [1, 0, 0, 2]), (20 << 10, [0; 4])] {
        let (disk, config) = (FaultyDisk::new(1), WalConfig { file_bytes: 512 << 10, ..small_config() });
        let (wal, mut writer, _) = open(Arc::new(disk.clone()), root(), config.clone(), 1).unwrap();
        assert!(wal.create_group(group_spec(1)).now_or_never().is_none());
        writer.step(WriterStepWaitMode::NonBlocking);
        let mut log: TestLog = wal.log(1, 101).unwrap();
        let (sender, disk_writes) = std::sync::mpsc::channel();
        disk.set_hook(move |op| {
            if op.kind == disk::faulty::OpKind::Write {
                sender.send(()).unwrap();
            }
            disk::faulty::FaultAction::Proceed
        });
        let (mut entries, mut extra_writes) = (Vec::new(), BTreeMap::<u64, usize>::new());
        while extra_writes.len() <= expected.len() {
            let index = entries.len() as u64;
            let next = entry(1, index, &vec![7; body_bytes]);
            entries.push(next.clone());
            assert!(append(&mut log, vec![next]).now_or_never().is_none());
            writer.step(WriterStepWaitMode::NonBlocking);
            let (file, count) = (wal.entry_location(1, index).unwrap().file, disk_writes.try_iter().count());
            // The step that starts a file is not counted, because it also writes the header and a spare file.
            extra_writes.entry(file).and_modify(|extra| *extra += count - 1).or_default();
        }
        assert_eq!(extra_writes.into_values().take(expected.len()).collect::<Vec<_>>(), expected);
        disk.clear_hook();
        disk.crash();
        let (wal, _writer, _) = open(Arc::new(disk), root(), config, 2).unwrap();
        let mut log: TestLog = wal.log(1, 101).unwrap();
        assert_eq!(log.try_get_log_entries(0..).await.unwrap(), entries);
    }
}

#[tokio::test]
async fn writers_wait_while_a_hung_disk_has_a_full_queue() {
    let config = WalConfig { file_bytes: 8 << 20, max_outstanding_bytes: 1 << 30, ..small_config() };
    let (wal, mut writer, _) = open(Arc::new(FaultyDisk::without_crashes()), root(), config, 1).unwrap();
    let (created, _) = tokio::join!(biased; wal.create_group(group_spec(1)), async { writer.step(WriterStepWaitMode::NonBlocking) });
    created.unwrap();
    let (mut log, body): (TestLog, _) = (wal.log(1, 101).unwrap(), vec![0; 1 << 20]);
    assert_eq!(wal.pending_write(), None);
    let mut queued = 0;
    while queued < 100 && wal.budget().acquire(1 << 20).now_or_never().is_some() {
        log.append([entry(1, queued, &body)], IOFlushed::noop()).await.unwrap();
        queued += 1;
        tokio::task::yield_now().await;
    }
    assert_eq!(queued, 64);
    while queued < 500 && wal.budget().acquire(32 << 10).now_or_never().is_some() {
        log.append([entry(1, queued, &body[..32 << 10])], IOFlushed::noop()).await.unwrap();
        queued += 1;
        tokio::task::yield_now().await;
    }
    assert_eq!(queued - 64, 256, "small requests have a further 8 MiB");
    let (hung, mut waiting) = (wal.pending_write(), Box::pin(wal.budget().acquire(1)));
    assert!(hung.is_some() && (&mut waiting).now_or_never().is_none());
    while wal.entry_location(1, 9).is_none() {
        writer.step(WriterStepWaitMode::NonBlocking);
    }
    assert!(wal.pending_write() > hung && waiting.now_or_never().is_some());
}

#[tokio::test]
async fn corrupt_reads_are_forgotten_with_their_group() {
    let disk = Arc::new(FaultyDisk::new(1));
    let config = WalConfig { file_bytes: 4 << 20, tail_cache_bytes: 0, ..small_config() };
    let (wal, _thread, _) = open_with_thread(disk.clone(), root(), config);
    wal.create_group(group_spec(1)).await.unwrap();
    let mut log: TestLog = wal.log(1, 101).unwrap();
    for index in 0..20 {
        append(&mut log, vec![entry(1, index, &[7; 300_000])]).await.unwrap();
    }
    let options = disk::OpenOptions { write: true, ..Default::default() };
    let file = disk::Disk::open(&*disk, &raft_store::data_dir_layout::wal_file(root(), 1), options).unwrap();
    file.write_at(b"damage", 100_000).unwrap();
    assert!(log.limited_get_log_entries(0, 1).await.is_err());
    assert_eq!(wal.corrupt_reads().len(), 1);
    wal.delete_group(1, 101).await.unwrap();
    assert!(wal.corrupt_reads().is_empty());
}

#[tokio::test]
async fn vote_overtakes_the_backlog_of_other_groups_but_not_that_of_its_own() {
    let (wal, mut writer, _) =
        crate::common::open(Arc::new(FaultyDisk::new(1)), Path::new(ROOT), small_config(), 1).unwrap();
    let mut step = || writer.step(raft_store::WriterStepWaitMode::NonBlocking);
    let [mut busy, mut idle]: [TestLog; 2] = [1, 2].map(|group| {
        let mut created = Box::pin(wal.create_group(group_spec(group)));
        while (&mut created).now_or_never().is_none() {
            step();
        }
        wal.log(group, 100 + group).unwrap()
    });
    let backlog = (0..12).map(|index| entry(1, index, &vec![7; 40 << 10])).collect();
    assert!(append(&mut busy, backlog).now_or_never().is_none());
    let vote = Vote::new(2, 1);
    let mut votes = [&mut busy, &mut idle].map(|log| Box::pin(log.save_vote(&vote)));
    let mut are_stored = || votes.each_mut().map(|vote| vote.now_or_never().is_some());
    assert_eq!(are_stored(), [false, false]);
    step();
    assert_eq!(are_stored(), [false, true]);
}

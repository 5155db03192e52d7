//! Tests of WAL guarantees other than crash recovery.
#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "tests should panic on unexpected errors"
)]

mod common;
#[path = "common/sim.rs"]
mod sim;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use common::{Log, Types, append, collect, entry, open, open_with_thread, small_config, spec};
use disk::faulty::FaultyDisk;
use futures::FutureExt;
use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use raft_store::{
    BrokerRef, DurableToken, EntryData, GroupMark, GroupReplica, LogPosition, Payload, Step, Vote, Wait,
    WalConfig, drive_in_task, inspect,
};
use sim::{ROOT, Sim, sim_config};

fn root() -> &'static Path {
    Path::new(ROOT)
}

#[tokio::test]
async fn a_failed_fsync_ends_the_wal_for_everybody() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    let mut failed = wal.failed();
    disk.fail_sync(1);
    assert!(append(&mut log, vec![entry(1, 0, b"lost")]).await.is_err());
    let reason = failed.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(reason.contains("fdatasync"), "{reason}");
    assert!(append(&mut log, vec![entry(1, 1, b"later")]).await.is_err());
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(wal.create_group(spec(2)).await.is_err());
    assert!(wal.checkpoint(Vec::new()).await.is_err());
}

#[tokio::test]
async fn failed_sync_of_a_spare_file_ends_the_wal() {
    let disk = FaultyDisk::new(1);
    let syncs = std::sync::atomic::AtomicU64::new(0);
    disk.set_hook(move |op| {
        let is_spare =
            op.kind == disk::faulty::OpKind::Sync && op.path.to_string_lossy().contains("recycle-");
        // Skip the first sync: the active file also has a spare file's name until its header is synced.
        match is_spare && syncs.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 1 {
            true => disk::faulty::Verdict::Fail,
            false => disk::faulty::Verdict::Proceed,
        }
    });
    let (wal, _writer, _) = open(Arc::new(disk), root(), sim_config(), 1).unwrap();
    let reason = wal.failed().borrow().clone().expect("the WAL should have failed");
    assert!(reason.contains("fdatasync") && reason.contains("recycle-"), "{reason}");
    assert!(wal.create_group(spec(1)).await.is_err());
}

#[tokio::test]
async fn an_own_committed_vote_comes_back_as_a_candidates() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    for (group, voted_for) in [(1, 101), (2, 7)] {
        wal.create_group(spec(group)).await.unwrap();
        let mut log: Log = wal.log(group, group + 100).unwrap();
        log.save_vote(&Vote::new_committed(5, voted_for)).await.unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(5, voted_for)));
    }
    thread.close();
    disk.crash();
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut own: Log = wal.log(1, 101).unwrap();
    assert_eq!(own.read_vote().await.unwrap(), Some(Vote::new(5, 101)));
    let mut other: Log = wal.log(2, 102).unwrap();
    assert_eq!(other.read_vote().await.unwrap(), Some(Vote::new_committed(5, 7)));
}

#[tokio::test]
async fn a_commit_that_came_before_its_entries_says_nothing_of_those_of_older_leaders() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    let told = |term, index| LogPosition { term, index }.log_id();
    for (group, committed) in
        [(1, told(3, 1)), (2, told(3, 7)), (3, told(4, 1)), (4, told(4, 7)), (5, told(4, 7))]
    {
        wal.create_group(spec(group)).await.unwrap();
        let mut log: Log = wal.log(group, group + 100).unwrap();
        append(&mut log, vec![entry(3, 0, b"a"), entry(3, 1, b"b")]).await.unwrap();
        if group == 5 {
            // This commit hint is written before the next entry and remains valid after recovery.
            log.save_committed(Some(told(3, 1))).await.unwrap();
        }
        append(&mut log, vec![entry(3, 2, b"c")]).await.unwrap();
        log.save_committed(Some(committed)).await.unwrap();
        // The committed position is written together with this vote.
        log.save_vote(&Vote::new_committed(5, 7)).await.unwrap();
    }
    thread.close();
    disk.crash();
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let known = [Some(told(3, 1)), Some(told(3, 2)), None, None, Some(told(3, 1))];
    for (group, known) in (1..).zip(known) {
        let mut log: Log = wal.log(group, group + 100).unwrap();
        assert_eq!(log.read_committed().await.unwrap(), known, "group {group}");
    }
}

#[tokio::test]
async fn files_are_released_only_behind_the_older_checkpoint() {
    let disk = FaultyDisk::new(1);
    let (wal, _thread, _) = open_with_thread(Arc::new(disk.clone()), root(), sim_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    for index in 0..20 {
        append(&mut log, vec![entry(1, index, &[1; 20_000])]).await.unwrap();
    }
    let files = || inspect::wal_files(&disk, root()).unwrap().len();
    let before = files();
    assert!(before > 5);
    let applied = LogPosition { term: 1, index: 19 };
    log.purge(applied.log_id()).await.unwrap();
    let mark = GroupMark { group: 1, replica: 101, applied, ..GroupMark::default() };
    assert_eq!(wal.checkpoint(vec![mark]).await.unwrap().released_files, 0);
    let before = files().max(before);
    let outstanding = wal.budget().outstanding();
    assert_eq!(wal.checkpoint(Vec::new()).await.unwrap().released_files, before - 1);
    assert_eq!(files(), 1);
    assert!(wal.budget().outstanding() < outstanding / 4);
    let kept = inspect::checkpoints(&disk, root()).unwrap();
    assert_eq!((kept.len(), &kept[0].groups[..]), (2, &[(1, 101, Some(mark))][..]));
}

#[test]
fn entries_that_hold_an_old_file_back_are_moved_and_survive() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = Sim::open(&disk, 1).unwrap();
    let wal = sim.wal.clone();
    for group in [1, 2] {
        sim.drive(async { wal.create_group(spec(group)).await }).unwrap();
    }
    let write = |sim: &mut Sim, group: u64, index: u64, len: usize| {
        let mut log: Log = wal.log(group, group + 100).unwrap();
        let (sender, _receiver) = Types::oneshot();
        let appended = log.append(vec![entry(1, index, &vec![9; len])], IOFlushed::signal(sender));
        appended.now_or_never().unwrap().unwrap();
        while sim.step(Wait::No) != Step::Idle {}
    };
    write(&mut sim, 1, 0, 10);
    for index in 0..20 {
        write(&mut sim, 2, index, 20_000);
    }
    assert!(wal.pressure().oldest_groups.contains(&1));
    let mut other: Log = wal.log(2, 102).unwrap();
    other.purge(LogPosition { term: 1, index: 19 }.log_id()).now_or_never().unwrap().unwrap();
    let moved = sim.drive(async { wal.checkpoint(Vec::new()).await }).unwrap().relocated;
    assert_eq!(moved, 1);
    assert!(sim.drive(async { wal.checkpoint(Vec::new()).await }).unwrap().released_files > 3);
    drop(sim);
    disk.crash();
    let (sim, recovery) = Sim::open(&disk, 2).unwrap();
    assert!(recovery.report.damaged_groups.is_empty());
    assert_eq!(Sim::state_of(&sim.wal, &recovery, 1).entries, vec![(0, 1, vec![9; 10])]);
}

#[tokio::test]
async fn one_entry_does_not_hold_a_wal_of_a_few_files_for_ever() {
    let disk = FaultyDisk::new(1);
    let config = WalConfig { outstanding_max: 512 << 10, reserve: 128 << 10, ..small_config() };
    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), config);
    for group in [1, 2] {
        wal.create_group(spec(group)).await.unwrap();
    }
    let mut quiet: Log = wal.log(1, 101).unwrap();
    append(&mut quiet, vec![entry(1, 0, &[9; 10])]).await.unwrap();
    let mut busy: Log = wal.log(2, 102).unwrap();
    let mut index = 0;
    while wal.budget().available() > 0 {
        append(&mut busy, vec![entry(1, index, &[1; 20_000])]).await.unwrap();
        index += 1;
    }
    let applied = LogPosition { term: 1, index: index - 1 };
    busy.purge(applied.log_id()).await.unwrap();
    let mark = GroupMark { group: 2, replica: 102, applied, ..GroupMark::default() };
    assert_eq!(wal.checkpoint(vec![mark]).await.unwrap().relocated, 1);
    for _ in 0..2 {
        wal.checkpoint(Vec::new()).await.unwrap();
    }
    assert!(wal.budget().available() > 0, "{:?}", wal.pressure());
    assert_eq!(quiet.try_get_log_entries(0..1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_full_disk_refuses_new_bytes_and_not_votes() {
    let disk = FaultyDisk::new(1);
    let config = WalConfig { tail_cache_bytes: 1 << 20, ..sim_config() };
    let (wal, writer, _) = open(Arc::new(disk.clone()), root(), config, 1).unwrap();
    // Leave no space for any file beyond the existing spare files.
    disk.set_capacity(disk.bytes_used());
    let driver = drive_in_task(writer);
    let work = async {
        wal.create_group(spec(1)).await.unwrap();
        let mut log: Log = wal.log(1, 101).unwrap();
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
        wal.ask_for_files();
        assert!(wal.budget().try_acquire(1000).is_some());
        assert!(!wal.pressure().disk_full);
        wal.close();
    };
    tokio::join!(driver, work);
}

#[tokio::test]
async fn a_token_fires_when_the_entry_is_durable_and_is_not_stored() {
    let (wal, mut writer, _) = open(Arc::new(FaultyDisk::new(1)), root(), sim_config(), 1).unwrap();
    let create = wal.create_group(spec(1));
    let mut create = Box::pin(create);
    assert!((&mut create).now_or_never().is_none());
    writer.step(Wait::No);
    create.now_or_never().unwrap().unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    let (token, mut fired) = DurableToken::new();
    let mut with_token = entry(3, 0, b"x");
    with_token.payload = Payload::Normal(EntryData::with_token(bytes::Bytes::from_static(b"x"), token));
    let (sender, receiver) = Types::oneshot();
    log.append(vec![with_token], IOFlushed::signal(sender)).await.unwrap();
    // The entry is readable immediately, but is only reported as durable after the write.
    let read = log.try_get_log_entries(0..).await.unwrap();
    let Payload::Normal(data) = &read[0].payload else { panic!("expected a normal entry") };
    assert!(data.durable.is_none());
    assert!(fired.try_recv().is_err());
    writer.step(Wait::No);
    assert_eq!(fired.try_recv(), Ok(LogPosition { term: 3, index: 0 }));
    receiver.await.unwrap().unwrap();
}

#[test]
fn an_idle_wal_marks_its_last_write_once_and_then_rests() {
    let disk = FaultyDisk::new(1);
    let (mut sim, _) = Sim::open(&disk, 1).unwrap();
    let wal = sim.wal.clone();
    sim.drive(async { wal.create_group(spec(1)).await }).unwrap();
    assert!(sim.writer.mark_owed());
    assert!(matches!(sim.step(Wait::Mark), Step::Wrote { .. }));
    assert!(!sim.writer.mark_owed());
    let before = disk.stats();
    assert_eq!(sim.step(Wait::Mark), Step::Idle);
    assert_eq!(disk.stats(), before);
}

#[tokio::test]
async fn reads_are_bounded_and_begin_where_they_shall_or_bring_nothing() {
    let disk = Arc::new(FaultyDisk::new(1));
    let config = WalConfig { file_bytes: 4 << 20, tail_cache_bytes: 0, ..small_config() };
    let (wal, _thread, _) = open_with_thread(disk, root(), config);
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    for index in 0..30 {
        append(&mut log, vec![entry(1, index, &[index as u8; 300_000])]).await.unwrap();
    }
    let some = log.limited_get_log_entries(2, 30).await.unwrap();
    assert_eq!(some.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), vec![2, 3, 4]);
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

// Recently written entries must stay in memory for followers and the state machine, even when a file fills
// up.
#[tokio::test]
async fn new_entries_stay_in_memory_when_a_file_is_full() {
    let disk = Arc::new(FaultyDisk::new(1));
    let config = WalConfig { tail_cache_bytes: 64 << 10, ..sim_config() };
    let (wal, _thread, _) = open_with_thread(disk.clone(), root(), config);
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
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
fn a_group_asked_for_twice_is_there_for_nobody_before_it_is_durable() {
    for fails in [false, true] {
        let disk = FaultyDisk::new(1);
        let (mut sim, _) = Sim::open(&disk, 1).unwrap();
        let wal = sim.wal.clone();
        let mut first = Box::pin(wal.create_group(spec(1)));
        let mut second = Box::pin(wal.create_group(spec(1)));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        if fails {
            disk.fail_sync(1);
        }
        sim.step(Wait::No);
        assert_eq!(first.now_or_never().unwrap().is_err(), fails);
        assert_eq!(second.now_or_never().unwrap().is_err(), fails);
        assert_eq!(wal.create_group(spec(1)).now_or_never().is_some_and(|again| again.is_err()), fails);
    }
}

#[tokio::test]
async fn one_write_serves_all_groups() {
    let disk = FaultyDisk::new(1);
    let (wal, mut writer, _) = open(Arc::new(disk.clone()), root(), sim_config(), 1).unwrap();
    let create = futures::future::join_all((0..50).map(|group| wal.create_group(spec(group))));
    let mut create = Box::pin(create);
    assert!((&mut create).now_or_never().is_none());
    let before = disk.stats().syncs;
    writer.step(Wait::No);
    assert_eq!(disk.stats().syncs, before + 1);
    assert!(create.await.into_iter().all(|created| created.is_ok()));
}

#[tokio::test]
async fn requests_after_close_fail_and_those_before_are_written() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    let (sender, receiver) = Types::oneshot();
    log.append(vec![entry(1, 0, b"x")], IOFlushed::signal(sender)).await.unwrap();
    thread.close();
    receiver.await.unwrap().unwrap();
    assert!(append(&mut log, vec![entry(1, 1, b"y")]).await.is_err());
    assert!(wal.checkpoint(Vec::new()).await.is_err());
}

#[tokio::test]
async fn a_gap_between_entries_is_refused() {
    let (wal, _thread, _) = open_with_thread(Arc::new(FaultyDisk::new(1)), root(), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    append(&mut log, vec![entry(1, 0, b"x")]).await.unwrap();
    assert!(append(&mut log, vec![entry(1, 2, b"z")]).await.is_err());
    append(&mut log, vec![entry(1, 1, b"y")]).await.unwrap();
}

#[tokio::test]
async fn a_replica_that_goes_on_alone_keeps_its_entries_and_is_the_only_member_after_a_crash() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let mut log: Log = wal.log(1, 101).unwrap();
    log.save_vote(&Vote::new_committed(5, 7)).await.unwrap();
    append(&mut log, vec![entry(4, 0, b"old"), entry(5, 1, b"perhaps committed")]).await.unwrap();
    let (of, broker) = (GroupReplica { group: 1, replica: 101 }, BrokerRef { broker: 2 });
    let known = LogPosition { term: 9, index: 0 };
    let then = Some(EntryData::new("first".into()));
    let at = wal.go_on_alone(of, broker, known, then).await.unwrap();
    assert!(at.term > 9 && at.index == 2, "{at}");
    thread.close();
    disk.crash();

    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut log: Log = wal.log(1, 101).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(at.term, 101)));
    let entries = log.try_get_log_entries(0..9).await.unwrap();
    assert_eq!(entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
    let Payload::Membership(membership) = &entries[2].payload else { panic!("{:?}", entries[2]) };
    assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [101]);
    assert_eq!(membership.get_node(&101), Some(&broker));

    // The state machine may be ahead of the log if a snapshot was installed and the log has not been purged
    // yet.
    let ahead = LogPosition { term: 9, index: 50 };
    assert_eq!(wal.go_on_alone(of, broker, ahead, None).await.unwrap().index, 51);
    let other = GroupReplica { replica: 102, ..of };
    assert!(wal.go_on_alone(other, broker, ahead, None).await.is_err());
}

#[tokio::test]
async fn a_replica_that_only_voted_begins_its_group_with_the_members_that_it_is_told() {
    let disk = FaultyDisk::new(1);
    let (wal, thread, _) = open_with_thread(Arc::new(disk.clone()), root(), small_config());
    wal.create_group(spec(1)).await.unwrap();
    let vote = Vote::new(1, 7);
    let mut log: Log = wal.log(1, 101).unwrap();
    log.save_vote(&vote).await.unwrap();
    let of = GroupReplica { group: 1, replica: 101 };
    let members = BTreeMap::from([(7, BrokerRef { broker: 1 }), (101, BrokerRef { broker: 2 })]);
    wal.begin_group(of, members.clone()).await.unwrap();
    assert!(wal.begin_group(of, members).await.is_err(), "the group is already initialized");
    thread.close();
    disk.crash();

    let (wal, _thread, _) = open_with_thread(Arc::new(disk), root(), small_config());
    let mut log: Log = wal.log(1, 101).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(vote), "the earlier vote must be preserved");
    let entries = log.try_get_log_entries(0..9).await.unwrap();
    let [first] = entries.as_slice() else { panic!("{entries:?}") };
    let Payload::Membership(membership) = &first.payload else { panic!("{first:?}") };
    assert_eq!((first.log_id.index, membership.voter_ids().collect::<Vec<_>>()), (0, vec![7, 101]));
}

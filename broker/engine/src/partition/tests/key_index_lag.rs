//! Tests of lookups and writes while the key index is behind the log.

use bytes::Bytes;
use futures::FutureExt as _;
use key_index::{KeyIndex, KeyIndexConfig, KeyIndexLocation, ReplicaKey};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;
use crate::partition::Replica;
use crate::partition::keys::index_state::IndexedPrefix;
use crate::partition::keys::record_cache::RecordCache;
use crate::partition::keys::write_throttle::KeyIndexWriteThrottle;

/// Writes one batch of records with the key `k`.
async fn write(replica: &Replica, records: usize, value_bytes: usize) {
    let (mut builder, value) = (RecordBatchBuilder::new(Compression::None), vec![7; value_bytes]);
    for _ in 0..records {
        builder.push(1, Some(b"k"), Some(value.as_slice()), &[]);
    }
    let batch = builder.build().unwrap();
    produce(replica, (BatchHeader::parse(&batch).unwrap(), batch), Acks::All).await.unwrap();
}

/// Gives the replica an index that stays at `end`, because the indexer ignores a topic without `key_index`.
fn stall_index_at(replica: &Replica, end: u64) {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let location = KeyIndexLocation { disk, dir: "/key-index".into(), has_database: false };
    let index =
        KeyIndex::open(KeyIndexConfig { location, cache_bytes: 1024, verifies_all: false }, [0; 32]).unwrap();
    let replicas = [(ReplicaKey { topic: 1, replica: 1, partition_count: 1 }, 0)].into();
    let (table, state) = index.assign_tables(&replicas).unwrap().pop_first().unwrap();
    let prefix = IndexedPrefix {
        index: Arc::new(index),
        records: Arc::new(RecordCache::new(1 << 20)),
        table,
        end: Offset(end),
        partition_count: 1,
        misplaced: state.misplaced,
    };
    replica.core().indexed.send_replace(Some(prefix));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_limit_applies_to_the_real_size_of_uneven_records() {
    // The numbers of small records before and after 72 large ones, and the end of the index.
    for (before, after, indexed_end, expected) in
        [(1, 1000, 73, Ok(Offset(1072))), (1000, 1, 1000, Err(ErrorCode::NotReady))]
    {
        let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
        let replica = broker.replica().unwrap();
        write(&replica, before, 1).await;
        for _ in 0..72 {
            write(&replica, 1, 250_000).await;
        }
        write(&replica, after, 1).await;
        stall_index_at(&replica, indexed_end);
        let found = replica.lookup_key(&Bytes::from_static(b"k"), Offset(0), Instant::now()).await;
        assert_eq!(found.map(|record| record.unwrap().offset).map_err(|error| error.code), expected);
        assert_eq!(replica.is_indexing(), expected.is_err());
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_throttled_until_the_index_catches_up() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    for _ in 0..18 {
        write(&replica, 1, 250_000).await;
    }
    stall_index_at(&replica, 0);
    // A stalled index delays writes, but does not stop them.
    write(&replica, 1, 1_000).await;
    write(&replica, 1, 1).await;

    let check = async {
        let (core, mut throttle) = (replica.core(), KeyIndexWriteThrottle::default());
        throttle.record_entry(core, 250_000);
        for is_throttled in [true, false] {
            tokio::time::advance(Duration::from_millis(900)).await;
            assert_eq!(throttle.delay(core).is_some(), is_throttled);
        }
        throttle.record_entry(core, 250_000);
        assert!(throttle.delay(core).is_some());
        stall_index_at(&replica, 10);
        assert_eq!(throttle.delay(core), None);
    };
    // The clock of the broker's multi-threaded runtime cannot be paused.
    tokio::task::block_in_place(|| {
        let paused = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        paused.unwrap().block_on(check);
    });
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_record_is_returned_without_waiting_until_it_is_replaced_or_deleted() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let (replica, key) = (broker.replica().unwrap(), Bytes::from_static(b"k"));
    let look_up = async || {
        let found = replica.lookup_key(&key, Offset(0), test_deadline()).await;
        found.unwrap().map(|record| record.offset.0)
    };
    // The batch is too large to be decoded on an async task.
    write(&replica, 100, 1000).await;
    stall_index_at(&replica, 100);
    let prefix = replica.core().indexed.borrow().clone().unwrap();
    let mut changes = prefix.index.begin_changes(prefix.table);
    changes.push(&key, Some(99));
    changes.commit(0..100).unwrap();
    assert_eq!(look_up().await, Some(99));
    assert_eq!(look_up().now_or_never(), Some(Some(99)));
    write(&replica, 1, 1).await;
    assert_eq!(look_up().await, Some(100));
    replica.delete_before(None, test_deadline()).await.unwrap();
    assert_eq!(look_up().await, None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_a_transaction_ends_without_delay_once_the_log_is_stable() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    write(&replica, 1, 1).await;
    wait_until("the record is stable", || replica.last_stable_offset() == Offset(1)).await;
    for (end, is_over) in [(0, true), (1, false)] {
        let result = replica.wait_for_transaction(Offset(end), test_deadline()).now_or_never();
        assert_eq!(result.is_some(), is_over);
    }
    broker.stop().await;
}

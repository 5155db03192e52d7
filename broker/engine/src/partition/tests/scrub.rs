//! Tests that scrubs find damage that nobody reads, and that repairs use every intact copy.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use disk::{Disk as _, OpenOptions};
use raft_store::data_dir_layout;
use wire::ids::{Offset, PartitionIndex, ProducerId};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::harness::{
    TEST_TIMEOUT, TOPIC, TestBroker, TestBrokerSpec, batch, cluster_specs, expected_values,
    produce_to_leader, read_all, start, start_all, values, wait_for_leader, wait_until,
};
use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::metadata::image::Replica as AssignedReplica;
use crate::metadata::topic::config::TopicConfig;
use crate::partition::FindingState::{self, Diverged, Lost, Repaired, Skipped, Waiting};
use crate::partition::apply::command::Command as PartitionCommand;
use crate::partition::apply::command_effects::with_other_timestamp;
use crate::partition::{OffsetSpan, ScrubFinding, ScrubOptions};

/// A partition with the offsets 0 to 119, in four segments of three batches. No record is cached.
struct Cluster {
    specs: Vec<TestBrokerSpec>,
    disks: Vec<Arc<FaultyDisk>>,
    brokers: Vec<TestBroker>,
}

impl Cluster {
    async fn start() -> Self {
        let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
        let disks: Vec<_> = specs.iter().map(|_| Arc::new(FaultyDisk::without_crashes())).collect();
        specs.iter_mut().zip(&disks).for_each(|(spec, disk)| spec.disk = disk.clone());
        let mut cluster = Self { brokers: start_all(&specs).await, specs, disks };
        wait_until("the level is raised", || {
            cluster.brokers[0].metadata.image().feature_level >= feature_level::SCRUB
        })
        .await;
        cluster.brokers[0].create_topic(1, 3, TopicConfig::default()).await;
        for first in (0..120).step_by(10) {
            cluster.produce(first).await;
            for broker in cluster.brokers.iter().filter(|_| first % 30 == 20) {
                broker
                    .replica()
                    .unwrap()
                    .core()
                    .log
                    .lock()
                    .log
                    .close_segment(Offset(u64::from(first) - 20))
                    .unwrap();
            }
        }
        cluster.restart(|_| ()).await;
        cluster.wait_until_open(120).await;
        cluster
    }

    /// The others skip the offsets 40 to 49. The third broker was a follower, so it has missed no entry.
    async fn with_records_that_only_a_stopped_broker_has() -> Self {
        let mut cluster = Self::start().await;
        while wait_for_leader(&cluster.brokers).await.groups.peers().local_hello().broker_id.0 == 3 {
            cluster.brokers[2].partitions.transfer_leaderships(super::harness::test_deadline()).await;
            tokio::task::yield_now().await;
        }
        cluster.produce(120).await;
        cluster.brokers.pop().unwrap().kill().await;
        (0..2).for_each(|broker| cluster.corrupt(broker, 40));
        cluster.scrub_with(0, ScrubOptions { force: true, ..skip(40, 49) }).await;
        cluster.scrub(1).await;
        cluster
    }

    async fn produce(&self, first: u32) {
        produce_to_leader(&Vec::from_iter(&self.brokers), batch(first.into(), 10, Some((7, first)))).await;
        self.wait_until_open(u64::from(first) + 10).await;
    }

    async fn wait_until_open(&self, end: u64) {
        let is_open = |broker: &TestBroker| {
            broker.partitions.is_ready()
                && broker.replica().is_some_and(|replica| replica.last_stable_offset().0 == end)
        };
        wait_until("every replica has all records", || self.brokers.iter().all(is_open)).await;
    }

    async fn compact(&self, end: u64) {
        let leader = wait_for_leader(&self.brokers).await.replica().unwrap();
        leader.request_compaction(true, Default::default()).await.unwrap();
        wait_until("the running replicas have compacted", || {
            self.brokers.iter().all(|broker| has_compacted(broker, end))
        })
        .await;
    }

    /// Compacts the log into one segment, from which a second compaction removes offset 120. Returns the first broker's
    /// file from before that, and the values that remain.
    async fn compact_twice(&self) -> (Vec<u8>, Vec<String>) {
        let brokers = Vec::from_iter(&self.brokers);
        produce_to_leader(&brokers, keyed(0, "old")).await;
        self.compact(121).await;
        let file = self.disks[0].open(&self.file(0, 0), OpenOptions::default()).unwrap();
        let mut older = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_exact_at(&mut older, 0).unwrap();
        produce_to_leader(&brokers, keyed(1, "new")).await;
        self.compact(122).await;
        (older, values(&read_all(&self.brokers[0].replica().unwrap()).await))
    }

    async fn restart(&mut self, while_stopped: impl FnOnce(&Self)) {
        for broker in std::mem::take(&mut self.brokers) {
            broker.partitions.shutdown(TEST_TIMEOUT).await.unwrap();
            broker.kill().await;
        }
        while_stopped(self);
        self.brokers = start_all(&self.specs).await;
    }

    fn file(&self, broker: usize, offset: u64) -> PathBuf {
        let log = self.brokers[broker].replica().unwrap().core().log.clone();
        log.reader().segment_from(Offset(offset)).unwrap().log_file(&log.env.identity.dir)
    }

    /// Flips a bit in the records of the batch that starts at `offset`.
    fn corrupt(&self, broker: usize, offset: u64) {
        let end: usize =
            (offset - offset % 30..=offset).step_by(10).map(|first| batch(first, 10, None).1.len()).sum();
        assert!(self.disks[broker].flip_bit(&self.file(broker, offset), end as u64 - 3, 0));
    }

    fn overwrite(&self, broker: usize, base: u64, content: &[u8]) {
        let write = OpenOptions { write: true, ..OpenOptions::default() };
        let file = self.disks[broker].open(&self.file(broker, base), write).unwrap();
        file.set_len(0).unwrap();
        file.write_at(content, 0).unwrap();
    }

    /// Makes a replica believe that it has written another first batch into a segment.
    fn diverge(&self, broker: usize, base: u64) {
        self.rewrite(broker, base, |batches| batches[0] = with_other_timestamp(&batches[0]));
    }

    fn replicas(&self) -> Vec<AssignedReplica> {
        self.brokers[0].metadata.image().partition(TOPIC, PartitionIndex(0)).unwrap().replicas.clone()
    }

    /// Returns the index of the broker that a repair on the first broker queries first.
    fn first_peer(&self) -> usize {
        let index_of = |replica: AssignedReplica| {
            self.brokers.iter().position(|broker| broker.metadata.broker_id() == replica.broker).unwrap()
        };
        self.replicas().into_iter().map(index_of).find(|index| *index != 0).unwrap()
    }

    /// Changes the batches of the segment that contains `offset`.
    fn rewrite(&self, broker: usize, offset: u64, change: impl FnOnce(&mut Vec<Bytes>)) {
        let log = self.brokers[broker].replica().unwrap().core().log.clone();
        let segment = log.reader().segment_from(Offset(offset)).unwrap();
        let mut batches =
            log.reader().read_stored(segment.base..segment.next, 1 << 20).unwrap().batches.unwrap();
        change(&mut batches);
        let mut rebuild = log.reader().rebuild_segment(segment.base).unwrap();
        rebuild.append(&batches).unwrap();
        rebuild.seal().unwrap();
        log.lock().log.install_rebuild(rebuild);
    }

    async fn scrub_with(&self, broker: usize, options: ScrubOptions) -> Vec<ScrubFinding> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let (partitions, id) = (&self.brokers[broker].partitions, NEXT_ID.fetch_add(1, Ordering::Relaxed));
        partitions.ready().await;
        partitions.start_scrub(id, options).unwrap();
        let report = || partitions.requested_scrub_report(id).unwrap();
        wait_until("the scrub has finished", || !report().progress.is_running).await;
        assert_eq!(report().progress.error, None);
        report().findings
    }

    async fn scrub(&self, broker: usize) -> Vec<(FindingState, String)> {
        summarize(&self.scrub_with(broker, ScrubOptions::default()).await)
    }

    /// Scrubs until nothing remains, and requires that every replica has these records.
    async fn assert_healed(&self, expected: Vec<String>) {
        for index in 0..3 {
            self.scrub(index).await;
        }
        wait_until("no damage remains", || {
            self.brokers
                .iter()
                .all(|broker| broker.replica().is_some() && broker.partitions.local_damage().is_empty())
        })
        .await;
        for (index, broker) in self.brokers.iter().enumerate() {
            assert_eq!(self.scrub(index).await, []);
            assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected, "broker {}", index + 1);
            assert_eq!(broker.fatal.reason(), None);
        }
    }

    fn quarantine_entries(&self, broker: usize) -> usize {
        self.disks[broker]
            .list(&data_dir_layout::quarantine_dir(&self.specs[broker].root))
            .unwrap_or_default()
            .len()
    }

    async fn stop(self) {
        for broker in self.brokers {
            broker.kill().await;
        }
    }
}

fn has_compacted(broker: &TestBroker, end: u64) -> bool {
    broker.replica().is_some_and(|replica| replica.core().log.lock().compaction.completed.end.0 >= end)
}

/// A record with the same key as all others from this function. The sequence number makes a retry harmless.
fn keyed(sequence: u32, value: &str) -> (BatchHeader, Bytes) {
    let mut builder = RecordBatchBuilder::new(Compression::None).producer(ProducerId(8), 0, sequence);
    builder.push(1_000, Some(b"key"), Some(value.as_bytes()), &[]);
    let bytes = builder.build().unwrap();
    (BatchHeader::parse(&bytes).unwrap(), bytes)
}

fn summarize(findings: &[ScrubFinding]) -> Vec<(FindingState, String)> {
    findings.iter().map(|finding| (finding.state(), finding.offsets_text())).collect()
}

fn one(state: FindingState, offsets: &str) -> [(FindingState, String); 1] {
    [(state, offsets.to_owned())]
}

fn skip(first: u64, last: u64) -> ScrubOptions {
    ScrubOptions { skip_lost: Some(OffsetSpan { first, last }), ..ScrubOptions::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segment_that_is_damaged_on_every_replica_is_assembled_from_the_intact_batches() {
    let mut cluster = Cluster::start().await;
    let (before, damaged_file) = (cluster.replicas(), cluster.file(0, 30));
    for (broker, offset) in [(0, 40), (1, 40), (1, 50), (2, 30), (2, 50), (2, 110)] {
        cluster.corrupt(broker, offset);
    }
    let findings = cluster.scrub_with(0, ScrubOptions::default()).await;
    assert_eq!(summarize(&findings), one(Repaired, "40-49"));
    assert_eq!(findings[0].copied_bytes, batch(40, 10, None).1.len() as u64);
    cluster.assert_healed(expected_values(0..120)).await;
    cluster.produce(120).await;
    cluster.restart(|_| ()).await;
    cluster.wait_until_open(130).await;
    assert_eq!(cluster.scrub(2).await, []);
    cluster.assert_healed(expected_values(0..130)).await;
    assert!(cluster.replicas() == before && !cluster.disks[0].exists(&damaged_file));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_segment_is_repaired_from_replicas_that_have_rewritten_it_at_another_log_start() {
    let cluster = Cluster::start().await;
    for (log_start, rewriters) in [(10, 0..3), (15, 1..3)] {
        let body = PartitionCommand::SetLogStart { time_ms: 0, log_start: Offset(log_start) }.encode();
        let leader = wait_for_leader(&cluster.brokers).await.replica().unwrap();
        leader.propose_entry(&body, super::harness::test_deadline()).await.unwrap();
        for broker in &cluster.brokers[rewriters] {
            let log = broker.replica().unwrap().core().log.clone();
            wait_until("the log start has moved", || log.log_start().0 == log_start).await;
            let _files = log.files.lock().await;
            let mut removal = log.lock().log.start_prefix_removal().unwrap().unwrap();
            while removal.step().unwrap().is_some() {}
        }
    }
    assert_eq!(cluster.scrub(0).await, []);
    assert!(cluster.disks[0].flip_bit(&cluster.file(0, 15), batch(10, 10, None).1.len() as u64 - 3, 0));
    assert_eq!(cluster.scrub(0).await, one(Repaired, "15-19"));
    for broker in 0..3 {
        assert_eq!(cluster.scrub(broker).await, []);
        assert_eq!(
            values(&read_all(&cluster.brokers[broker].replica().unwrap()).await),
            expected_values(15..120)
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_each_start_without_another_segment_repair_each_other_before_they_vote() {
    let mut cluster = Cluster::start().await;
    let files = [cluster.file(0, 0), cluster.file(1, 30), cluster.file(2, 90)];
    cluster
        .restart(|stopped| {
            stopped.disks.iter().zip(&files).for_each(|(disk, file)| disk.remove(file).unwrap())
        })
        .await;
    cluster.produce(120).await;
    cluster.assert_healed(expected_values(0..130)).await;

    let file = cluster.file(0, 60);
    let (specs, disk) = (std::mem::take(&mut cluster.specs), cluster.disks[0].clone());
    cluster.restart(|_| disk.remove(&file).unwrap()).await;
    let alone = start(&specs[0]).await;
    wait_until("the damage is reported", || {
        summarize(&alone.partitions.local_damage()) == one(Waiting, "60-89")
    })
    .await;
    assert!(alone.replica().is_none() && alone.groups.ids().len() == 1);
    alone.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_file_and_deleted_directory_are_repaired_without_a_scrub() {
    let cluster = Cluster::start().await;
    let file = cluster.file(0, 30);
    cluster.disks[0].set_hook(move |op| {
        if op.kind == OpKind::Read && op.path == file { FaultAction::Fail } else { FaultAction::Proceed }
    });
    cluster.brokers[0].replica().unwrap().fetch(Offset(30), 1).await.unwrap_err();
    cluster.disks[1].remove_dir_all(cluster.file(1, 0).parent().unwrap()).unwrap();
    cluster.produce(120).await;
    cluster.brokers[1].partitions.flush_now(false).await.unwrap();
    wait_until("both have repaired a segment", || {
        cluster.brokers[..2].iter().all(|broker| broker.partitions.scrub_totals().repairs > 0)
    })
    .await;
    cluster.assert_healed(expected_values(0..130)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_offsets_stay_reported_until_an_operator_skips_them() {
    let mut cluster = Cluster::start().await;
    (0..3).for_each(|broker| cluster.corrupt(broker, 40));
    assert_eq!(cluster.scrub(0).await, one(Lost, "40-49"));
    cluster.restart(|_| ()).await;
    let is_reported =
        |broker: &TestBroker| summarize(&broker.partitions.local_damage()) == one(Lost, "40-49");
    wait_until("every broker reports the loss again", || cluster.brokers.iter().all(is_reported)).await;
    assert_eq!(summarize(&cluster.scrub_with(0, skip(0, 48)).await), one(Lost, "40-49"));

    cluster.brokers.pop().unwrap().kill().await;
    assert_eq!(summarize(&cluster.scrub_with(0, skip(0, 119)).await), one(Waiting, "40-49"));
    let forced = cluster.scrub_with(0, ScrubOptions { force: true, ..skip(0, 119) }).await;
    assert_eq!(summarize(&forced), one(Skipped, "40-49"));
    cluster.brokers.push(start(&cluster.specs[2]).await);
    cluster.assert_healed([expected_values(0..40), expected_values(50..120)].concat()).await;
    assert_eq!([0, 1, 2].map(|broker| cluster.quarantine_entries(broker)), [1; 3]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_does_not_delete_records_that_the_majority_has_skipped() {
    let mut cluster = Cluster::with_records_that_only_a_stopped_broker_has().await;
    cluster.produce(130).await;
    super::snapshot_faults::purge_raft_logs(&cluster.brokers, Offset(0)..Offset(140)).await;
    cluster.brokers.push(start(&cluster.specs[2]).await);
    cluster.wait_until_open(140).await;
    let entries = cluster.disks[2].list(&data_dir_layout::quarantine_dir(&cluster.specs[2].root)).unwrap();
    assert!(matches!(&entries[..], [only] if only.name.contains("-30-")), "{entries:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_does_not_overwrite_records_that_it_has_skipped() {
    let mut cluster = Cluster::with_records_that_only_a_stopped_broker_has().await;
    cluster.brokers.push(start(&cluster.specs[2]).await);
    cluster.produce(130).await;
    cluster.corrupt(2, 50);
    assert_eq!(cluster.scrub(2).await, [one(Diverged, "40-49"), one(Repaired, "50-59")].concat());
    let trusting = ScrubOptions { trusted_broker: Some(3), ..ScrubOptions::default() };
    let trusted = &cluster.brokers[2].partitions;
    trusted.start_scrub(u64::MAX, trusting.clone()).unwrap();
    let report = || trusted.requested_scrub_report(u64::MAX).unwrap();
    wait_until("the trusted broker has finished first", || !report().progress.is_running).await;
    assert_eq!(cluster.scrub(2).await, one(Diverged, "40-49"));
    assert_eq!(summarize(&report().findings), [], "another comparison must not fail the trusting scrub");
    for broker in 0..2 {
        cluster.scrub_with(broker, trusting.clone()).await;
    }
    cluster.assert_healed(expected_values(0..140)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_valid_but_different_records_is_outvoted_and_quarantined() {
    let cluster = Cluster::start().await;
    cluster.diverge(1, 60);
    assert_eq!(cluster.scrub(0).await, []);
    // A repair must not take the wrong batch from the first replica that it asks.
    for broker in [0, 2] {
        cluster.corrupt(broker, 60);
        assert_eq!(cluster.scrub(broker).await[0].0, Repaired);
    }
    assert_eq!(cluster.scrub(1).await, one(Repaired, "60-69"));
    assert_eq!([0, 1, 2].map(|broker| cluster.quarantine_entries(broker)), [0, 1, 0]);

    // Here only the file changes, and the replica still knows the checksum of what it has written.
    let file = cluster.disks[0]
        .open(&cluster.file(0, 0), OpenOptions { write: true, ..OpenOptions::default() })
        .unwrap();
    let mut first = vec![0; batch(0, 10, None).1.len()];
    file.read_exact_at(&mut first, 0).unwrap();
    file.write_at(&with_other_timestamp(&first), 0).unwrap();
    assert_eq!(cluster.scrub(0).await, one(Repaired, "0-9"));
    for broker in &cluster.brokers {
        assert!(read_all(&broker.replica().unwrap()).await.iter().all(|record| record.timestamp_ms == 1_000));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_restarts_after_a_scrub_has_restored_its_own_files() {
    let mut cluster = Cluster::start().await;
    cluster.produce(120).await;
    let (disk, root) = (&cluster.disks[0], &cluster.specs[0].root);
    let mut files = vec![data_dir_layout::meta_properties(root), data_dir_layout::wal_end_marker(root)];
    files.extend(["index", "sealed"].map(|suffix| cluster.file(0, 0).with_extension(suffix)));
    files.push(data_dir_layout::wal_file(root, *cluster.brokers[0].groups.wal().live_files().end()));
    files.iter().for_each(|file| disk.remove(file).unwrap());
    let findings = cluster.scrub_with(0, ScrubOptions::default()).await;
    for file in files {
        assert!(
            findings.iter().any(|finding| root.join(&finding.file) == file && finding.state() == Repaired),
            "{file:?}: {findings:?}"
        );
    }
    cluster.brokers.remove(0).kill().await;
    cluster.brokers.insert(0, start(&cluster.specs[0]).await);
    cluster.wait_until_open(130).await;
    assert_eq!(cluster.scrub(0).await, []);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_prefers_records_to_the_gap_of_a_replica_that_has_skipped_them() {
    let mut cluster = Cluster::start().await;
    let first = cluster.replicas()[0].broker.0 as usize - 1;
    cluster.rewrite(first, 30, |batches| drop(batches.remove(1)));
    let damaged = (first + 1) % 3;
    cluster.corrupt(damaged, 40);
    assert_eq!(cluster.scrub(damaged).await, one(Repaired, "40-49"));

    // Without a majority for either version, the difference stays reported while no other replica responds.
    cluster.diverge(damaged, 30);
    assert_eq!(cluster.scrub(first).await[0].0, Diverged);
    let specs = std::mem::take(&mut cluster.specs);
    cluster.restart(|_| ()).await;
    cluster.brokers.push(start(&specs[first]).await);
    wait_until("the finding is loaded", || {
        cluster.brokers[0].partitions.local_damage().iter().any(|finding| finding.state() == Diverged)
    })
    .await;
    assert_eq!(cluster.scrub(0).await[0].0, Diverged);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_starts_without_a_segment_copies_it_from_a_later_compaction_round() {
    let mut cluster = Cluster::start().await;
    produce_to_leader(&Vec::from_iter(&cluster.brokers), keyed(0, "old")).await;
    cluster.wait_until_open(121).await;
    let (before, file, stopped) = (cluster.replicas(), cluster.file(2, 120), cluster.brokers.remove(2));
    stopped.partitions.shutdown(TEST_TIMEOUT).await.unwrap();
    stopped.kill().await;
    cluster.disks[2].remove(&file).unwrap();

    produce_to_leader(&Vec::from_iter(&cluster.brokers), keyed(1, "new")).await;
    cluster.compact(122).await;
    let leader = wait_for_leader(&cluster.brokers).await.replica().unwrap();
    cluster.brokers.push(start(&cluster.specs[2]).await);
    wait_until("the third replica has compacted", || has_compacted(&cluster.brokers[2], 122)).await;
    let id = cluster.brokers[2].replica().unwrap().id();
    assert!(before.iter().any(|replica| replica.id == id), "the replica was replaced");
    assert_eq!(cluster.quarantine_entries(2), 0);
    cluster.assert_healed(values(&read_all(&leader).await)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_deletes_no_segment_that_a_snapshot_reuses() {
    let cluster = Cluster::start().await;
    cluster.brokers[0].partitions.flush_now(true).await.unwrap();
    let log = cluster.brokers[0].replica().unwrap().core().log.clone();
    let manifest = log.durable().unwrap();
    let pins = crate::partition::replication::snapshot_install::pin_reused_segments(&log, &manifest);
    let file = cluster.file(0, 30);
    cluster.compact_twice().await;
    let survives_cleanup = || {
        log.reader().remove_replaced(u64::MAX).unwrap();
        cluster.disks[0].exists(&file)
    };
    assert!(survives_cleanup());
    drop(pins);
    wait_until("the replaced segment is deleted", || !survives_cleanup()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_version_of_a_compacted_segment_does_not_bring_a_removed_record_back() {
    let cluster = Cluster::start().await;
    let (older, expected) = cluster.compact_twice().await;

    // The replica that is asked first has a valid copy, but not an exact one.
    cluster.diverge(cluster.first_peer(), 0);
    cluster.overwrite(0, 0, &older);
    let states = Vec::from_iter(cluster.scrub(0).await.into_iter().map(|(state, _)| state));
    assert_eq!(states, [Repaired]);
    cluster.assert_healed(expected).await;

    // Other damage in a compacted segment is still repaired by copying only the damaged batch.
    cluster.corrupt(0, 0);
    let findings = cluster.scrub_with(0, ScrubOptions::default()).await;
    assert_eq!(summarize(&findings), one(Repaired, "0-9"));
    assert_eq!(findings[0].copied_bytes, batch(0, 10, None).1.len() as u64);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_version_of_a_compacted_segment_is_not_copied_from_another_replica() {
    let cluster = Cluster::start().await;
    let (older, expected) = cluster.compact_twice().await;
    cluster.overwrite(cluster.first_peer(), 0, &older);
    cluster.overwrite(0, 0, &[]);
    assert_eq!(cluster.scrub(0).await, one(Repaired, "0-121"));
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_compacted_segment_is_downloaded_once_if_no_replica_has_written_the_same_bytes() {
    let cluster = Cluster::start().await;
    let (_, expected) = cluster.compact_twice().await;
    (1..3).for_each(|broker| cluster.diverge(broker, 0));
    let file = cluster.disks[0].open(&cluster.file(0, 0), OpenOptions::default()).unwrap();
    let segment_bytes = file.len().unwrap();
    cluster.overwrite(0, 0, &[]);
    let findings = cluster.scrub_with(0, ScrubOptions::default()).await;
    assert_eq!(summarize(&findings), one(Repaired, "0-121"));
    assert!(findings[0].copied_bytes <= segment_bytes, "{findings:?}");
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_version_of_a_compacted_segment_is_not_used_although_no_other_copy_is_exact() {
    let cluster = Cluster::start().await;
    let (older, expected) = cluster.compact_twice().await;
    (1..3).for_each(|broker| cluster.diverge(broker, 0));
    cluster.overwrite(0, 0, &older);
    assert_eq!(cluster.scrub(0).await, one(Repaired, "0-121"));
    assert_eq!(cluster.quarantine_entries(0), 1);
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipping_offsets_in_an_older_version_of_a_compacted_segment_does_not_bring_a_removed_record_back() {
    let cluster = Cluster::start().await;
    let (older, mut expected) = cluster.compact_twice().await;
    (1..3).for_each(|broker| cluster.corrupt(broker, 10));
    cluster.overwrite(0, 0, &older);
    cluster.corrupt(0, 10);
    assert_eq!(summarize(&cluster.scrub_with(0, skip(10, 19)).await), one(Skipped, "10-19"));
    expected.drain(10..20);
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_batches_of_a_compacted_segment_are_used_only_by_force_while_a_replica_is_down() {
    let mut cluster = Cluster::start().await;
    let (older, expected) = cluster.compact_twice().await;
    cluster.brokers.pop().unwrap().kill().await;
    // With the second replica's other bytes, the segment's checksum cannot confirm the local batches.
    cluster.rewrite(1, 0, |batches| batches[2] = with_other_timestamp(&batches[2]));
    // The lock keeps that replica from repairing itself.
    let log = cluster.brokers[1].replica().unwrap().core().log.clone();
    let rewrite = log.rewrite.lock().await;
    cluster.corrupt(1, 10);
    cluster.overwrite(0, 0, &older);
    let findings = cluster.scrub_with(0, ScrubOptions::default()).await;
    assert_eq!(summarize(&findings), one(Waiting, "10-19"));
    assert!(findings[0].reason.contains("broker 3"), "{findings:?}");

    let force = |first, last| cluster.scrub_with(0, ScrubOptions { force: true, ..skip(first, last) });
    assert_eq!(summarize(&force(20, 29).await), one(Waiting, "10-19"));
    assert_eq!(summarize(&force(10, 19).await), one(Repaired, "0-9, 20-121"));
    drop(rewrite);
    cluster.brokers.push(start(&cluster.specs[2]).await);
    cluster.wait_until_open(122).await;
    // The broker may have been killed before it stored its compaction, and then repeats it.
    wait_until("the third replica has compacted", || has_compacted(&cluster.brokers[2], 122)).await;
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_version_on_the_first_peer_is_not_copied_although_no_other_copy_is_exact() {
    let cluster = Cluster::start().await;
    let (older, expected) = cluster.compact_twice().await;
    let outdated = cluster.first_peer();
    // The lock keeps that replica from repairing itself.
    let log = cluster.brokers[outdated].replica().unwrap().core().log.clone();
    let rewrite = log.rewrite.lock().await;
    cluster.diverge(3 - outdated, 0);
    cluster.overwrite(outdated, 0, &older);
    cluster.overwrite(0, 0, &[]);
    assert_eq!(cluster.scrub(0).await, one(Repaired, "0-121"));
    assert_eq!(values(&read_all(&cluster.brokers[0].replica().unwrap()).await), expected);
    drop(rewrite);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_version_that_is_the_only_copy_is_used_only_by_force() {
    for outdated in [0, 1] {
        let cluster = Cluster::start().await;
        let (older, _) = cluster.compact_twice().await;
        for broker in 0..3 {
            cluster.overwrite(broker, 0, if broker == outdated { &older } else { &[] });
        }
        for force in [false, true] {
            let findings = cluster.scrub_with(0, ScrubOptions { force, ..skip(0, 121) }).await;
            assert_eq!(findings.iter().any(|finding| finding.state() == Skipped), force, "{findings:?}");
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_of_a_compacted_segment_that_is_damaged_on_every_replica_is_skipped_without_force() {
    let cluster = Cluster::start().await;
    let (_, mut expected) = cluster.compact_twice().await;
    (0..3).for_each(|broker| cluster.corrupt(broker, 10));
    assert_eq!(summarize(&cluster.scrub_with(0, skip(10, 19)).await), one(Skipped, "10-19"));
    expected.drain(10..20);
    cluster.assert_healed(expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_file_that_cannot_be_read_is_kept_whole() {
    let cluster = Cluster::start().await;
    (1..3).for_each(|broker| cluster.corrupt(broker, 40));
    let (disk, file) = (&cluster.disks[0], cluster.file(0, 30));
    let original = disk.file_id(&file).unwrap();
    let in_entry = file
        .strip_prefix(&cluster.specs[0].root)
        .unwrap()
        .with_file_name("unreadable")
        .join(file.file_name().unwrap());
    disk.set_hook(move |op| {
        if op.kind == OpKind::Read && op.path == file { FaultAction::Fail } else { FaultAction::Proceed }
    });
    let findings = cluster.scrub_with(0, skip(40, 49)).await;
    let (_, entry) =
        findings[0].reason.split_once("the old file is kept in ").unwrap_or_else(|| panic!("{findings:?}"));
    assert_eq!(disk.file_id(&cluster.specs[0].root.join(entry).join(in_entry)).unwrap(), original);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_files_are_replaced_although_their_entries_are_not_in_memory() {
    let mut cluster = Cluster::start().await;
    // A start does not read the entries that a checkpoint covers.
    cluster.brokers[0].wait_for_metadata_checkpoint().await;
    cluster.restart(|_| ()).await;
    cluster.wait_until_open(120).await;
    // A new leader reads old entries while it probes its followers, and would find the damage before the scrub.
    let has_replicated = |broker: &TestBroker| {
        let status = broker.groups.status(broker.replica().unwrap().group()).unwrap();
        status.is_leader()
            && status.applied == status.last_index
            && status.matched.values().all(|index| *index == status.last_index)
    };
    wait_until("the leader has replicated its log", || cluster.brokers.iter().any(has_replicated)).await;
    let (wal, write) =
        (cluster.brokers[0].groups.wal(), OpenOptions { write: true, ..OpenOptions::default() });
    for seq in wal.live_files() {
        let path = data_dir_layout::wal_file(&cluster.specs[0].root, seq);
        cluster.disks[0].open(&path, write).unwrap().set_len(0).unwrap();
    }
    let findings = cluster.scrub(0).await;
    assert!(
        !wal.corrupt_reads().is_empty() && findings.iter().all(|(state, _)| *state == Repaired),
        "{findings:?}"
    );
    cluster.assert_healed(expected_values(0..120)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_the_only_copy_of_records_is_not_removed() {
    let cluster = Cluster::start().await;
    (0..2).for_each(|broker| cluster.rewrite(broker, 30, |batches| drop(batches.remove(1))));
    let leaver = cluster.brokers[2].replica().unwrap();
    let command = Command::DropReplica { group: leaver.group(), replica: leaver.id() };
    cluster.brokers[0].metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    let reports =
        |broker: &TestBroker| summarize(&broker.partitions.local_damage()) == one(Diverged, "40-49");
    wait_until("the leader reports the difference", || cluster.brokers[..2].iter().any(reports)).await;
    assert_eq!(cluster.replicas().len(), 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_the_only_copy_of_records_is_moved_only_after_the_difference_is_resolved() {
    let cluster = Cluster::start().await;
    let spec = cluster_specs(|| Arc::new(FaultyDisk::without_crashes())).remove(0);
    let target = start(&TestBrokerSpec { id: 4, seeds: cluster.specs[0].seeds.clone(), ..spec }).await;
    target.wait_joined().await;
    // The new replica copies the leader, so the records must be on a follower.
    let leader = wait_for_leader(&cluster.brokers).await.metadata.broker_id();
    let leaver = cluster.replicas().into_iter().rfind(|replica| replica.broker != leader).unwrap();
    let staying = Vec::from_iter((0..3).filter(|index| cluster.specs[*index].id != leaver.broker.0));
    staying.iter().for_each(|broker| cluster.rewrite(*broker, 30, |batches| drop(batches.remove(1))));
    let group = cluster.brokers[0].replica().unwrap().group();
    let command = Command::ReplaceReplica { group, old: leaver.id, to: target.metadata.broker_id() };
    cluster.brokers[0].metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    let reports = |broker: &usize| {
        summarize(&cluster.brokers[*broker].partitions.local_damage()) == one(Diverged, "40-49")
    };
    let has_left = || !cluster.replicas().contains(&leaver);
    wait_until("the leader reports the difference", || has_left() || staying.iter().any(reports)).await;
    assert!(!has_left());

    // The move can continue as soon as one replica has the records, so the other one copies them from there.
    for (broker, source) in [(staying[0], leaver.broker.0), (staying[1], cluster.specs[staying[0]].id)] {
        let options = ScrubOptions { trusted_broker: Some(source), ..ScrubOptions::default() };
        cluster.scrub_with(broker, options).await;
        let replica = cluster.brokers[broker].replica().unwrap();
        assert_eq!(values(&read_all(&replica).await), expected_values(0..120));
    }
    wait_until("the replica has moved", has_left).await;
    target.kill().await;
    cluster.stop().await;
}

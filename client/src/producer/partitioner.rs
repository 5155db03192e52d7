//! Partitioners, which choose the partition for records that do not specify one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use wire::murmur2::partition_for_key;

use crate::non_poisoning_locks::Mutex;
use crate::random::Random;

/// A strategy for assigning records to partitions. It is called for every record, so it must be fast.
// This module provides the built-in strategies, and applications can implement their own.
pub trait Partitioner: fmt::Debug + Send + Sync + 'static {
    /// Returns the partition for a record. The result must be less than `partitions`, which is at least 1.
    /// Otherwise `send` rejects the record.
    fn partition(&self, topic: &str, key: Option<&[u8]>, partitions: u32) -> u32;

    /// Called when a batch is sealed, for example because it is full, its linger time has elapsed or it is
    /// flushed. Sticky strategies use this to switch to another partition.
    fn batch_done(&self, _topic: &str, _partition: u32, _partitions: u32) {}

    /// Called with the partitions that currently have no leader, whenever the producer checks the metadata.
    /// Strategies that can choose any partition should avoid them.
    fn leaderless(&self, _topic: &str, _partitions: &[u32]) {}

    /// Called once when the producer starts, with a seed for strategies that choose partitions at random.
    fn seed(&self, _seed: u64) {}
}

/// The default partitioner. Records with a key are assigned by the hash of the key, and records without a key
/// use [`Sticky`] partitioning.
///
/// The hash is Kafka's murmur2, so a key maps to the same partition regardless of which client writes it.
#[derive(Debug, Default)]
pub struct KeyHashOrSticky(Sticky);

impl Partitioner for KeyHashOrSticky {
    fn partition(&self, topic: &str, key: Option<&[u8]>, partitions: u32) -> u32 {
        match key {
            Some(key) => partition_for_key(key, partitions).0,
            None => self.0.partition(topic, None, partitions),
        }
    }

    fn batch_done(&self, topic: &str, partition: u32, partitions: u32) {
        self.0.batch_done(topic, partition, partitions);
    }

    fn leaderless(&self, topic: &str, partitions: &[u32]) {
        self.0.leaderless(topic, partitions);
    }

    fn seed(&self, seed: u64) {
        self.0.seed(seed);
    }
}

/// Sends all records to one partition until its batch is sealed, then switches to another. This produces
/// fewer, fuller batches than round robin and is just as even over time. Partitions without a leader are
/// skipped.
#[derive(Debug)]
pub struct Sticky {
    random: Mutex<Random>,
    current: Mutex<BTreeMap<String, TopicStickyState>>,
}

/// The sticky partitioning state of one topic.
#[derive(Debug, Default)]
struct TopicStickyState {
    /// The current partition, or `None` if one has to be chosen.
    partition: Option<u32>,
    /// The partitions without a leader, in ascending order.
    leaderless: Vec<u32>,
}

impl Default for Sticky {
    fn default() -> Self {
        Self { random: Mutex::new(Random::new(Some(0))), current: Mutex::default() }
    }
}

impl Sticky {
    fn random_below(&self, bound: u32) -> u32 {
        let random = self.random.lock();
        u32::try_from(random.below(u64::from(bound))).unwrap_or(0)
    }

    /// Picks a random partition, preferring one that has a leader and differs from `last`.
    fn pick_partition(&self, last: Option<u32>, leaderless: &[u32], partitions: u32) -> u32 {
        if !leaderless.is_empty() {
            let has_leader = |partition: &u32| leaderless.binary_search(partition).is_err();
            let candidates: Vec<u32> =
                (0..partitions).filter(|partition| Some(*partition) != last).filter(has_leader).collect();
            if let Some(picked) =
                candidates.get(self.random_below(u32::try_from(candidates.len()).unwrap_or(0)) as usize)
            {
                return *picked;
            }
            if let Some(last) = last.filter(has_leader) {
                return last;
            }
        }
        match last.filter(|last| *last < partitions && partitions > 1) {
            Some(last) => (last + 1 + self.random_below(partitions - 1)) % partitions,
            None => self.random_below(partitions),
        }
    }
}

impl Partitioner for Sticky {
    fn partition(&self, topic: &str, _key: Option<&[u8]>, partitions: u32) -> u32 {
        let mut current = self.current.lock();
        if !current.contains_key(topic) {
            current.insert(topic.to_owned(), TopicStickyState::default());
        }
        let Some(sticky) = current.get_mut(topic) else { return 0 };
        match sticky.partition {
            Some(partition) if partition < partitions => partition,
            _ => {
                let picked = self.pick_partition(None, &sticky.leaderless, partitions);
                sticky.partition = Some(picked);
                picked
            }
        }
    }

    fn batch_done(&self, topic: &str, partition: u32, partitions: u32) {
        let mut current = self.current.lock();
        // This is also called for batches of keyed records. Switch only when the batch of the current sticky
        // partition is sealed.
        if let Some(sticky) = current.get_mut(topic)
            && sticky.partition == Some(partition)
        {
            sticky.partition = Some(self.pick_partition(Some(partition), &sticky.leaderless, partitions));
        }
    }

    fn leaderless(&self, topic: &str, partitions: &[u32]) {
        let mut current = self.current.lock();
        if partitions.is_empty() && !current.contains_key(topic) {
            return;
        }
        let sticky = current.entry(topic.to_owned()).or_default();
        if sticky.leaderless != partitions {
            sticky.leaderless = partitions.to_vec();
            sticky.leaderless.sort_unstable();
            sticky.partition = sticky.partition.filter(|partition| !partitions.contains(partition));
        }
    }

    fn seed(&self, seed: u64) {
        *self.random.lock() = Random::new(Some(seed));
    }
}

/// Assigns records to each partition in turn, ignoring their keys.
#[derive(Debug, Default)]
pub struct RoundRobin(AtomicU64);

impl Partitioner for RoundRobin {
    fn partition(&self, _topic: &str, _key: Option<&[u8]>, partitions: u32) -> u32 {
        let counter = self.0.fetch_add(1, Ordering::Relaxed);
        u32::try_from(counter % u64::from(partitions.max(1))).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_hash_matches_kafka_partitioner() {
        // Hashes from Kafka's own test (`UtilsTest.testMurmur2`), made positive as in Kafka's producer and
        // reduced modulo 1,000,000.
        let vectors: [(&[u8], i32); 4] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"abc", 479_470_107),
        ];
        for (key, hash) in vectors {
            let expected = (hash & 0x7fff_ffff).unsigned_abs() % 1_000_000;
            assert_eq!(KeyHashOrSticky::default().partition("t", Some(key), 1_000_000), expected);
        }
    }

    #[test]
    fn sticky_switches_partition_after_each_batch() {
        let sticky = Sticky::default();
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let partition = sticky.partition("t", None, 4);
            assert_eq!(sticky.partition("t", None, 4), partition);
            sticky.batch_done("t", partition, 4);
            assert_ne!(sticky.partition("t", None, 4), partition);
            seen.insert(partition);
        }
        assert_eq!(seen.len(), 4);
        sticky.batch_done("t", 77, 4);
        sticky.batch_done("t", 0, 1);
    }

    #[test]
    fn sticky_prefers_partitions_with_a_leader() {
        let sticky = Sticky::default();
        sticky.leaderless("t", &[0, 1, 3]);
        for _ in 0..20 {
            let partition = sticky.partition("t", None, 5);
            assert!([2, 4].contains(&partition), "{partition}");
            sticky.batch_done("t", partition, 5);
            assert_ne!(sticky.partition("t", None, 5), partition);
        }
        let previous = sticky.partition("t", None, 5);
        sticky.leaderless("t", &[0, 1, 3, previous]);
        let last = sticky.partition("t", None, 5);
        assert_eq!(previous + last, 6, "must switch to the only other partition with a leader");
        sticky.batch_done("t", last, 5);
        assert_eq!(sticky.partition("t", None, 5), last);
        sticky.leaderless("t", &[0, 1, 2, 3, 4]);
        assert!(sticky.partition("t", None, 5) < 5);
    }

    #[test]
    fn round_robin_visits_every_partition_in_turn() {
        let partitioner = RoundRobin::default();
        let visited: Vec<u32> = (0..6).map(|_| partitioner.partition("t", Some(b"k"), 3)).collect();
        assert_eq!(visited, [0, 1, 2, 0, 1, 2]);
    }
}

//! Collects diagnostic facts about this broker and the partitions that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use disk::Reserve;
use engine::metadata::image::MetadataImage;
use engine::partition::{Isolation, Reader, Replica};
use engine::raft::Doubt;
use engine::transaction::ONCE;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use why::{Broker, Disk, Facts, Key, Partition, Syncs, Transaction, Writes};
use wire::ids::{BrokerId, Offset, RaftGroupId, TopicPartition};
use wire::record::decode_records;

use crate::Api;
use crate::routes::{brokers, route};

/// Number of busiest partitions that are reported in addition to the requested ones.
const BUSIEST: usize = 50;
/// Maximum number of bytes fetched from a partition to sample its keys.
const LOOKED_AT: usize = 256 << 10;
const INFLATED_MAX: usize = 4 << 20;
/// Minimum number of records for a meaningful key sample.
const COUNTED_MIN: u64 = 50;
/// Number of most frequent keys that are reported.
const KEYS: usize = 3;
/// Reported keys are truncated to this many characters.
const KEY_MAX: usize = 100;
/// Number of largest topics that are listed in the disk usage.
const TOPICS: usize = 20;
/// Number of pings per broker. The fastest one is taken as the round-trip time.
const PINGS: usize = 3;
/// Maximum number of partitions whose keys are sampled concurrently. All samples share one
/// `KEY_SAMPLE_TIMEOUT`.
const AT_ONCE: usize = 8;
const KEYS_WITHIN: Duration = Duration::from_millis(500);
const PING_WITHIN: Duration = Duration::from_millis(500);

/// Selects the partitions for which a broker should report facts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The partitions, each with the offset at which key sampling starts. `None` samples the newest records.
    pub(crate) partitions: Vec<(TopicPartition, Option<u64>)>,
    /// If true, the broker also reports its busiest partitions.
    pub(crate) busiest: bool,
}

impl Api {
    pub(crate) async fn facts_here(&self, wanted: &Wanted) -> Facts {
        let mut facts = Facts::at(self.now_ms());
        let (broker, apart) = tokio::join!(self.broker_facts(), async { self.clocks_apart() });
        facts.brokers.insert(self.me.0, broker);
        for (broker, off_ms) in apart {
            facts.brokers.entry(broker.0).or_default().clock_off_ms = Some(off_ms);
        }
        facts.troubles = self.troubles.lately(facts.time_ms);
        let image = self.parts().metadata.image();
        let mut asked = wanted.partitions.clone();
        if wanted.busiest {
            let known: BTreeSet<TopicPartition> = asked.iter().map(|(of, _)| of.clone()).collect();
            let busiest = busiest(&image, &self.0.traffic.busiest(BUSIEST))
                .into_iter()
                .filter(|of| !known.contains(of));
            asked.extend(busiest.map(|of| (of, None)));
        }
        let until = Instant::now() + KEYS_WITHIN;
        let led = asked.into_iter().filter_map(|(of, keys_from)| {
            let topic = route::topic(&image, &of.topic).ok()?;
            let replica = self.replica(&image, topic, of.partition).ok()?;
            replica.is_leader().then_some((of, replica, keys_from))
        });
        let looked = futures::stream::iter(led).map(|(of, replica, keys_from)| async move {
            let keys = timeout_at(until, keys(&replica, keys_from)).await.unwrap_or_default();
            (of.to_string(), Partition { keys, ..self.partition_facts(&replica) })
        });
        facts.partitions = looked.buffer_unordered(AT_ONCE).collect().await;
        facts
    }

    /// Returns the clock skew of each broker whose clock deviates from the others, as observed by this
    /// broker, in milliseconds.
    fn clocks_apart(&self) -> BTreeMap<BrokerId, i64> {
        let time = self.parts().groups.peers().time();
        let own = match time.for_removal() {
            Err(Doubt::Apart(by)) => Some((self.me, by)),
            _ => None,
        };
        time.apart().into_iter().chain(own).collect()
    }

    async fn broker_facts(&self) -> Broker {
        let parts = self.parts();
        let syncs = parts.wal.metrics().syncs.sums();
        let [count, sum_us] = syncs.counts;
        let syncs = Syncs { count, mean_us: sum_us.checked_div(count).unwrap_or(0), slowest_us: syncs.peak };
        let (disk, round_trips_us) = tokio::join!(self.disk_facts(), self.ping_all());
        Broker {
            disk,
            syncs: (count > 0).then_some(syncs),
            round_trips_us,
            certificate_ends_ms: parts.tls.as_ref().map(|tls| tls.ends_ms()),
            bytes_in: Some(self.0.traffic.minute_in()),
            replicas_near_limit: self.replicas_near_limit(),
            ..Broker::default()
        }
    }

    async fn disk_facts(&self) -> Option<Disk> {
        let parts = self.parts();
        let (disk, dir) = (parts.seams.disk.clone(), parts.config.storage.data_dir.clone());
        let space = parts.seams.io.run(move || disk.space(&dir)).await.ok()?;
        let image = parts.metadata.image();
        let (mut topics, mut deleted) = (BTreeMap::<String, u64>::new(), 0);
        for replica in parts.partitions.all() {
            let bytes = replica.status().size_bytes;
            match image.topic_by_id(replica.at().topic).filter(|topic| topic.deleted_ms.is_none()) {
                Some(topic) => *topics.entry(topic.name.clone()).or_default() += bytes,
                None => deleted += bytes,
            }
        }
        let all_topics = topics.values().sum();
        let mut largest: Vec<(String, u64)> = topics.into_iter().collect();
        largest.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        largest.truncate(TOPICS);
        let storage = &parts.config.storage;
        let reserve =
            Reserve { bytes: storage.reject_free_bytes, percent: u64::from(storage.reject_free_percent) };
        Some(Disk {
            free: space.free,
            total: space.total,
            reserve: reserve.on(space.total),
            topics: largest.into_iter().collect(),
            all_topics,
            deleted,
            log: parts.wal.pressure().outstanding,
        })
    }

    /// Measures the round-trip time to every other broker, in microseconds.
    async fn ping_all(&self) -> BTreeMap<u32, u64> {
        let image = self.parts().metadata.image();
        let others: Vec<BrokerId> = image.brokers.keys().copied().filter(|id| *id != self.me).collect();
        let asked = others.into_iter().map(|broker| async move {
            let mut quickest = None;
            for _ in 0..PINGS {
                let begun = Instant::now();
                if !self.ping(broker, PING_WITHIN).await {
                    break;
                }
                quickest = quickest.into_iter().chain([begun.elapsed()]).min();
            }
            Some((broker.0, u64::try_from(quickest?.as_micros()).unwrap_or(u64::MAX)))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn partition_facts(&self, replica: &Arc<Replica>) -> Partition {
        let times = replica.writes();
        let mean = |sum: u64| sum.checked_div(times.entries).unwrap_or(0);
        let writes = Writes {
            entries: times.entries,
            batches: times.batches,
            queued_us: mean(times.queued_us),
            disk_us: mean(times.disk_us),
            done_us: mean(times.done_us),
        };
        let now = (self.now_ms(), Instant::now());
        Partition {
            written: Some(self.0.traffic.records(replica.group())),
            writes: (times.entries > 0).then_some(writes),
            cold_reads: replica.cold_reads(),
            transaction: blocking_transaction(&self.parts().metadata.image(), replica),
            readers: replica.readers.all().iter().map(|one| reader(one, now)).collect(),
            ..Partition::default()
        }
    }
}

/// The open transaction that holds back the partition's last stable offset.
fn blocking_transaction(image: &MetadataImage, replica: &Replica) -> Option<Transaction> {
    let written = replica.open_transactions().into_iter().filter_map(|(_, open)| Some((open.first?, open)));
    let (first, open) = written.min_by_key(|(first, _)| *first)?;
    let mut unfinished = image.transactions.open().chain(image.transactions.ending());
    let known = unfinished.find(|(_, one)| one.state.number() == Some(open.number));
    Some(Transaction {
        id: known.map(|(id, _)| id).filter(|id| !id.starts_with(ONCE)).cloned().unwrap_or_default(),
        number: open.number,
        since_ms: open.since_ms,
        timeout_ms: known.map(|(_, one)| one.timeout_ms.into()),
        first,
        blocked: replica.readable_end(Isolation::Uncommitted).0.saturating_sub(first),
    })
}

fn busiest(image: &MetadataImage, groups: &[RaftGroupId]) -> Vec<TopicPartition> {
    let partitions = groups.iter().filter_map(|group| image.group(*group));
    partitions.map(|(topic, partition)| brokers::name_of(topic, partition)).collect()
}

fn reader(reader: &Reader, (now_ms, now): (i64, Instant)) -> why::Reader {
    let ago = now.saturating_duration_since(reader.asked).as_millis();
    why::Reader {
        client: reader.client.to_string(),
        host: reader.host.map(|host| host.to_canonical().to_string()).unwrap_or_default(),
        read: reader.read.0,
        asked_ms: now_ms.saturating_sub(i64::try_from(ago).unwrap_or(i64::MAX)),
        busy: reader.busy(),
        began: reader.began.0,
        again: reader.again.into(),
    }
}

/// Samples records starting at `from` (by default the newest ones) and returns their most frequent keys.
async fn keys(replica: &Replica, from: Option<u64>) -> Vec<Key> {
    let (start, end) = (replica.log_start(), replica.high_watermark());
    let newest = Offset(end.0.saturating_sub(1_000));
    let from = from.map_or(newest, Offset).clamp(start.min(end), end);
    let Ok(fetched) = replica.fetch_as(from, LOOKED_AT, Isolation::Committed).await else {
        return Vec::new();
    };
    let mut counts: BTreeMap<bytes::Bytes, u64> = BTreeMap::new();
    let mut all = 0;
    for batch in &fetched.batches {
        for record in decode_records(batch, INFLATED_MAX).unwrap_or_default() {
            all += 1;
            record.key.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
        }
    }
    if all < COUNTED_MIN {
        return Vec::new();
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let told = counts.into_iter().take(KEYS).map(|(key, count)| Key {
        key: String::from_utf8_lossy(&key).chars().take(KEY_MAX).collect(),
        share: count * 100 / all,
    });
    told.filter(|key| key.share > 0).collect()
}

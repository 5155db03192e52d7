//! Collects diagnostic facts about this broker and the partitions that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{
    Broker, ClientRejection, Disk, Facts, FsyncStats, KeyShare, Partition, Transaction, VolumeSaturation,
    WriteStats,
};
use disk::FreeSpaceReserve;
use engine::metadata::image::MetadataImage;
use engine::partition::{FetchClientStats, Isolation, Replica};
use engine::raft::ClockUncertainty;
use engine::runtime::{CertificateLog, CertificateSighting, WideTrust};
use engine::transaction::INTERNAL_ID_PREFIX;
use futures::StreamExt as _;
use futures::future::{OptionFuture, join_all};
use tokio::time::{Instant, timeout_at};
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, Offset, RaftGroupId, TopicPartition};
use wire::record::decode_records;

use crate::Api;
use crate::cluster::monitoring::tiering_report::TieringReport;
use crate::routing::{describe_brokers, replica_lookup};

/// Number of busiest partitions that are reported in addition to the requested ones.
const MAX_BUSIEST_PARTITIONS: usize = 50;
/// Maximum number of partitions whose problems with remote storage are reported.
const MAX_TIERING_PROBLEMS: usize = 1_000;
/// Maximum number of bytes fetched from a partition to sample its keys.
const KEY_SAMPLE_BYTES: usize = 256 << 10;
const MAX_DECOMPRESSED_BYTES: usize = 4 << 20;
/// Minimum number of records for a meaningful key sample.
const MIN_SAMPLED_RECORDS: u64 = 50;
/// Number of most frequent keys that are reported.
const MAX_REPORTED_KEYS: usize = 3;
/// Reported keys are truncated to this many characters.
pub(super) const MAX_KEY_CHARS: usize = 100;
/// Number of largest topics that are listed in the disk usage.
const MAX_REPORTED_TOPICS: usize = 20;
/// Number of pings per broker. The fastest one is taken as the round-trip time.
const PING_COUNT: usize = 3;
/// No further ping starts after this time, so that a slow link does not make the whole report late.
const PING_PERIOD: Duration = Duration::from_millis(200);
/// Maximum number of partitions whose keys are sampled concurrently. All samples share one
/// `KEY_SAMPLE_TIMEOUT`.
const MAX_CONCURRENT_KEY_SAMPLES: usize = 8;
const KEY_SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the source of the encryption keys.
const KEY_SOURCE_TIMEOUT: Duration = Duration::from_millis(400);
const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// Selects the partitions for which a broker should report facts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FactsPartitionSelection {
    /// The partitions, each with the offset at which key sampling starts. `None` samples the newest records.
    pub(crate) partitions: Vec<(TopicPartition, Option<u64>)>,
    /// If true, the broker also reports its busiest partitions.
    pub(crate) include_busiest: bool,
}

impl Api {
    pub(crate) async fn local_facts(&self, selection: &FactsPartitionSelection) -> Facts {
        let mut facts = Facts::empty_at(self.access.now_ms());
        if self.access.deps().partitions.disk_guard().health().hung_for().is_some() {
            // Each request would leave another thread waiting for the disk.
            facts.brokers.entry(self.access.broker_id.0).or_default().facts_missing = true;
            return facts;
        }
        let key_check = OptionFuture::from(
            self.encryption.as_ref().map(|disk| disk.check_key_source(KEY_SOURCE_TIMEOUT)),
        );
        let (mut broker, clock_skews, key_check) =
            tokio::join!(self.broker_facts(), async { self.clock_skews() }, key_check);
        match key_check.transpose() {
            Ok(problem) => broker.key_source_problem = problem.flatten(),
            Err(error) => facts.unknown.push(format!("broker {}: {}", self.access.broker_id, error.message)),
        }
        if let Some(tiering) = TieringReport::collect(self.access.deps()) {
            broker.remote_storage_problem = tiering.storage.problem;
            broker.quarantined_remote_partitions = tiering.storage.quarantined_partitions;
            broker.shares_remote_storage = tiering.storage.is_shared;
            facts.tiering_problems = tiering.problems.into_iter().take(MAX_TIERING_PROBLEMS).collect_map();
        }
        facts.brokers.insert(self.access.broker_id.0, broker);
        for broker in self.conflicting_brokers() {
            facts.brokers.entry(broker.0).or_default().has_conflict = Some(true);
        }
        for broker in
            self.access.deps().groups.peers().broken_links().iter().flat_map(|link| [link.from, link.to])
        {
            facts.brokers.entry(broker.0).or_default().has_broken_link = Some(true);
        }
        for (broker, skew_ms) in clock_skews {
            facts.brokers.entry(broker.0).or_default().clock_off_ms = Some(skew_ms);
        }
        facts.troubles = self.access.recent_denials.recent(facts.time_ms);
        if let Some(tls) = &self.access.deps().tls {
            facts.troubles.extend(certificate_facts(tls.certificate_log(), facts.time_ms));
        }
        let image = self.access.deps().metadata.image();
        let mut requested = selection.partitions.clone();
        if selection.include_busiest {
            let already_requested: BTreeSet<TopicPartition> =
                requested.iter().map(|(topic_partition, _)| topic_partition.clone()).collect();
            let busiest = partition_names(&image, &self.0.traffic.busiest_partitions(MAX_BUSIEST_PARTITIONS))
                .into_iter()
                .filter(|topic_partition| !already_requested.contains(topic_partition));
            requested.extend(busiest.map(|topic_partition| (topic_partition, None)));
        }
        let deadline = Instant::now() + KEY_SAMPLE_TIMEOUT;
        let led = requested.into_iter().filter_map(|(topic_partition, keys_from)| {
            let topic = replica_lookup::topic(&image, &topic_partition.topic).ok()?;
            let replica = self.routing.replica(&image, topic, topic_partition.partition).ok()?;
            replica.is_leader().then_some((topic_partition, replica, keys_from))
        });
        let sampled = futures::stream::iter(led).map(|(topic_partition, replica, keys_from)| async move {
            let keys = timeout_at(deadline, sample_keys(&replica, keys_from)).await.unwrap_or_default();
            (topic_partition.to_string(), Partition { keys, ..self.partition_facts(&replica) })
        });
        facts.partitions = sampled.buffer_unordered(MAX_CONCURRENT_KEY_SAMPLES).collect().await;
        facts
    }

    /// Returns the clock skew of each broker whose clock deviates from the others, as observed by this
    /// broker, in milliseconds.
    fn clock_skews(&self) -> BTreeMap<BrokerId, i64> {
        let time = self.access.deps().groups.peers().time();
        let own = match time.for_removal() {
            Err(ClockUncertainty::LocalSkew(skew_ms)) => Some((self.access.broker_id, skew_ms)),
            _ => None,
        };
        time.skewed_peers().into_iter().chain(own).collect_map()
    }

    async fn broker_facts(&self) -> Broker {
        let parts = self.access.deps();
        let syncs = parts.wal.metrics().recent_syncs.sums();
        let [count, sum_us] = syncs.counts;
        let syncs =
            FsyncStats { count, mean_us: sum_us.checked_div(count).unwrap_or(0), slowest_us: syncs.peak };
        let (disk, round_trips_us) = tokio::join!(self.disk_facts(), self.ping_all());
        // The health condition reports the CA, for which a renewal of the certificate would not help.
        let expiry = parts.tls.as_ref().map(|tls| tls.expiry()).filter(|expiry| expiry.setting != "tls.ca");
        let wide_trust = parts.tls.as_ref().and_then(|tls| tls.wide_trust());
        let replica_usage = self.replica_usage();
        Broker {
            disk,
            syncs: (count > 0).then_some(syncs),
            saturation: parts.env.disk_scheduler.saturation().map(|load| VolumeSaturation {
                bytes_per_second: load.bytes_per_second,
                requests_per_second: load.requests_per_second,
                largest_user: load.largest_user.label().to_owned(),
                largest_user_percent: load.largest_user_percent,
            }),
            round_trips_us,
            certificate_ends_ms: expiry.map(|expiry| expiry.time_ms),
            wide_trust: wide_trust.map(|trust| format!("{trust}; {}", WideTrust::ADVICE)),
            bytes_in: Some(self.0.traffic.bytes_in_last_minute()),
            replicas_near_limit: self.replicas_near_limit(replica_usage),
            kept_deleted_replicas: replica_usage.kept,
            ..Broker::default()
        }
    }

    async fn disk_facts(&self) -> Option<Disk> {
        let parts = self.access.deps();
        let (disk, dir) = (parts.env.disk.clone(), parts.config.storage.data_dir.clone());
        let space = parts.env.io.run(move || disk.space(&dir)).await.ok()?;
        let image = parts.metadata.image();
        let (mut topics, mut deleted) = (BTreeMap::<String, u64>::new(), 0);
        for replica in parts.partitions.all() {
            let bytes = replica.size_bytes();
            match image
                .topic_by_id(replica.topic_partition().topic)
                .filter(|topic| topic.deleted_ms.is_none())
            {
                Some(topic) => *topics.entry(topic.name.clone()).or_default() += bytes,
                None => deleted += bytes,
            }
        }
        let all_topics = topics.values().sum();
        let mut largest: Vec<(String, u64)> = topics.into_iter().collect();
        largest.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        largest.truncate(MAX_REPORTED_TOPICS);
        let storage = &parts.config.storage;
        let reserve = FreeSpaceReserve {
            bytes: storage.reject_free_bytes,
            percent: u64::from(storage.reject_free_percent),
        };
        Some(Disk {
            free: space.free,
            total: space.total,
            reserve: reserve.bytes_for(space.total),
            topics: largest.into_iter().collect_map(),
            all_topics,
            deleted,
            log: parts.wal.pressure().outstanding,
            quarantine: self.quarantine_bytes().min(space.total.saturating_sub(space.free)),
        })
    }

    /// Measures the round-trip time to every other broker, in microseconds.
    async fn ping_all(&self) -> BTreeMap<u32, u64> {
        let image = self.access.deps().metadata.image();
        let others: Vec<BrokerId> =
            image.brokers.keys().copied().filter(|id| *id != self.access.broker_id).collect();
        let timeout = self.access.deps().groups.peers().forwarding_timeout(PING_TIMEOUT);
        let pings = others.into_iter().map(|broker| async move {
            let (mut fastest, last_start) = (None, Instant::now() + PING_PERIOD);
            for _ in 0..PING_COUNT {
                let started = Instant::now();
                if started > last_start || !self.ping(broker, timeout).await {
                    break;
                }
                fastest = fastest.into_iter().chain([started.elapsed()]).min();
            }
            Some((broker.0, u64::try_from(fastest?.as_micros()).unwrap_or(u64::MAX)))
        });
        join_all(pings).await.into_iter().flatten().collect_map()
    }

    fn partition_facts(&self, replica: &Arc<Replica>) -> Partition {
        let times = replica.write_times();
        let mean = |sum: u64| sum.checked_div(times.entries).unwrap_or(0);
        let writes = WriteStats {
            entries: times.entries,
            batches: times.batches,
            queued_us: mean(times.queued_us),
            disk_us: mean(times.disk_us),
            done_us: mean(times.total_us),
        };
        let now = (self.access.now_ms(), Instant::now());
        let image = self.access.deps().metadata.image();
        let append_lead_ms = self.access.deps().groups.peers().time().append_lead_ms();
        let has_key_index =
            image.topic_by_id(replica.topic_partition().topic).is_some_and(|topic| topic.has_key_index());
        Partition {
            written: Some(self.0.traffic.records_per_minute(replica.group())),
            writes: (times.entries > 0).then_some(writes),
            cold_reads: replica.cold_reads(),
            transaction: blocking_transaction(&image, replica, append_lead_ms),
            key_index_behind: has_key_index && replica.is_indexing(),
            misplaced_keys: replica.indexed_misplaced_keys(),
            misplaced_tombstone: replica.misplaced_tombstone(),
            readers: replica.readers.all().iter().map(|entry| reader(entry, now)).collect(),
            ..Partition::default()
        }
    }
}

fn certificate_facts(log: &CertificateLog, now_ms: i64) -> Vec<ClientRejection> {
    let unix_ms =
        |time: Instant| now_ms.saturating_sub(time.elapsed().as_millis().try_into().unwrap_or(i64::MAX));
    let fact = |error: &str, seen: CertificateSighting| ClientRejection {
        error: error.to_owned(),
        kind: "certificate".to_owned(),
        about: seen.subject,
        host: seen.host.to_string(),
        times: seen.count,
        since_ms: unix_ms(seen.first),
        last_ms: unix_ms(seen.last),
        text: seen.reason,
        ..ClientRejection::default()
    };
    let rejected = log.rejected().into_iter().map(|seen| fact("certificate_rejected", seen));
    let accepted = log.broker_capable().into_iter().map(|seen| fact("certificate_overprivileged", seen));
    rejected.chain(accepted).collect()
}

/// The open transaction that holds back the partition's last stable offset.
fn blocking_transaction(
    image: &MetadataImage,
    replica: &Replica,
    append_lead_ms: i64,
) -> Option<Transaction> {
    let written = replica.open_transactions().into_iter().filter_map(|(_, open)| Some((open.first?, open)));
    let (first, open) = written.min_by_key(|(first, _)| *first)?;
    let mut unfinished = image.transactions.open().chain(image.transactions.ending());
    let entry = unfinished.find(|(_, transaction)| transaction.state.number() == Some(open.number));
    Some(Transaction {
        id: entry
            .map(|(id, _)| id)
            .filter(|id| !id.starts_with(INTERNAL_ID_PREFIX))
            .cloned()
            .unwrap_or_default(),
        number: open.number,
        since_ms: open.opened_ms.saturating_sub(append_lead_ms),
        timeout_ms: entry.map(|(_, transaction)| transaction.timeout_ms.into()),
        first,
        blocked: image
            .offset_gaps(replica.topic_partition())
            .count_records(Offset(first)..replica.readable_end(Isolation::Uncommitted)),
    })
}

fn partition_names(image: &MetadataImage, groups: &[RaftGroupId]) -> Vec<TopicPartition> {
    let partitions = groups.iter().filter_map(|group| image.group(*group));
    partitions.map(|(topic, partition)| describe_brokers::topic_partition(topic, partition)).collect()
}

fn reader(reader: &FetchClientStats, (now_ms, now): (i64, Instant)) -> diagnostics::Reader {
    let ago = now.saturating_duration_since(reader.requested_at).as_millis();
    diagnostics::Reader {
        client: reader.client.to_string(),
        host: reader.host.map(|host| host.to_canonical().to_string()).unwrap_or_default(),
        read: reader.next_offset.0,
        asked_ms: now_ms.saturating_sub(i64::try_from(ago).unwrap_or(i64::MAX)),
        busy: reader.busy_percent(),
        began: reader.start_offset.0,
        again: reader.restarts.into(),
    }
}

/// Samples records starting at `from` (by default the newest ones) and returns their most frequent keys.
async fn sample_keys(replica: &Replica, from: Option<u64>) -> Vec<KeyShare> {
    // Only local records are sampled, so that a diagnosis neither downloads data nor waits for an outage.
    let (start, end) = (replica.local_start(), replica.last_stable_offset());
    let newest = Offset(end.0.saturating_sub(1_000));
    let from = from.map_or(newest, Offset).clamp(start.min(end), end);
    let Ok(fetched) = replica.fetch_isolated(from, KEY_SAMPLE_BYTES, Isolation::Committed).await else {
        return Vec::new();
    };
    let mut counts: BTreeMap<bytes::Bytes, u64> = BTreeMap::new();
    let mut total = 0;
    for batch in &fetched.batches {
        for record in decode_records(batch, MAX_DECOMPRESSED_BYTES).unwrap_or_default() {
            total += 1;
            record.key.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
        }
    }
    if total < MIN_SAMPLED_RECORDS {
        return Vec::new();
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let top_keys = counts.into_iter().take(MAX_REPORTED_KEYS).map(|(key, count)| KeyShare {
        key: String::from_utf8_lossy(&key).chars().take(MAX_KEY_CHARS).collect(),
        share: count * 100 / total,
    });
    top_keys.filter(|key| key.share > 0).collect()
}

//! Estimates how many existing records a change of topic settings deletes.
//!
//! The estimate is returned as a warning that starts with [`WARNING_PREFIX`]. The CLI and the console look
//! for that prefix in the response to a dry run and ask for confirmation. Each partition leader counts its
//! own records, because retention uses the append time, which only replicas know.

use std::collections::BTreeMap;
use std::sync::Arc;

use diagnostics::format::{format_count, pluralize};
use engine::metadata::image::Topic;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::partition::Replica;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, PartitionIndex};

use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::topics::TopicLayer;

const COUNT_EXPIRED: PeerMethod<CountExpiredRequest, CountExpiredResponse> = PeerMethod::control(22);
/// Start of every warning about deleted records. Clients match on it, so it must not change.
const WARNING_PREFIX: &str = "data loss: ";
/// A record that expires within this time counts as deleted by the change: the user has no time to react.
const HORIZON_MS: i64 = 60_000;

/// Asks a leader how many records of some partitions exceed retention limits.
#[derive(Clone, PartialEq, prost::Message)]
struct CountExpiredRequest {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint32, repeated, tag = "2")]
    partitions: Vec<u32>,
    #[prost(uint64, optional, tag = "3")]
    retention_ms: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    retention_bytes: Option<u64>,
    /// Also counts the records that only remote storage holds.
    #[prost(bool, tag = "5")]
    discards_remote: bool,
}

/// Offset counts, summed over the requested partitions. They include transaction markers and compacted offsets.
#[derive(Clone, PartialEq, prost::Message)]
struct CountExpiredResponse {
    #[prost(uint64, tag = "1")]
    stored: u64,
    #[prost(uint64, tag = "2")]
    expired: u64,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<TopicLayer>>) {
    handlers.add(COUNT_EXPIRED, |api, request| async move { Ok(api.count_expired_local(&request)?) });
}

impl TopicLayer {
    /// Warnings about existing records that are deleted if the settings of `before` become those of `after`.
    pub(super) async fn data_loss_warnings(
        &self,
        before: &Topic,
        after: &Topic,
        deadline: Instant,
    ) -> Vec<String> {
        let (old, new) = (retention_limits(before), retention_limits(after));
        let (retention_ms, retention_bytes) = (tightened_limit(old.0, new.0), tightened_limit(old.1, new.1));
        let compaction = compaction_effect(&before.cleanup_policy(), &after.cleanup_policy());
        let discards_remote = before.is_tiered() && !after.is_tiered();
        if retention_ms.is_none() && retention_bytes.is_none() && compaction.is_none() && !discards_remote {
            return Vec::new();
        }
        let name = &before.name;
        let limits = CountExpiredRequest {
            topic: name.clone(),
            partitions: Vec::new(),
            retention_ms,
            retention_bytes,
            discards_remote,
        };
        // Half of the remaining time is left for the change itself.
        let deadline = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let (total, unchecked) = self.count_expired(before, &limits, deadline).await;
        let stored = pluralize(total.stored, "record");
        let mut warnings = Vec::new();
        if total.expired > 0 {
            let precision = if before.is_compacted() { "up to" } else { "about" };
            let expired = format_count(total.expired);
            let change = if discards_remote { "disabling tiered storage" } else { "the new retention" };
            warnings.push(format!(
                "{WARNING_PREFIX}{change} deletes {precision} {expired} of {stored} in topic {name:?}"
            ));
        }
        if let Some(effect) = compaction.filter(|_| total.stored > 0) {
            warnings.push(format!(
                "{WARNING_PREFIX}compaction deletes up to {stored} in topic {name:?}: {effect}"
            ));
        }
        if unchecked > 0 {
            let partitions = pluralize(unchecked, "partition");
            warnings.push(format!(
                "{WARNING_PREFIX}the change may delete any number of records in {partitions} of topic {name:?} that could not be checked"
            ));
        }
        warnings
    }

    /// Sums the counts of all leaders. Also returns the number of partitions whose leader is missing, unreachable or too old.
    async fn count_expired(
        &self,
        topic: &Topic,
        limits: &CountExpiredRequest,
        deadline: Instant,
    ) -> (CountExpiredResponse, u64) {
        let mut by_leader: BTreeMap<Option<BrokerId>, Vec<u32>> = BTreeMap::new();
        for partition in &topic.partitions {
            by_leader.entry(partition.leader_broker()).or_default().push(partition.index.0);
        }
        let requests = by_leader.into_iter().map(|(leader, partitions)| async move {
            let request = CountExpiredRequest { partitions, ..limits.clone() };
            let response = match leader {
                Some(leader) if leader == self.access.broker_id => self.count_expired_local(&request).ok(),
                Some(leader) => self.routing.call_peer(leader, COUNT_EXPIRED, &request, deadline).await.ok(),
                None => None,
            };
            (request.partitions.len() as u64, response)
        });
        let (mut total, mut unchecked) = (CountExpiredResponse::default(), 0);
        for (partitions, response) in join_all(requests).await {
            match response {
                Some(counts) => total.add(counts.stored, counts.expired),
                None => unchecked += partitions,
            }
        }
        (total, unchecked)
    }

    /// Counts the records of local replicas.
    fn count_expired_local(&self, request: &CountExpiredRequest) -> Result<CountExpiredResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &request.topic)?;
        let mut total = CountExpiredResponse::default();
        for partition in &request.partitions {
            let replica = self.routing.replica(&image, topic, PartitionIndex(*partition))?;
            let offsets = (replica.log_start().0, replica.last_stable_offset().0);
            let gaps = image.offset_gaps(replica.topic_partition());
            let count_before = |end| gaps.count_records(Offset(offsets.0)..Offset(end));
            let stored = count_before(offsets.1);
            let by_time = request
                .retention_ms
                .map(|ms| count_before(first_retained_offset(&replica, offsets, ms, self.access.now_ms())));
            let by_size = request.retention_bytes.map(|bytes| {
                expired_by_size(stored, replica.estimate_bytes(Offset(0)..Offset(u64::MAX)), bytes)
            });
            let remote_only = request.discards_remote.then(|| count_before(replica.local_start().0));
            total.add(stored, by_time.max(by_size).max(remote_only).unwrap_or(0));
        }
        Ok(total)
    }
}

impl CountExpiredResponse {
    fn add(&mut self, stored: u64, expired: u64) {
        self.stored = self.stored.saturating_add(stored);
        self.expired = self.expired.saturating_add(expired);
    }
}

/// The time and size limits in effect. They apply only if the cleanup policy includes `delete`.
fn retention_limits(topic: &Topic) -> (Option<u64>, Option<u64>) {
    if topic.cleanup_policy().deletes {
        (topic.config.retention_ms, topic.config.retention_bytes)
    } else {
        (None, None)
    }
}

/// The new limit, if it is lower than the old one.
fn tightened_limit(old: Option<u64>, new: Option<u64>) -> Option<u64> {
    new.filter(|new| old.is_none_or(|old| *new < old))
}

/// Describes the records that compaction removes under `after` but keeps under `before`.
fn compaction_effect(before: &CleanupPolicy, after: &CleanupPolicy) -> Option<&'static str> {
    if !after.compacts {
        None
    } else if !before.compacts {
        Some("only the newest record of each key is kept")
    } else if after.compaction_lag_ms < before.compaction_lag_ms {
        Some("overwritten records are removed sooner")
    } else {
        (after.delete_retention_ms < before.delete_retention_ms).then_some("tombstones are removed sooner")
    }
}

/// Binary search for the first record that outlives [`HORIZON_MS`]. A record without a known append time counts as expired.
fn first_retained_offset(replica: &Replica, (start, end): (u64, u64), retention_ms: u64, now_ms: i64) -> u64 {
    let cutoff_ms = now_ms.saturating_add(HORIZON_MS).saturating_sub_unsigned(retention_ms);
    let (mut low, mut high) = (start, end);
    while low < high {
        let middle = low + (high - low) / 2;
        // After a restart, the recorded time is an upper bound that can be in the future.
        if replica.append_time_ms(Offset(middle), i64::MIN).min(now_ms) <= cutoff_ms {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// Number of records beyond the size limit, assuming that all records have the same size.
fn expired_by_size(stored: u64, size_bytes: u64, retention_bytes: u64) -> u64 {
    let excess = u128::from(size_bytes.saturating_sub(retention_bytes));
    u64::try_from((u128::from(stored) * excess).div_ceil(u128::from(size_bytes.max(1)))).unwrap_or(stored)
}

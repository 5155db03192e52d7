//! Looks up the newest record of a key at the partition leader, or at a follower while the leader is indexing.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;
use wire::murmur2::partition_for_key;
use wire::record::OwnedRecord;

use crate::records::RecordsLayer;
use crate::records::forward_to_leader::{LEADER_WAIT_TIMEOUT, RETRY_BACKOFF, is_leader_change};
use crate::records::key_types::{GetKeyRequest, KeyRecord, PartitionKeyQuery};
use crate::routing::replica_lookup;
use crate::topics::restore_checks::reject_if_restoring;
use crate::{Operation, RequestContext, count};

/// Timeout of one attempt. It is short, so that an unresponsive leader does not hide its successor.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a follower to serve a lookup in place of its leader.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(250);
/// A lookup ends this long before the request's deadline, because its last attempt can overrun. The client then
/// receives the reason instead of timing out.
const RESPONSE_MARGIN: Duration = Duration::from_millis(300);
/// Maximum number of bytes of a key that an error message quotes.
const MAX_QUOTED_KEY_BYTES: usize = 60;

impl KeyRecord {
    /// The size of the key, the value and the headers.
    pub(super) fn size(&self) -> usize {
        let headers = self.record.headers.iter().map(|(name, value)| name.len() + value.len());
        let parts = [&self.record.key, &self.record.value].into_iter().flatten().map(|part| part.len());
        parts.chain(headers).sum()
    }
}

impl RecordsLayer {
    pub(super) fn lookup_attempt_timeout(&self) -> Duration {
        self.access.deps().groups.peers().forwarding_timeout(ATTEMPT_TIMEOUT)
    }

    /// Returns the newest committed record of a key. The result reflects every write that was acknowledged with
    /// `acks=all` before the call. Any broker can serve the request.
    ///
    /// # Errors
    /// `UnknownKey`, `NoKeyIndex`, `UnknownTopic`, `UnknownPartition`; `NotReady` while no replica has built its
    /// index, or if `min_offset` does not become visible in time.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn get_key(
        &self,
        context: &RequestContext,
        request: GetKeyRequest,
    ) -> BoxFuture<'_, Result<KeyRecord, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::GetKey, &[&request.topic]),
            async move {
                let (started, topic) = (Instant::now(), request.topic.clone());
                self.access.charge_quota(&context, QuotaMetric::Fetched, Some(&topic), 0)?;
                let find = || self.find_key(request.clone(), context.deadline);
                let found = context.read_within_memory(find, KeyRecord::size).await;
                self.access.metrics().keys.record_lookup(found.as_ref().err(), started.elapsed());
                if let Ok(found) = &found {
                    self.access.charge_quota_after_read(&context, QuotaMetric::Fetched, &topic, found.size());
                }
                found
            },
        )
    }

    /// Returns a topic that has a key index, with the image that it is from.
    pub(crate) async fn require_indexed_topic(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(Arc<MetadataImage>, Arc<Topic>), ApiError> {
        let metadata = &self.access.deps().metadata;
        if !metadata.image().topic(name).is_some_and(|topic| topic.has_key_index()) {
            // The topic or its index may have just been created through another broker.
            drop(metadata.refresh(deadline.min(Instant::now() + self.lookup_attempt_timeout())).await);
        }
        let image = metadata.image();
        let topic = self.routing.topic(&image, name)?.clone();
        if !topic.has_key_index() {
            return Err(ApiError::new(
                ErrorCode::NoKeyIndex,
                format!("topic {name:?} does not support key lookups: it has no key index"),
            ));
        }
        reject_if_restoring(&topic)?;
        Ok((image, topic))
    }

    async fn find_key(&self, request: GetKeyRequest, deadline: Instant) -> Result<KeyRecord, ApiError> {
        let deadline = lookup_deadline(deadline);
        loop {
            // Resolve the topic for each attempt, because it may have been recreated.
            let (_, topic) = self.require_indexed_topic(&request.topic, deadline).await?;
            let partition = request
                .partition
                .unwrap_or_else(|| partition_for_key(&request.key, count(topic.partitions.len()).max(1)));
            let query = PartitionKeyQuery {
                topic: request.topic.clone(),
                topic_id: topic.id,
                partition,
                key: request.key.clone(),
                min_offset: request.min_offset,
                confirmed_end: None,
            };
            match self
                .try_lookup_key(&query, deadline.min(Instant::now() + self.lookup_attempt_timeout()))
                .await
            {
                Err(error) if should_retry(&error, deadline) => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Err(error) => return Err(error),
                Ok(Some(record)) => return Ok(KeyRecord { partition, record }),
                Ok(None) => return Err(unknown_key_error(&query)),
            }
        }
    }

    async fn try_lookup_key(
        &self,
        query: &PartitionKeyQuery,
        deadline: Instant,
    ) -> Result<Option<OwnedRecord>, ApiError> {
        let leader = self.routing.require_leader(
            &self.access.deps().metadata.image(),
            &query.topic,
            query.partition,
        )?;
        if leader == self.access.broker_id {
            self.lookup_key_local(query, deadline).await
        } else {
            self.forward_key_lookup(leader, query, deadline).await
        }
    }

    /// Looks up a key in the local replica, which must be the leader unless the query has a confirmed end.
    pub(crate) async fn lookup_key_local(
        &self,
        query: &PartitionKeyQuery,
        deadline: Instant,
    ) -> Result<Option<OwnedRecord>, ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &query.topic)?;
        if topic.id != query.topic_id {
            let message = format!("topic {:?} was recreated during the lookup", query.topic);
            return Err(ApiError::new(ErrorCode::NotReady, message));
        }
        let replica = self.routing.readable_replica(&image, topic, query.partition)?;
        if let Some(end) = query.confirmed_end {
            return replica.lookup_key(&query.key, end, deadline).await;
        }
        let mut end = replica.confirm_log_end(deadline).await?;
        if let Some(offset) = query.min_offset {
            timeout_at(deadline, replica.wait_readable(offset)).await.map_err(|_| {
                let message =
                    format!("offset {offset} of {} is not visible to consumers yet", replica.name());
                ApiError::new(ErrorCode::NotReady, message)
                    .reason(format!("the last stable offset is {}", replica.last_stable_offset()))
            })?;
            end = end.max(replica.last_stable_offset());
        }
        if replica.is_indexing() {
            let delegated = PartitionKeyQuery { confirmed_end: Some(end), ..query.clone() };
            let replicas = &replica_lookup::partition(topic, query.partition)?.replicas;
            let is_follower = |broker: &BrokerId| *broker != self.access.broker_id;
            let followers: Vec<_> =
                replicas.iter().map(|replica| replica.broker).filter(is_follower).collect();
            for follower in followers {
                let until = deadline.min(Instant::now() + FOLLOWER_TIMEOUT);
                if let Ok(record) = self.forward_key_lookup(follower, &delegated, until).await {
                    return Ok(record);
                }
            }
        }
        replica.lookup_key(&query.key, end, deadline).await
    }
}

/// Returns the time at which the attempts of a request with this deadline must end.
pub(super) fn lookup_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    let remaining = deadline.saturating_duration_since(now);
    now + remaining.saturating_sub(RESPONSE_MARGIN.min(remaining / 4)).min(LEADER_WAIT_TIMEOUT)
}

/// True if the error is transient, and another attempt has enough time to find out more than the last one.
pub(super) fn should_retry(error: &ApiError, deadline: Instant) -> bool {
    is_leader_change(error) && Instant::now() + ATTEMPT_TIMEOUT / 2 < deadline
}

fn unknown_key_error(PartitionKeyQuery { topic, partition, key, .. }: &PartitionKeyQuery) -> ApiError {
    let quoted = String::from_utf8_lossy(&key[..key.len().min(MAX_QUOTED_KEY_BYTES)]);
    let ellipsis = if key.len() > MAX_QUOTED_KEY_BYTES { "…" } else { "" };
    ApiError::new(
        ErrorCode::UnknownKey,
        format!("key {quoted:?}{ellipsis} does not exist in {topic}/{partition}"),
    )
}

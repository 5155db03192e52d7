//! Key lookups, listings and writes by key, with their retry rules.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::murmur2::partition_for_key;
use wire::pb;
use wire::pb::key_operation::Request as KeyRequest;
use wire::pb::key_operation_result::Outcome;

use crate::any_broker_rpc::{call_any_broker, not_sent_failure};
use crate::consumer::ConsumedRecord;
use crate::error::{CallFailure, ClientError};
use crate::key_batcher::missing_result_failure;
use crate::metadata::LeaderLookupResult;
use crate::producer::ProducerRecord;
use crate::retry::{RetryCondition, retry};
use crate::shared_client_state::ClientCore;
use crate::time::ms;

/// Timeout of the first attempt. It is short, so that an unresponsive leader does not hide its successor.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of [`Client::get_with`](crate::Client::get_with).
#[derive(Debug, Clone, Copy, Default)]
pub struct GetOptions {
    min_offset: Option<u64>,
    partition: Option<u32>,
}

impl GetOptions {
    /// Waits until the record at this offset is visible to consumers.
    #[must_use]
    pub fn min_offset(self, offset: u64) -> Self {
        Self { min_offset: Some(offset), ..self }
    }

    /// Searches this partition instead of the key's murmur2 partition, for records that were written before the
    /// topic was indexed.
    #[must_use]
    pub fn partition(self, partition: u32) -> Self {
        Self { partition: Some(partition), ..self }
    }
}

/// The options of [`Client::list_keys`](crate::Client::list_keys).
#[derive(Debug, Clone, Default)]
pub struct ListKeysOptions {
    prefix: Bytes,
    limit: u32,
    after: String,
}

impl ListKeysOptions {
    /// Lists only the keys that start with these bytes. The prefix must be the same for all pages.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets the maximum number of keys in a page, up to 1000. Default: 100.
    #[must_use]
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Continues a listing at the [`KeyPage::next`] of its previous page.
    #[must_use]
    pub fn after(self, cursor: impl Into<String>) -> Self {
        Self { after: cursor.into(), ..self }
    }
}

/// One page of a key listing.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct KeyPage {
    /// The records of the keys. Can be empty on any page, because the work per request is bounded.
    pub records: Vec<ConsumedRecord>,
    /// The cursor for [`ListKeysOptions::after`], or `None` on the last page.
    pub next: Option<String>,
}

/// The state that a key must be in for [`Client::put_if`](crate::Client::put_if) to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The key's newest record has this offset.
    Offset(u64),
    /// The key has no record, or was deleted.
    Absent,
}

/// The result of a write by key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutReceipt {
    /// The partition of the record.
    pub partition: u32,
    /// The offset of the record, which is the key's new version.
    pub offset: u64,
    /// The record's timestamp, as Unix time in milliseconds.
    pub timestamp_ms: i64,
    /// True if an earlier attempt of this call had already written the record.
    pub duplicate: bool,
    /// The epoch of the leader that responded.
    pub leader_epoch: u32,
    /// The index of the Raft entry that contains the record, or of a later one for a duplicate.
    pub raft_index: u64,
    /// The brokers that had the record on disk when it was committed. May be empty for a duplicate.
    pub on_disk_brokers: Vec<u32>,
}

pub(crate) fn get<'a>(
    core: &'a ClientCore,
    topic: &'a str,
    key: Bytes,
    GetOptions { min_offset, partition }: GetOptions,
) -> BoxFuture<'a, Result<Option<ConsumedRecord>, ClientError>> {
    let request = pb::GetKeyRequest { topic: topic.to_owned(), key: key.clone(), partition, min_offset };
    async move {
        let request = KeyRequest::Get(request);
        let outcome =
            match call_leader(core, (topic, &key, partition), RetryCondition::Always, &request).await {
                Err(failure) if failure.error.code == ErrorCode::UnknownKey => return Ok(None),
                result => result?,
            };
        let Outcome::Get(response) = outcome else { return Err(missing_result_failure().into()) };
        Ok(Some(to_consumed_record(topic, response)))
    }
    .boxed()
}

pub(crate) async fn list(
    core: &ClientCore,
    topic: &str,
    options: ListKeysOptions,
) -> Result<KeyPage, ClientError> {
    let ListKeysOptions { prefix, limit, after } = options;
    let request = pb::ListTopicKeysRequest { topic: topic.to_owned(), prefix, limit, after };
    let pb::ListTopicKeysResponse { keys, next } =
        call_any_broker!(core, Always, key_listing.list_topic_keys(request))?;
    let records = keys.into_iter().map(|found| to_consumed_record(topic, found)).collect();
    Ok(KeyPage { records, next: (!next.is_empty()).then_some(next) })
}

fn to_consumed_record(topic: &str, response: pb::GetKeyResponse) -> ConsumedRecord {
    let pb::StoredRecord { offset, record } = response.record.unwrap_or_default();
    let mut record = record.unwrap_or_default();
    ConsumedRecord {
        headers: record.take_headers(),
        topic: topic.into(),
        partition: response.partition,
        offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key,
        value: record.value,
    }
}

pub(crate) fn put(
    core: &ClientCore,
    record: ProducerRecord,
    condition: Option<Condition>,
) -> BoxFuture<'_, Result<PutReceipt, ClientError>> {
    async move {
        let (Some(key), None) = (record.key.clone(), record.partition) else {
            let message = "a put or delete by key needs a record with a key and without a partition";
            return Err(ClientError::Failed(ApiError::new(ErrorCode::InvalidRequest, message)));
        };
        let (topic, timestamp_ms) = (record.topic.clone(), record.timestamp_ms.unwrap_or(0));
        let request = pb::PutKeyRequest {
            topic: record.topic.to_string(),
            record: Some(record.into_proto(timestamp_ms)),
            condition: condition.map(|condition| match condition {
                Condition::Offset(offset) => pb::put_key_request::Condition::IfOffset(offset),
                Condition::Absent => pb::put_key_request::Condition::IfAbsent(true),
            }),
            idempotency_key: core.random.new_idempotency_key(),
            retry_age_ms: 0,
        };
        let request = KeyRequest::Put(request);
        let outcome = call_leader(core, (&topic, &key, None), RetryCondition::Deduplicated, &request).await;
        let outcome = outcome.map_err(|failure| classify_put_failure(failure, condition))?;
        let Outcome::Put(response) = outcome else { return Err(missing_result_failure().into()) };
        let pb::PutKeyResponse {
            partition,
            offset,
            timestamp_ms,
            duplicate,
            leader_epoch,
            raft_index,
            on_disk_brokers,
        } = response;
        Ok(PutReceipt {
            partition,
            offset,
            timestamp_ms,
            duplicate,
            leader_epoch,
            raft_index,
            on_disk_brokers,
        })
    }
    .boxed()
}

/// Decides whether a condition that failed after an attempt with an unknown outcome is a definite failure.
///
/// The broker checks the idempotency key first, so that attempt has not been applied. It could still be delayed
/// in the network. It can never be applied if it requires an offset that the key no longer has, but it can if it
/// requires an absent key, because the key may be deleted.
fn classify_put_failure(failure: CallFailure, condition: Option<Condition>) -> ClientError {
    match (failure.error.code, failure.definite, condition) {
        (ErrorCode::ConditionFailed, false, Some(Condition::Offset(_))) => ClientError::Failed(failure.error),
        (ErrorCode::ConditionFailed, false, _) => ClientError::Unknown(
            ApiError::new(
                ErrorCode::OutcomeUnknown,
                "the outcome is unknown: an earlier attempt may still be in flight, and would be written if \
                 the key is deleted before that attempt arrives",
            )
            .reason(failure.error.message),
        ),
        _ => failure.into(),
    }
}

/// Sends a request to the leader of the key's partition. Retries go to any live broker, which forwards them.
async fn call_leader(
    core: &ClientCore,
    (topic, key, partition): (&str, &[u8], Option<u32>),
    policy: RetryCondition,
    request: &KeyRequest,
) -> Result<Outcome, CallFailure> {
    let (started, request_timeout) = (Instant::now(), ms(core.config.request_timeout_ms));
    let deadline = started + request_timeout * 3;
    // Without metadata, the broker that gets the request reports the reason.
    let count = core.metadata.partition_count(topic, Instant::now() + request_timeout).await.ok();
    let partition = partition.or(count.map(|count| partition_for_key(key, count.max(1)).0));
    let attempt = |attempt_index: u32| async move {
        let route =
            partition.filter(|_| attempt_index == 0).map(|index| core.metadata.view().route(topic, index));
        let result = match route.zip(partition) {
            Some((LeaderLookupResult::Leader { address, .. }, partition)) => {
                let timeout = request_timeout.min(FIRST_ATTEMPT_TIMEOUT);
                core.key_batcher.call(&address, partition, timeout, request).await
            }
            _ => {
                let address = core.metadata.find_live_broker().await.map_err(not_sent_failure)?;
                let response = core.key_batcher.call_unbatched(&address, request_timeout, request, started);
                Box::pin(core.metadata.abandon_if_cut_off(&address, response)).await
            }
        };
        result.inspect_err(|failure| {
            if failure.error.retriable() {
                core.metadata.request_refresh();
            }
        })
    };
    retry(&core.config.retry, &core.random, deadline, policy, attempt).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_condition_after_unknown_attempt_is_definite_only_for_an_offset() {
        let error = ApiError::new(ErrorCode::ConditionFailed, "the key is at offset 7");
        let classify = |definite, condition| {
            let error = classify_put_failure(CallFailure { error: error.clone(), definite }, Some(condition));
            (matches!(error, ClientError::Failed(_)), error.code())
        };
        assert_eq!(classify(true, Condition::Absent), (true, ErrorCode::ConditionFailed));
        assert_eq!(classify(false, Condition::Offset(3)), (true, ErrorCode::ConditionFailed));
        assert_eq!(classify(false, Condition::Absent), (false, ErrorCode::OutcomeUnknown));
    }
}

//! Lists the keys of a topic in pages, by scanning one partition after another at its leader.

pub(crate) mod cursor;
pub(crate) mod rpc;

use std::time::Duration;

use engine::security::QuotaMetric;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;

use self::cursor::KeyCursor;
use self::rpc::{ScanKeysRequest, ScanKeysResponse};
use crate::duration::millis_u32;
use crate::records::RecordsLayer;
use crate::records::forward_to_leader::RETRY_BACKOFF;
use crate::records::key_lookup::{lookup_deadline, should_retry};
use crate::records::key_types::{KeyPage, KeyRecord, ListKeysRequest};
use crate::records::rpc::stored_record_from_proto;
use crate::{Operation, RequestContext, count, invalid};

const DEFAULT_LIMIT: u32 = 100;
/// A page ends once its scans have examined this much. With one more record of the default maximum size, it still
/// fits the 4 MiB that gRPC clients accept.
const MAX_SCANNED_BYTES: u32 = 2 << 20;
/// A page starts no further scan after this time, which bounds the work on a topic with many partitions.
const MAX_PAGE_DURATION: Duration = Duration::from_millis(250);

impl RecordsLayer {
    /// Returns one page of the keys that start with a prefix, in no particular order. A key that exists from the
    /// first page to the last is returned at least once. Any broker can serve any page.
    ///
    /// # Errors
    /// `NoKeyIndex`, `UnknownTopic`; `InvalidRequest` for an invalid limit or cursor; `NotReady` while a leader is
    /// building its index.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn list_keys(
        &self,
        context: &RequestContext,
        request: ListKeysRequest,
    ) -> BoxFuture<'_, Result<KeyPage, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::ListTopicKeys, &[&request.topic]),
            async move {
                if request.limit > ListKeysRequest::MAX_LIMIT {
                    let message = format!("a page can have at most {} keys", ListKeysRequest::MAX_LIMIT);
                    return Err(invalid(&message, "lower the limit"));
                }
                self.access.charge_quota(&context, QuotaMetric::Fetched, Some(&request.topic), 0)?;
                let size = |page: &KeyPage| page.keys.iter().map(KeyRecord::size).sum();
                context.read_within_memory(|| self.read_key_page(&context, request.clone()), size).await
            },
        )
    }

    async fn read_key_page(
        &self,
        context: &RequestContext,
        request: ListKeysRequest,
    ) -> Result<KeyPage, ApiError> {
        let (started, deadline) = (Instant::now(), lookup_deadline(context.deadline));
        let (_, topic) = self.require_indexed_topic(&request.topic, deadline).await?;
        let cursor = match &request.after {
            Some(text) => KeyCursor::from_text(text, topic.id, &request.prefix)?,
            None => KeyCursor::default(),
        };
        let mut scan = ScanKeysRequest {
            topic: request.topic,
            topic_id: topic.id.to_string(),
            prefix: request.prefix,
            cursor,
            max_records: if request.limit == 0 { DEFAULT_LIMIT } else { request.limit },
            max_bytes: MAX_SCANNED_BYTES,
            timeout_ms: 0,
        };
        let mut keys = Vec::new();
        while scan.cursor.partition < count(topic.partitions.len()) {
            scan.timeout_ms = millis_u32(
                deadline.saturating_duration_since(Instant::now()).min(self.lookup_attempt_timeout()),
            );
            let ScanKeysResponse { records, next, scanned_bytes } =
                match self.scan_keys_at_leader(&scan).await {
                    Ok(response) => response,
                    // The next page reports the error if it persists.
                    Err(_) if scan.cursor != cursor => break,
                    Err(error) if should_retry(&error, deadline) => {
                        tokio::time::sleep(RETRY_BACKOFF).await;
                        continue;
                    }
                    Err(error) => return Err(error),
                };
            self.access.charge_quota_after_read(
                context,
                QuotaMetric::Fetched,
                &scan.topic,
                scanned_bytes as usize,
            );
            let partition = PartitionIndex(scan.cursor.partition);
            scan.cursor = next;
            scan.max_records = scan.max_records.saturating_sub(count(records.len()));
            scan.max_bytes = scan.max_bytes.saturating_sub(scanned_bytes);
            keys.extend(
                records
                    .into_iter()
                    .map(stored_record_from_proto)
                    .map(|record| KeyRecord { partition, record }),
            );
            if scan.max_records == 0 || scan.max_bytes == 0 || started.elapsed() >= MAX_PAGE_DURATION {
                break;
            }
        }
        let has_more = scan.cursor.partition < count(topic.partitions.len());
        Ok(KeyPage { keys, next: has_more.then(|| scan.cursor.to_text(topic.id, &scan.prefix)) })
    }
}

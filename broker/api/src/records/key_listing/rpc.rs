//! The RPC that runs one step of a key listing at a partition's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::partition::{KeyScan, KeyScanPosition};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::pb;

use super::cursor::KeyCursor;
use crate::count;
use crate::records::RecordsLayer;
use crate::routing::peer_rpc::{PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, map_read_error};

const SCAN_KEYS: PeerMethod<ScanKeysRequest, ScanKeysResponse> = PeerMethod::bulk(33);

/// Requests a [`KeyScan`] from the leader of the cursor's partition.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ScanKeysRequest {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(string, tag = "2")]
    pub topic_id: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub prefix: Bytes,
    #[prost(message, required, tag = "4")]
    pub cursor: KeyCursor,
    #[prost(uint32, tag = "5")]
    pub max_records: u32,
    #[prost(uint32, tag = "6")]
    pub max_bytes: u32,
    #[prost(uint32, tag = "7")]
    pub timeout_ms: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ScanKeysResponse {
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<pb::StoredRecord>,
    /// At the end of a partition, the start of the next one, even if the topic has no further partition.
    #[prost(message, required, tag = "2")]
    pub next: KeyCursor,
    #[prost(uint32, tag = "3")]
    pub scanned_bytes: u32,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<RecordsLayer>>) {
    handlers.add(SCAN_KEYS, |api, request| async move { Ok(api.scan_keys_local(&request).await?) });
}

impl RecordsLayer {
    pub(super) async fn scan_keys_at_leader(
        &self,
        request: &ScanKeysRequest,
    ) -> Result<ScanKeysResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let leader =
            self.routing.require_leader(&image, &request.topic, PartitionIndex(request.cursor.partition))?;
        if leader == self.access.broker_id {
            return self.scan_keys_local(request).await;
        }
        self.routing
            .call_peer_with_timeout(leader, SCAN_KEYS, request, PEER_RPC_TIMEOUT)
            .await
            .map_err(map_read_error)
    }

    async fn scan_keys_local(&self, request: &ScanKeysRequest) -> Result<ScanKeysResponse, ApiError> {
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.into());
        let (image, topic) = self.require_indexed_topic(&request.topic, deadline).await?;
        if topic.id.to_string() != request.topic_id {
            let message = format!("topic {:?} was recreated during the listing", request.topic);
            return Err(ApiError::new(ErrorCode::NotReady, message));
        }
        let partition = request.cursor.partition;
        let replica = self.routing.readable_replica(&image, &topic, PartitionIndex(partition))?;
        let scan = KeyScan {
            prefix: request.prefix.clone(),
            partition_count: count(topic.partitions.len()),
            position: request.cursor.position(),
            max_records: request.max_records as usize,
            max_bytes: request.max_bytes as usize,
        };
        let page = replica.scan_keys(&scan, deadline).await?;
        Ok(ScanKeysResponse {
            records: page.records.into_iter().map(Into::into).collect(),
            next: match page.next {
                Some(position) => KeyCursor::new(partition, position),
                None => KeyCursor::new(partition + 1, KeyScanPosition::default()),
            },
            scanned_bytes: count(page.scanned_bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn messages_match_golden_bytes() {
        let (topic, topic_id, prefix, cursor) = ("t".into(), "i".into(), "p".into(), KeyCursor::default());
        let request =
            ScanKeysRequest { topic, topic_id, prefix, cursor, max_records: 1, max_bytes: 2, timeout_ms: 3 };
        assert_eq!(
            request.encode_to_vec(),
            [10, 1, b't', 18, 1, b'i', 26, 1, b'p', 34, 0, 40, 1, 48, 2, 56, 3]
        );
        let response =
            ScanKeysResponse { records: vec![pb::StoredRecord::default()], next: cursor, scanned_bytes: 4 };
        assert_eq!(response.encode_to_vec(), [10, 0, 18, 0, 24, 4]);
    }
}

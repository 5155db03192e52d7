//! The inter-broker RPC that reports the partitions of mirrored topics. Both messages are JSON in a protobuf
//! `BytesValue`, and are sent only from feature level 12 on.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::mirror::MirrorId;
use serde::{Deserialize, Serialize};
use wire::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};

use super::MirrorLayer;
use super::runner_interface::MirrorProgress;
use crate::routing::RoutingLayer;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, malformed_request};

const REPORT: PeerMethod<Vec<u8>, Vec<u8>> = PeerMethod::bulk(50);

/// A request for a [`BrokerReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReportRequest {
    pub(super) topics: Vec<TopicId>,
    /// The mirror whose progress is requested too.
    pub(super) mirror: Option<MirrorId>,
}

/// The partitions that one broker leads, and its progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BrokerReport {
    pub(super) partitions: Vec<LeaderPartitionReport>,
    pub(super) progress: MirrorProgress,
}

/// The applied state of one partition. The receiver compares `generation` with its own metadata, because the
/// leader's may be stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaderPartitionReport {
    pub(super) partition: TopicIdPartition,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) generation: u64,
    pub(super) log_start: Offset,
    pub(super) end: Offset,
    pub(super) awaits_marker: bool,
    pub(super) copied_end: Offset,
    pub(super) lost_records: u64,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<MirrorLayer>>) {
    handlers.add(REPORT, |mirrors, json| async move {
        let request: ReportRequest = serde_json::from_slice(&json).map_err(malformed_request)?;
        serde_json::to_vec(&mirrors.report_local(&request)).map_err(malformed_request)
    });
}

/// Returns `None` if the broker does not respond.
pub(super) async fn call(
    routing: &RoutingLayer,
    broker: BrokerId,
    request: &ReportRequest,
    timeout: Duration,
) -> Option<BrokerReport> {
    let request = serde_json::to_vec(request).ok()?;
    let report = routing.call_peer_with_timeout(broker, REPORT, &request, timeout).await.ok()?;
    serde_json::from_slice(&report).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_golden_text() {
        let id = r#""00000000-0000-0000-0000-000000000007""#;
        let request = format!(r#"{{"topics":[{id}],"mirror":{id}}}"#);
        let decoded: ReportRequest = serde_json::from_str(&request).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), request);
        let partition = format!(r#""partition":{{"topic":{id},"partition":1}}"#);
        let state =
            r#""leader_epoch":2,"generation":3,"log_start":4,"end":5,"awaits_marker":true,"copied_end":6"#;
        let progress =
            format!(r#"[{{{partition},"lag_records":8,"lag_ms":9,"error":null}}],"warnings":["w"]"#);
        let report = format!(
            r#"{{"partitions":[{{{partition},{state},"lost_records":7}}],"progress":{{"partitions":{progress}}}}}"#
        );
        let decoded: BrokerReport = serde_json::from_str(&report).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), report);
    }
}

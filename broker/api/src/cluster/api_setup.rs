//! Constructs the [`Api`] and dispatches RPCs from other brokers.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use engine::raft::{Hello, PeerService};
use futures::future::BoxFuture;

use crate::access::{AccessLayer, ApiDependencies};
use crate::backup::BackupLayer;
use crate::cluster::monitoring::explain::{ClusterFactsCache, TopCauseCache};
use crate::cluster::monitoring::health::{HealthCounterSnapshots, HealthHistory};
use crate::cluster::monitoring::throughput_history::ThroughputHistory;
use crate::cluster::monitoring::timeseries::TimeSeriesStore;
use crate::cluster::{Api, ApiState, DiskEncryption, encryption, metadata_quorum, rpc, scrub};
use crate::groups::ConsumerGroupLayer;
use crate::mirrors::MirrorLayer;
use crate::produce::ProduceHandler;
use crate::queues::QueueLayer;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;
use crate::routing::peer_rpc::{PEER_SERVICE_ID, PeerHandlers};
use crate::transactions::TransactionLayer;
use crate::{groups, mirrors, queues, records, topics};

/// Handles RPCs from other brokers. Holds a weak reference, because the `Api` owns the peer service that owns
/// this handler.
struct PeerRpcHandler(Weak<ApiState>, Arc<PeerHandlers<Api>>);

impl Api {
    /// Builds all API layers and registers the handler for RPCs from other brokers. `encryption` is `None` if
    /// the data directory is unencrypted.
    pub fn new(parts: ApiDependencies, encryption: Option<Arc<dyn DiskEncryption>>) -> Self {
        let access = AccessLayer::new(parts);
        let routing = Arc::new(RoutingLayer::new(access.clone()));
        let records = Arc::new(RecordsLayer::new(routing.clone()));
        let groups = Arc::new(ConsumerGroupLayer::new(records.clone()));
        let transactions = Arc::new(TransactionLayer { access: access.clone(), groups: groups.clone() });
        let queues = Arc::new(QueueLayer::new(groups.clone()));
        let api = Self(Arc::new(ApiState {
            mirrors: Arc::new(MirrorLayer::new(queues.clone())),
            backup: BackupLayer {
                access: access.clone(),
                routing: routing.clone(),
                records: records.clone(),
                groups: groups.clone(),
            },
            produce: ProduceHandler::new(transactions.clone(), queues.clone()),
            access,
            routing,
            schemas: records.schemas.clone(),
            topics: records.topics.clone(),
            records,
            groups,
            transactions,
            queues,
            traffic: ThroughputHistory::default(),
            time_series: TimeSeriesStore::default(),
            facts_cache: ClusterFactsCache::default(),
            top_causes: TopCauseCache::default(),
            counter_history: HealthCounterSnapshots::default(),
            storage_sampler: Default::default(),
            health_history: HealthHistory::default(),
            catch_up: Default::default(),
            missing_listeners: Default::default(),
            process: OnceLock::new(),
            encryption,
        }));
        let handler = Arc::new(PeerRpcHandler(Arc::downgrade(&api.0), Arc::new(PeerHandlers::new(register))));
        api.access.deps().groups.peers().register_service(PEER_SERVICE_ID, handler);
        api
    }
}

impl PeerService for PeerRpcHandler {
    fn handle(&self, _from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (api, handlers) = (self.0.upgrade().map(Api), self.1.clone());
        Box::pin(async move {
            let Some(api) = api else { return Err("the broker is stopping".to_owned()) };
            handlers.dispatch(api, body).await
        })
    }
}

fn register(handlers: &mut PeerHandlers<Api>) {
    rpc::register(handlers);
    encryption::rpc::register(handlers);
    metadata_quorum::register(handlers);
    scrub::register(handlers);
    super::skip_offsets::register(handlers);
    handlers.nest(topics::data_loss_estimate::register, |api| api.topics.clone());
    handlers.nest(topics::key_placement::register, |api| api.topics.clone());
    handlers.nest(topics::remote_location::register, |api| api.topics.clone());
    handlers.nest(topics::quarantined_segments::register, |api| api.topics.clone());
    handlers.nest(records::key_listing::rpc::register, |api| api.records.clone());
    handlers.nest(records::epoch_end::register, |api| api.records.clone());
    handlers.nest(records::rpc::register, |api| api.records.clone());
    handlers.nest(groups::offset_range_rpc::register, |api| api.groups.clone());
    handlers.nest(queues::rpc::register, |api| api.queues.clone());
    handlers.nest(mirrors::rpc::register, |api| api.mirrors.clone());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released brokers depend on these rows. Add a row for a new method, and never reuse a number.
    #[test]
    fn peer_methods_match_golden_table() {
        let golden = [
            "1 Control DescribePartitionsRequest",
            "2 Control TransferLeaderRequest",
            "3 Control BoundsRequest",
            "4 Control WordRequest",
            "5 Bulk ProduceRequest",
            "6 Transfer ForwardedFetch",
            "7 Bulk ListOffsetsRequest",
            "8 Bulk TrafficRequest",
            "9 Control HealthRequest",
            "10 Transfer ReceiveRequest",
            "11 Bulk ReceiveRequest",
            "12 Bulk SettleRequest",
            "13 Control QueueStandingRequest",
            "14 Control QueueSoonRequest",
            "15 Control QueueMarkRequest",
            "16 Bulk LoadRequest",
            "17 Bulk InspectionRequest",
            "18 Control CompactTopicRequest",
            "19 Bulk FactsRequest",
            "20 Control PingRequest",
            "21 Bulk HourRequest",
            "22 Control CountExpiredRequest",
            "30 Bulk ForwardedGetKey",
            "31 Bulk ForwardedPutKey",
            "32 Bulk CountMisplacedRequest",
            "33 Bulk ScanKeysRequest",
            "40 Control EncryptionStatusRequest",
            "41 Control EncryptionStatusRequest",
            "42 Control CheckMarkerRequest",
            "43 Control String",
            "44 Bulk CertificatesRequest",
            "50 Bulk Vec<u8>",
            "55 Bulk DescribeQuorumRequest",
            "60 Bulk ScrubCall",
            "76 Control ListQueueMembersRequest",
            "77 Bulk CopyAcksRequest",
            "78 Transfer WorkerReceiveRequest",
            "79 Bulk ListQueueJobsRequest",
            "80 Bulk ForwardedEpochQuery",
            "81 Bulk ForwardedSkipRequest",
            "82 Control PermitRequest",
            "83 Control PartitionJobsRequest",
            "84 Control FindDueRecordsRequest",
        ];
        let handlers = PeerHandlers::new(register);
        let rows = handlers.methods().map(|(number, connection, request)| {
            format!("{number} {connection:?} {}", request.rsplit("::").next().unwrap())
        });
        assert_eq!(rows.collect::<Vec<_>>(), golden);
    }
}

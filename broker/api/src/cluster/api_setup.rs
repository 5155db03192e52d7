//! Constructs the [`Api`] and dispatches RPCs from other brokers.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use engine::raft::{Hello, PeerService};
use futures::future::BoxFuture;

use crate::access::{AccessLayer, ApiDependencies};
use crate::cluster::explain::{ClusterFactsCache, TopCauseCache};
use crate::cluster::health::{HealthCounterSnapshots, HealthHistory};
use crate::cluster::throughput_history::ThroughputHistory;
use crate::cluster::timeseries::TimeSeriesStore;
use crate::cluster::{Api, ApiState, DiskEncryption, encryption, rpc};
use crate::groups::ConsumerGroupLayer;
use crate::mirrors::MirrorLayer;
use crate::produce::ProduceHandler;
use crate::queues::QueueLayer;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;
use crate::routing::peer_rpc::{PEER_SERVICE_ID, UNKNOWN_METHOD_ERROR};
use crate::{groups, mirrors, queues, records};

/// Handles RPCs from other brokers. Holds a weak reference, because the `Api` owns the peer service that owns
/// this handler.
struct PeerRpcHandler(Weak<ApiState>);

impl Api {
    /// Builds all API layers and registers the handler for RPCs from other brokers. `encryption` is `None` if
    /// the data directory is unencrypted.
    pub fn new(parts: ApiDependencies, encryption: Option<Arc<dyn DiskEncryption>>) -> Self {
        let access = AccessLayer::new(parts);
        let routing = Arc::new(RoutingLayer::new(access.clone()));
        let records = Arc::new(RecordsLayer::new(routing.clone()));
        let groups = Arc::new(ConsumerGroupLayer::new(records.clone()));
        let queues = Arc::new(QueueLayer::new(groups.clone()));
        let api = Self(Arc::new(ApiState {
            mirrors: Arc::new(MirrorLayer::new(queues.clone())),
            writes: ProduceHandler::new(queues.clone()),
            access,
            routing,
            schemas: records.schemas.clone(),
            records,
            groups,
            queues,
            traffic: ThroughputHistory::default(),
            time_series: TimeSeriesStore::default(),
            facts_cache: ClusterFactsCache::default(),
            top_causes: TopCauseCache::default(),
            counter_history: HealthCounterSnapshots::default(),
            health_history: HealthHistory::default(),
            process: OnceLock::new(),
            encryption,
        }));
        let handler = Arc::new(PeerRpcHandler(Arc::downgrade(&api.0)));
        api.access.deps().groups.peers().register_service(PEER_SERVICE_ID, handler);
        api
    }
}

impl PeerService for PeerRpcHandler {
    fn handle(&self, _from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let api = self.0.upgrade().map(Api);
        Box::pin(async move {
            let Some(api) = api else { return Err("the broker is stopping".to_owned()) };
            dispatch_rpc(&api, body).await
        })
    }
}

/// Dispatches an RPC to the layer that handles it. The first byte of `body` is the RPC kind.
async fn dispatch_rpc(api: &Api, mut body: Bytes) -> Result<Bytes, String> {
    if body.is_empty() {
        return Err("the request is empty".to_owned());
    }
    let kind = body.split_to(1)[0];
    match kind {
        groups::offset_range_rpc::OFFSET_RANGES_RPC => {
            return groups::offset_range_rpc::handle_rpc(&api.groups, body).await;
        }
        queues::rpc::RECEIVE..=queues::rpc::UPDATE_ACKS | queues::rpc::LIST_MEMBERS => {
            return queues::rpc::handle_rpc(&api.queues, kind, body).await;
        }
        mirrors::rpc::REPORT => return mirrors::rpc::handle_rpc(&api.mirrors, body),
        encryption::rpc::STATUS | encryption::rpc::ROTATE => {
            return Ok(encryption::rpc::handle_rpc(api, kind).await);
        }
        _ => {}
    }
    if let Some(response) = records::rpc::handle_rpc(&api.records, kind, body.clone()).await {
        return response;
    }
    rpc::handle_request(api, kind, body).await.unwrap_or_else(|| Err(UNKNOWN_METHOD_ERROR.to_owned()))
}

//! The routing layer: locates topics, partitions and their leaders, and forwards requests to other brokers.

mod broker_replica_counts;
pub(crate) mod describe_brokers;
mod forwarding_budget;
pub(crate) mod peer_rpc;
mod planned_redirects;
pub(crate) mod replica_lookup;
pub(crate) mod usable_leaders;

use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use self::forwarding_budget::ForwardingBudget;
use crate::access::AccessLayer;

/// The API layer that locates partitions and calls other brokers. Cheap to clone.
#[derive(Clone)]
pub struct RoutingLayer {
    pub(crate) access: AccessLayer,
    /// Limits the bytes forwarded to other brokers on behalf of this broker's clients.
    pub(crate) forwarding_budget: Arc<ForwardingBudget>,
    /// When a Kafka client was last sent to another leader.
    last_redirect: Arc<Mutex<Option<Instant>>>,
    /// Each open Kafka connection holds a weak reference.
    kafka_connections: Arc<()>,
    replica_counts: Arc<Mutex<broker_replica_counts::BrokerReplicaCounts>>,
}

impl RoutingLayer {
    pub(crate) fn new(access: AccessLayer) -> Self {
        Self {
            access,
            replica_counts: Arc::default(),
            forwarding_budget: Arc::new(ForwardingBudget::new()),
            last_redirect: Arc::default(),
            kafka_connections: Arc::default(),
        }
    }
}

//! Constructs the Kafka frontend for the broker.

use std::net::SocketAddr;
use std::sync::Arc;

use api::{AdmittedClientConnection, Api, ConnectionHandler, UnboundFrontend};
use engine::config::LimitsConfig;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::config::KafkaConfig;
use crate::request_context::KafkaListenerState;
use crate::sequence_gaps::SequenceGaps;
use crate::warning_dedup::WarningDeduplicator;
use crate::{apis, connection};

/// Creates a Kafka frontend from a listener name, a bind address and an advertised address.
pub fn frontend(
    (listener, address, advertise): (&'static str, SocketAddr, &str),
    config: &KafkaConfig,
    limits: &LimitsConfig,
) -> UnboundFrontend {
    let max_message_bytes = usize::try_from(limits.message_bytes).unwrap_or(usize::MAX);
    let settings = Arc::new(KafkaListenerState {
        max_message_bytes,
        reads_oversized_batches: limits.in_flight_bytes >= 2 * limits.message_bytes,
        auto_create: config.auto_create,
        log_limiter: WarningDeduplicator::default(),
        apis: apis::supported_apis().copied().collect(),
        fetch_sessions: Arc::default(),
        share_sessions: Arc::default(),
        sequence_gaps: SequenceGaps::default(),
    });
    UnboundFrontend::new(listener, address, move |api, _| {
        Ok(Arc::new(KafkaServer { api: api.clone(), settings }))
    })
    .advertise(advertise)
    .with_quick_acks()
}

struct KafkaServer {
    api: Api,
    settings: Arc<KafkaListenerState>,
}

impl ConnectionHandler for KafkaServer {
    fn serve(&self, client: AdmittedClientConnection) -> BoxFuture<'static, ()> {
        connection::serve(self.api.clone(), self.settings.clone(), client).boxed()
    }

    /// KafkaJS keeps choosing a broker that accepts its connections, even if every request on them fails.
    fn suspended(&self) -> BoxFuture<'_, ()> {
        self.api.access.wait_until_withdrawn()
    }

    fn resumed(&self) -> BoxFuture<'_, ()> {
        self.api.access.wait_until_serving()
    }

    fn alpn_protocol(&self) -> &'static str {
        "kafka"
    }
}

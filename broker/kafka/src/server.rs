//! Constructs the Kafka frontend for the broker.

use std::net::SocketAddr;
use std::sync::Arc;

use api::{AcceptedClient, Api, ConnectionHandler, Frontend};
use engine::config::LimitsConfig;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::api_call::ListenerSettings;
use crate::config::KafkaConfig;
use crate::log_limiter::LogLimiter;
use crate::{apis, connection};

/// Creates a Kafka frontend from a listener name, a bind address and an advertised address.
pub fn frontend(
    (listener, address, advertise): (&'static str, SocketAddr, &str),
    config: &KafkaConfig,
    limits: &LimitsConfig,
) -> Frontend {
    let max_message_bytes = usize::try_from(limits.message_bytes).unwrap_or(usize::MAX);
    let settings = Arc::new(ListenerSettings {
        max_message_bytes,
        auto_create: config.auto_create,
        log_limiter: LogLimiter::default(),
        apis: apis::supported_apis().copied().collect(),
    });
    Frontend::new(listener, address, move |api, _| Ok(Arc::new(KafkaServer { api: api.clone(), settings })))
        .advertise(advertise)
}

struct KafkaServer {
    api: Api,
    settings: Arc<ListenerSettings>,
}

impl ConnectionHandler for KafkaServer {
    fn serve(&self, client: AcceptedClient) -> BoxFuture<'static, ()> {
        connection::serve(self.api.clone(), self.settings.clone(), client).boxed()
    }

    fn alpn_protocol(&self) -> &'static str {
        "kafka"
    }
}
